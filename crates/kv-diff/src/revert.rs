//! The rules for bringing back an old value, which `kvctl revert`, `put --from-revision` and the web console share.

use kv_types::{KeyValue, revert};

pub use kv_types::revert::{Action, Verdict};

/// Decides how `key` returns from what it is `now` to what it was `then`. No value returns without its expiry: if the lease that it
/// had `has_ended`, the verdict is [`Verdict::Expired`], even if the key exists.
#[must_use]
pub fn plan(
    key: &[u8],
    now: Option<&KeyValue>,
    then: Option<&KeyValue>,
    has_ended: bool,
) -> Verdict {
    let verdict = revert::plan(key, now, then, |_lease| has_ended);
    let drops_lease =
        matches!(verdict, Verdict::Write { lease: 0, .. }) && then.is_some_and(|it| it.lease != 0);
    if drops_lease { Verdict::Expired } else { verdict }
}

/// Returns the write that brings back an expired value for good, if the user asks for that.
#[must_use]
pub const fn permanently(now: Option<&KeyValue>) -> Verdict {
    Verdict::Write { action: if now.is_some() { Action::Update } else { Action::Create }, lease: 0 }
}

/// Returns whether a revert that skips a key thereby splits no transaction, because the key would be gone anyway.
#[must_use]
pub const fn is_gone_anyway(verdict: Verdict, now: Option<&KeyValue>) -> bool {
    matches!((verdict, now), (Verdict::Lock, _) | (Verdict::Expired, None))
}
