//! The clock of a node, and its source of randomness.

use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    time::{Duration, Instant},
};

use raft_core::Micros;
use rustix::time::{ClockId, clock_gettime};

/// Monotonic time since the node's start, including the time that the machine was suspended: the other nodes ran on, and
/// their promises to this one have expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Duration,
}

impl Clock {
    /// A clock that begins now.
    pub(crate) fn start() -> Self {
        Self { start: since_boot() }
    }

    /// The time on it.
    pub(crate) fn now(self) -> Micros {
        let elapsed = since_boot().saturating_sub(self.start);
        Micros(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// When it will show `time`; `None` if that is beyond what a wait can express.
    pub(crate) fn instant(self, time: Micros) -> Option<Instant> {
        let left = time.since(self.now());
        Instant::now().checked_add(left)
    }
}

/// `CLOCK_MONOTONIC`, and with it `Instant`, stands still while a Linux machine is suspended (`clock_gettime(2)`).
fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

/// Returns an unpredictable number. The standard library seeds its hash maps from the operating system.
pub fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}
