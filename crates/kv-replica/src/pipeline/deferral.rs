//! [`Deferral`]: decides whether the leader may defer its response to forwarded writes.
//!
//! A follower in a pair quorum applies a write before the leader's response arrives. That response is then only a fallback, and
//! sending it at once costs a packet, and a wake-up on each node. A deferred one waits for the leader's next tick instead, unless
//! it is large or holds an error.

use std::time::Duration;

/// Deferring begins once this many prompt responses in a row were not needed.
const STREAK_MIN: u32 = 8;
/// One call in this many gets a prompt response regardless, so that a follower notices when it has become the slower one.
const PROBE_CALLS: u32 = 16;

/// A follower's record of the responses on one connection to the leader.
#[derive(Debug, Default)]
pub struct Deferral {
    /// The prompt responses since the last response that was needed.
    streak: u32,
    /// The deferred calls since the last prompt one.
    deferred: u32,
}

impl Deferral {
    /// The interval of the leader's ticks, and so the longest delay that deferring adds if the follower's disk stalls.
    pub const TICK: Duration = Duration::from_millis(50);
    /// The size of the largest call, and of the largest response, that is deferred. Both stay in memory meanwhile.
    pub const BYTES_MAX: usize = 32 << 10;

    /// Returns whether to defer the next call. The follower must be able to respond to all its writes, within `timeout`.
    pub fn defers(&mut self, timeout: Duration) -> bool {
        let defers = self.streak >= STREAK_MIN
            && self.deferred + 1 < PROBE_CALLS
            && timeout >= 4 * Self::TICK;
        self.deferred = if defers { self.deferred + 1 } else { 0 };
        defers
    }

    /// Records the response to such a call. It `was_needed` if the follower had not responded to all the writes yet.
    pub const fn record(&mut self, was_deferred: bool, was_needed: bool) {
        if was_needed {
            self.streak = 0;
        } else if !was_deferred {
            self.streak = self.streak.saturating_add(1);
        }
    }

    /// Returns the time from `now` to the next tick. All deferred responses share it, and thus a packet.
    #[must_use]
    pub fn until_tick(now: Duration) -> Duration {
        Self::TICK - Duration::from_nanos_u128(now.as_nanos() % Self::TICK.as_nanos())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Makes `calls` calls, and draws each as `.` if it is deferred. Only a prompt response can beat a slow follower.
    fn run(deferral: &mut Deferral, calls: usize, is_slow: bool) -> String {
        let call = |_| {
            let is_deferred = deferral.defers(TIMEOUT);
            deferral.record(is_deferred, is_slow && !is_deferred);
            if is_deferred { '.' } else { 'p' }
        };
        (0..calls).map(call).collect()
    }

    #[test]
    fn only_a_follower_that_keeps_winning_defers() {
        let mut deferral = Deferral::default();
        assert_eq!(run(&mut deferral, 12, true), "pppppppppppp");
        assert_eq!(run(&mut deferral, 30, false), "pppppppp...............p......");
        assert_eq!(run(&mut deferral, 20, true), ".........ppppppppppp");
    }

    #[test]
    fn stalled_follower_stops_deferring_at_once() {
        let mut deferral = Deferral::default();
        run(&mut deferral, 10, false);
        deferral.record(true, true);
        // These were in flight, and prove nothing.
        (0..20).for_each(|_| deferral.record(true, false));
        assert!(!deferral.defers(TIMEOUT));
    }

    #[test]
    fn short_timeout_is_never_deferred() {
        let mut deferral = Deferral::default();
        run(&mut deferral, 10, false);
        assert!(!deferral.defers(Duration::from_millis(199)));
        assert!(deferral.defers(Duration::from_millis(200)));
    }

    #[test]
    fn ticks_are_aligned() {
        let until_tick = |ms| Deferral::until_tick(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 1, 49, 50, 1_020].map(until_tick), [50, 49, 1, 50, 30]);
    }
}
