//! [`TokenUses`]: extends tokens that are in use.
//!
//! A token stays valid for its TTL after each use, and for a grace period beyond. A use reaches the log only once the grace
//! period no longer covers it, so a busy token costs one entry per period, and a short-lived one costs none.

use std::{collections::BTreeMap, time::Duration};

use crate::auth::tokens::SKEW;
use kv_state::access::EXTENSIONS_MAX;
use kv_types::TokenId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of extensions in one log entry.
const BATCH_MAX: usize = 1_024;

/// The extensions that are not in the replicated state yet. This node honours them meanwhile, so that tokens do not expire
/// in use without a quorum.
#[derive(Debug, Default)]
pub(crate) struct TokenUses {
    /// Expiries in milliseconds since the Unix epoch.
    pending: Mutex<BTreeMap<TokenId, u64>>,
    added: Notify,
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the grace period. It also absorbs clock skew, and the rounding of an expiry to seconds.
fn grace_ms(ttl: Duration) -> u64 {
    millis((ttl / 5).clamp(Duration::from_secs(1), SKEW))
}

impl TokenUses {
    /// Extends a token unless it has expired, and returns whether it is valid. `extended_ms` is its replicated expiry.
    pub(super) fn record(
        &self,
        token: TokenId,
        extended_ms: Option<u64>,
        now: Duration,
        ttl: Duration,
    ) -> bool {
        let known_ms = token.expires.saturating_mul(1_000).max(extended_ms.unwrap_or(0));
        let (wanted_ms, grace_ms) = (millis(now + ttl), grace_ms(ttl));
        if wanted_ms <= known_ms.saturating_add(grace_ms) {
            return true;
        }
        let mut pending = self.pending.lock();
        let local_ms = pending.get(&token).copied();
        if known_ms.max(local_ms.unwrap_or(0)) + grace_ms < millis(now) {
            return false;
        }
        if local_ms.is_some() || pending.len() < EXTENSIONS_MAX {
            pending.insert(token, wanted_ms);
            self.added.notify_one();
        }
        true
    }

    /// Discards the extensions that have expired, and returns some of the others.
    pub(super) fn batch(&self, now: Duration) -> Vec<(TokenId, u64)> {
        let mut pending = self.pending.lock();
        pending.retain(|_token, expiry_ms| *expiry_ms + millis(SKEW) >= millis(now));
        pending.iter().take(BATCH_MAX).map(|(token, expiry_ms)| (*token, *expiry_ms)).collect()
    }

    /// Forgets a batch that has been applied. Uses since then remain, unless its grace period covers them.
    pub(super) fn confirm(&self, batch: &[(TokenId, u64)], ttl: Duration) {
        let mut pending = self.pending.lock();
        for (token, applied_ms) in batch {
            if pending.get(token).is_some_and(|it| *it <= applied_ms + grace_ms(ttl)) {
                pending.remove(token);
            }
        }
    }

    /// Completes when an extension has been added since the last call.
    pub(super) async fn added(&self) {
        self.added.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);
    const TOKEN: TokenId = TokenId { user: 1, expires: 300 };

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_token_expires_only_when_idle() {
        let uses = TokenUses::default();
        assert!(!uses.record(TOKEN, None, at(361), TTL), "never used");
        assert_eq!(uses.batch(at(361)), [], "a refused use does not revive it");
        for second in (0..=3_000).step_by(300) {
            assert!(uses.record(TOKEN, None, at(second), TTL), "at {second} s");
        }
        assert!(!uses.record(TOKEN, None, at(3_361), TTL));
        assert_eq!(uses.batch(at(3_361)), []);
    }

    #[test]
    fn a_busy_token_is_logged_once_per_grace_period() {
        let (uses, mut extended_ms, mut entries) = (TokenUses::default(), None, 0);
        for second in 0..=610 {
            assert!(uses.record(TOKEN, extended_ms, at(second), TTL));
            if let batch @ [(_token, expiry_ms)] = &uses.batch(at(second))[..] {
                (extended_ms, entries) = (Some(*expiry_ms), entries + 1);
                uses.confirm(batch, TTL);
            }
            let elsewhere = TokenUses::default();
            assert!(elsewhere.record(TOKEN, extended_ms, at(second) + TTL, TTL), "at {second} s");
        }
        assert_eq!(entries, 10);
    }
}
