//! Exponential backoff with jitter.
//!
//! Each delay is random, between half of the current step and all of it, so that callers that failed together do not retry
//! together. The first delays are short, as most failures are elections and restarts that take a few hundred milliseconds.

use std::time::Duration;

/// A sequence of delays.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    step: Duration,
}

impl Backoff {
    /// Returns the backoff between attempts of a call. Its maximum is shorter than an election, to find a new leader
    /// quickly.
    pub(crate) fn for_attempts() -> Self {
        Self::new(Duration::from_millis(10), Duration::from_millis(100))
    }

    /// Returns the backoff between connection attempts to one address.
    pub(crate) fn for_connections() -> Self {
        Self::new(Duration::from_millis(20), Duration::from_millis(500))
    }

    /// Creates a backoff whose step doubles from `first` up to `longest`.
    pub fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, step: first }
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        let step = self.step;
        self.step = (step * 2).min(self.longest);
        jittered(step)
    }

    /// Starts again at the first step.
    pub fn reset(&mut self) {
        self.step = self.first;
    }
}

/// Returns a random duration between half of `duration` and all of it.
pub(crate) fn jittered(duration: Duration) -> Duration {
    let random = kv_runtime::entropy();
    let half = duration / 2;
    let span = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).saturating_add(1);
    half + Duration::from_nanos(random % span)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_bounded_and_reset() {
        let mut backoff = Backoff::for_attempts();
        let delays: Vec<Duration> = (0..10).map(|_| backoff.next_delay()).collect();
        for (number, delay) in delays.iter().enumerate() {
            let step =
                Duration::from_millis(10 * (1 << number.min(8))).min(Duration::from_millis(100));
            assert!(
                *delay >= step / 2 && *delay <= step,
                "delay {number} is {delay:?} of {step:?}"
            );
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(10), "reset begins again");
    }
}
