//! [`Progress`]: the progress of log replay at startup.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use raft_core::LogIndex;

/// The replay progress, updated by [`open`](crate::open()) and readable from any thread.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    /// The total number of entries, or 0 until it is known.
    total: AtomicU64,
}

impl Progress {
    /// Records that `done` of `total` entries are applied.
    pub(crate) fn set(&self, done: LogIndex, total: LogIndex) {
        self.done.store(done.0, Ordering::Relaxed);
        self.total.store(total.0, Ordering::Relaxed);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, total) = (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed));
        match done.saturating_mul(100).checked_div(total) {
            Some(percent) => write!(f, "starting: {percent} % of the log is applied"),
            None => f.write_str("starting"),
        }
    }
}
