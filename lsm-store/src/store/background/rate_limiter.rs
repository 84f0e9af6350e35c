//! Measures and limits rates in bytes per second.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The inverse weight of a new sample in the moving average.
const SMOOTHING: u64 = 4;

/// An exponential moving average. Zero until the first sample.
#[derive(Debug, Default)]
pub(crate) struct Smoothed(AtomicU64);

impl Smoothed {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Resets the average to `measured`.
    pub(crate) fn set(&self, measured: u64) {
        self.0.store(measured, Ordering::Relaxed);
    }

    /// Adds a sample. One of two concurrent samples may be lost.
    pub(crate) fn update(&self, measured: u64) {
        let before = self.get();
        let kept = before / SMOOTHING * (SMOOTHING - 1) + before % SMOOTHING;
        let next = if before == 0 { measured } else { kept.saturating_add(measured / SMOOTHING) };
        self.0.store(next, Ordering::Relaxed);
    }
}

/// Returns bytes per second, at least 1 so that the result is a valid divisor.
pub(crate) fn rate(bytes: u64, took: Duration) -> u64 {
    let nanos = took.as_nanos().max(1);
    let per_second = u128::from(bytes) * 1_000_000_000 / nanos;
    u64::try_from(per_second).unwrap_or(u64::MAX).max(1)
}

/// A rate limiter without bursts: idle time earns no credit.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// The time at which all charges so far are paid off.
    free_at: Mutex<Option<Instant>>,
}

impl RateLimiter {
    /// Charges `bytes` at `rate` bytes per second and returns the time until which the caller must wait. The wait is
    /// capped at `longest`; any excess is forgiven.
    pub(crate) fn charge(&self, now: Instant, bytes: u64, rate: u64, longest: Duration) -> Instant {
        let micros = u128::from(bytes) * 1_000_000 / u128::from(rate.max(1));
        let cost = u64::try_from(micros).map_or(longest, Duration::from_micros);
        let mut free_at = self.free_at.lock();
        let from = free_at.map_or(now, |free_at| free_at.max(now));
        let until = (from + cost.min(longest)).min(now + longest);
        *free_at = Some(until);
        until
    }

    /// Clears all outstanding charges.
    pub(crate) fn reset(&self) {
        *self.free_at.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_has_a_weight_of_one_quarter() {
        let smoothed = Smoothed::default();
        smoothed.update(100);
        assert_eq!(smoothed.get(), 100, "the first is taken as it is");
        smoothed.update(200);
        assert_eq!(smoothed.get(), 125, "a quarter of the way");
        smoothed.update(0);
        assert_eq!(smoothed.get(), 94, "and back");
        smoothed.update(u64::MAX);
        assert!(smoothed.get() >= u64::MAX / 4, "no overflow");
    }

    #[test]
    fn limiter_paces_without_bursts() {
        let limiter = RateLimiter::default();
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let after = |from: u64, bytes: u64| {
            let now = start + Duration::from_millis(from);
            limiter.charge(now, bytes, 1000, second).duration_since(start).as_millis()
        };
        assert_eq!(after(0, 100), 100, "100 bytes at 1000 a second");
        assert_eq!(after(0, 100), 200, "one after the other");
        assert_eq!(after(50, 100), 300, "the second waits for the first");
        assert_eq!(after(900, 100), 1000, "the pause before does not count");
        assert_eq!(after(900, 1_000_000), 1900, "no wait is longer than the longest");
        limiter.reset();
        assert_eq!(after(900, 100), 1000, "nothing was left to wait for");
    }

    #[test]
    fn rate_is_bytes_per_second() {
        assert_eq!(rate(500, Duration::from_millis(500)), 1000, "half a second");
        assert_eq!(rate(0, Duration::ZERO), 1, "never zero");
    }
}
