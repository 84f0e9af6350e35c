//! [`IdleCaches`]: frees the caches of a node that has no load.
//!
//! The flush policy of consensus handles an idle memtable. The blocks stay in the page cache, where the kernel can reclaim them.

use std::time::Duration;

use kv_state::StateReader;
use kv_types::Revision;
use tokio::time::Instant;

/// The polling interval for the engine's counters.
const INTERVAL: Duration = Duration::from_secs(1);

/// Detects an idle node.
#[derive(Debug)]
pub(crate) struct IdleCaches {
    timeout: Duration,
    /// The revision and the number of block lookups, which change under any load.
    activity: (Revision, u64),
    polled_at: Instant,
    release_at: Option<Instant>,
}

impl IdleCaches {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, activity: (Revision::ZERO, 0), polled_at: Instant::now(), release_at: None }
    }

    /// Frees the caches once there has been neither a write nor a read of a table for the timeout.
    pub(crate) fn poll(&mut self, state: &StateReader, now: Instant) {
        if now < self.polled_at + INTERVAL {
            return;
        }
        self.polled_at = now;
        let lookups = state.engine().metrics().cache.data;
        let activity = (state.applied().revision, lookups.hits + lookups.misses);
        if std::mem::replace(&mut self.activity, activity) != activity {
            self.release_at = now.checked_add(self.timeout);
            return;
        }
        if self.release_at.take_if(|at| *at <= now).is_some() {
            state.clear_caches();
        }
    }
}
