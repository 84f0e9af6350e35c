//! The rules for reverting a key, which `kvctl` and the web console share. Each finds the keys in its own way.

use crate::{KeyValue, LeaseId, lock_queue};

/// What a revert does to one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It is as it was.
    Unchanged,
    /// It belongs to a lock, which a revert would break or hand to a client that has gone.
    Lock,
    /// It has gone with its lease, and would come back without one.
    Expired,
    /// Another lease owns it now, such as that of a new leader.
    Owned,
    /// It is written.
    Write {
        /// The kind of write.
        action: Action,
        /// The lease to attach it to, or [`LeaseId::NONE`].
        lease: LeaseId,
    },
}

/// The write that reverts a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The key was deleted.
    Create,
    /// The key was changed.
    Update,
    /// The key was created.
    Delete,
}

impl Action {
    /// Returns the name in a plan.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

/// Decides how `key` returns from what it is `now` to what it was `then`. No value returns without its expiry: if the lease that it
/// had `has_ended`, the verdict is [`Verdict::Expired`], even if the key exists.
#[must_use]
pub fn plan(
    key: &[u8],
    now: Option<&KeyValue>,
    then: Option<&KeyValue>,
    has_ended: bool,
) -> Verdict {
    if now.iter().chain(&then).any(|it| lock_queue(key, it.lease).is_some()) {
        return Verdict::Lock;
    }
    let old_lease = then.map_or(LeaseId::NONE, |then| then.lease);
    // A key is deleted with its lease, so that lease is alive.
    if now.is_some_and(|now| ![LeaseId::NONE, old_lease].contains(&now.lease)) {
        let is_same = now.map(|it| &it.value) == then.map(|it| &it.value);
        return if is_same { Verdict::Unchanged } else { Verdict::Owned };
    }
    let lease = match (old_lease != LeaseId::NONE && has_ended, now) {
        (false, _) => old_lease,
        (true, Some(now)) => now.lease,
        (true, None) => return Verdict::Expired,
    };
    let action = match (now, then) {
        (None, None) => return Verdict::Unchanged,
        (Some(now), Some(then)) if (&now.value, now.lease) == (&then.value, lease) => {
            return Verdict::Unchanged;
        }
        (None, Some(_)) => Action::Create,
        (Some(_), Some(_)) => Action::Update,
        (Some(_), None) => Action::Delete,
    };
    if lease == LeaseId::NONE && old_lease != LeaseId::NONE {
        Verdict::Expired
    } else {
        Verdict::Write { action, lease }
    }
}

/// Returns the write that brings back an expired value for good, if the user asks for that.
#[must_use]
pub const fn permanently(now: Option<&KeyValue>) -> Verdict {
    Verdict::Write {
        action: if now.is_some() { Action::Update } else { Action::Create },
        lease: LeaseId::NONE,
    }
}

/// Returns whether a revert that skips a key thereby splits no transaction, because the key would be gone anyway.
#[must_use]
pub const fn is_gone_anyway(verdict: Verdict, now: Option<&KeyValue>) -> bool {
    matches!((verdict, now), (Verdict::Lock, _) | (Verdict::Expired, None))
}
