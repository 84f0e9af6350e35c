//! Deduplicates log lines about refused connections.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

/// The refusals that were logged, so that a client that keeps reconnecting causes only one line.
#[derive(Debug, Default)]
pub struct RefusedLog {
    seen: Mutex<BTreeSet<(String, String)>>,
    count: AtomicU64,
}

/// The set is cleared at this size, so a line may appear again.
const REFUSALS_REMEMBERED: usize = 1_024;

impl RefusedLog {
    /// Returns whether this refusal is new and should be logged. It is counted either way.
    pub fn is_new(&self, source: &str, reason: &str) -> bool {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut seen = self.seen.lock();
        if seen.len() >= REFUSALS_REMEMBERED {
            seen.clear();
        }
        seen.insert((source.to_owned(), reason.to_owned()))
    }

    /// Returns the number of refusals since startup.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}
