//! [`Progress`]: how much of the log a start has applied, for those who wait for it.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use raft_core::LogIndex;

/// Written by [`open`](crate::open()), read by anybody.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    /// 0 until it is known.
    all: AtomicU64,
}

impl Progress {
    /// `done` of `all` entries are applied.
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
