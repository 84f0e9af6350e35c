//! [`Progress`]: the progress of startup.

use std::{
    fmt,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use raft_core::LogIndex;

/// The replay progress, updated by [`open`](crate::open()) and readable from any thread.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    /// The total number of entries, or 0 until it is known.
    total: AtomicU64,
    /// What the node is waiting for before it can open its directory.
    awaited: Mutex<Option<String>>,
    is_cancelled: AtomicBool,
    is_standing_by: AtomicBool,
}

impl Progress {
    /// Records what the node is waiting for, if anything. Returns whether that has changed.
    pub fn set_awaited(&self, awaited: Option<&str>) -> bool {
        let before = std::mem::replace(&mut *self.awaited.lock(), awaited.map(str::to_owned));
        before.as_deref() != awaited
    }

    /// Records that the node will not start, and only waits to be stopped.
    pub fn stand_by(&self, reason: &str) {
        self.set_awaited(Some(reason));
        self.is_standing_by.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Progress::stand_by`] was called.
    #[must_use]
    pub fn is_standing_by(&self) -> bool {
        self.is_standing_by.load(Ordering::Relaxed)
    }

    /// Asks a node that is waiting for its peers to give up.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Progress::cancel`] was called.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Records that `done` of `total` entries are applied.
    pub(crate) fn set(&self, done: LogIndex, total: LogIndex) {
        self.done.store(done.0, Ordering::Relaxed);
        self.total.store(total.0, Ordering::Relaxed);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let awaited = self.awaited.lock().clone();
        if let Some(awaited) = awaited {
            return write!(f, "starting: {awaited}");
        }
        let (done, total) = (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed));
        match done.saturating_mul(100).checked_div(total) {
            Some(percent) => write!(f, "starting: {percent} % of the log is applied"),
            None => f.write_str("starting"),
        }
    }
}
