//! [`WallClock`]: decides when the leader logs its wall clock, from which the state machine derives the time of each write.

use std::time::Duration;

use raft_core::Micros;

/// How far the derived time may be ahead of the wall clock, rounded up. It is never behind, so the state "at" a time
/// contains no write that began later. Both clocks are rounded to milliseconds, so less would log all the time.
const AHEAD_MAX_MS: u64 = 2;

/// This node's wall clock, and what it has logged of it as the leader.
#[derive(Debug, Default)]
pub(crate) struct WallClock {
    /// The latest reading, with the monotonic time at which it was taken.
    reading: Option<(Micros, Duration)>,
    /// Unix time minus cluster time in milliseconds, wrapping, as this leader last logged it.
    logged_offset_ms: Option<u64>,
}

impl WallClock {
    pub(crate) const fn set(&mut self, now: Micros, unix: Duration) {
        self.reading = Some((now, unix));
    }

    pub(crate) fn unix_ms(&self, now: Micros) -> Option<u64> {
        let (read_at, unix) = self.reading?;
        u64::try_from((unix + now.since(read_at)).as_micros().div_ceil(1000)).ok()
    }

    /// Forgets what was logged, because the entry may be lost or superseded.
    pub(crate) const fn forget(&mut self) {
        self.logged_offset_ms = None;
    }

    /// Returns the Unix time to log before commands with the cluster time `stamp_ms`, unless the log already implies it.
    pub(crate) fn take_due(&mut self, now: Micros, stamp_ms: u64) -> Option<u64> {
        let unix_ms = self.unix_ms(now)?;
        let derived_ms = self.logged_offset_ms.map(|offset| stamp_ms.wrapping_add(offset));
        if derived_ms.is_some_and(|derived| derived.wrapping_sub(unix_ms) <= AHEAD_MAX_MS) {
            return None;
        }
        let logged_ms = unix_ms + AHEAD_MAX_MS / 2;
        self.logged_offset_ms = Some(logged_ms.wrapping_sub(stamp_ms));
        Some(logged_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_logged_once_unless_it_is_adjusted() {
        let mut clock = WallClock::default();
        assert_eq!(clock.take_due(Micros(0), 0), None, "there is no reading");
        let mut due = |now_us: u64, origin_us: u64| {
            clock.set(Micros(now_us), Duration::from_micros(origin_us + now_us));
            clock.take_due(Micros(now_us), now_us / 1000)
        };
        assert_eq!(due(0, 5_000_400), Some(5_002));
        assert!((0..100_000).step_by(37).all(|now_us| due(now_us, 5_000_400).is_none()));
        assert_eq!(due(100_000, 5_003_400), Some(5_105), "the derived time would be behind");
        assert_eq!(due(100_000, 4_000_000), Some(4_101), "the clock was set back");
    }
}
