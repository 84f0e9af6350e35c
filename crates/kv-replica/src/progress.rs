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
    all: AtomicU64,
}

impl Progress {
    /// Records that `done` of `all` entries are applied.
    pub(crate) fn set(&self, done: LogIndex, all: LogIndex) {
        self.done.store(done.0, Ordering::Relaxed);
        self.all.store(all.0, Ordering::Relaxed);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, all) = (self.done.load(Ordering::Relaxed), self.all.load(Ordering::Relaxed));
        match done.saturating_mul(100).checked_div(all) {
            Some(percent) => write!(f, "starting: {percent} % of the log is applied"),
            None => f.write_str("starting"),
        }
    }
}
