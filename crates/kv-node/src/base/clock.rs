//! The clock of a node.

use std::time::Duration;

use raft_core::Micros;
use tokio::time::Instant;

use crate::platform::since_boot;

/// Monotonic time since the node started. It includes time spent in suspend, because the other nodes keep running and
/// their promises to this one expire meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    /// Creates a clock that starts at zero.
    pub(crate) fn start() -> Self {
        Self { start: since_boot() }
    }

    /// Returns the current time.
    pub fn now(self) -> Micros {
        let elapsed = since_boot().saturating_sub(self.start);
        Micros(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// Converts `time` to an `Instant`, or returns `None` on overflow.
    pub(crate) fn instant(self, time: Micros) -> Option<Instant> {
        let left = time.since(self.now());
        Instant::now().checked_add(left)
    }
}
