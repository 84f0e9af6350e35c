//! Exponential backoff with jitter, whose randomness a simulation controls.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};

/// An endless sequence of delays. Each is random, between half of the current step and all of it, so that callers that failed
/// together do not retry together.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    seed: Option<u64>,
    /// `None` before the first delay, since most calls need none.
    delays: Option<Box<ExponentialBackoff>>,
}

impl Backoff {
    /// Creates a backoff whose step doubles from `first` up to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, seed: None, delays: None }
    }

    /// Derives the jitter from `seed`, instead of from [`entropy`](crate::entropy).
    #[must_use]
    pub const fn with_seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        // The library's jitter adds up to a whole step.
        let halves = || {
            let seed = self.seed.unwrap_or_else(crate::entropy);
            let builder = ExponentialBuilder::new().with_jitter().with_jitter_seed(seed);
            let builder = builder.with_min_delay(self.first / 2).with_max_delay(self.longest / 2);
            Box::new(builder.without_max_times().build())
        };
        self.delays.get_or_insert_with(halves).next().unwrap_or(self.longest)
    }

    /// Starts again at the first step.
    pub fn reset(&mut self) {
        self.delays = None;
    }
}

/// Returns a random duration between half of `duration` and all of it.
#[must_use]
pub fn jittered(duration: Duration) -> Duration {
    Backoff::new(duration, duration).next_delay()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_bounded_and_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));
        for step_ms in [10, 20, 40, 80, 100, 100] {
            // The library computes with single precision.
            let micros = backoff.next_delay().as_micros();
            assert!(
                (step_ms * 499..=step_ms * 1_001).contains(&micros),
                "{micros} µs of {step_ms} ms"
            );
        }
        backoff.reset();
        assert!(backoff.next_delay() < Duration::from_millis(11), "reset begins again");
    }
}
