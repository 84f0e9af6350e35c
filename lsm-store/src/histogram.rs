//! Histograms of durations and sizes.
//!
//! A [`Recorder`] accepts values from any thread, and a [`Distribution`] summarises them. Recorders suit events that
//! occur at most a few thousand times per second, such as flushes, syncs and stalls. Per-read counts belong in
//! `sharded_counters`.
//!
//! 1. Count, sum and maximum are exact. Percentiles are at most 1 % too high, and never above the maximum.
//! 2. An unused recorder allocates no buckets.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;

/// The upper limit for percentiles: 71 minutes in microseconds. With two significant digits, the buckets take about 26
/// KiB.
const MAX_TRACKED: u64 = 1 << 32;
const SIGNIFICANT_DIGITS: u8 = 2;

/// A summary of the values recorded since the store was opened. The containing field determines the unit.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Distribution {
    /// The number of values.
    pub count: u64,
    /// The sum of the values.
    pub sum: u64,
    /// The median. Percentiles are accurate to two significant digits.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p999: u64,
    /// The maximum.
    pub max: u64,
}

impl Distribution {
    /// Returns the mean, rounded down, or 0 if there are no values.
    #[must_use]
    pub const fn mean(&self) -> u64 {
        match self.sum.checked_div(self.count) {
            Some(mean) => mean,
            None => 0,
        }
    }
}

/// A thread-safe histogram.
#[derive(Default)]
pub(crate) struct Recorder(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    /// Allocated when the first value is recorded.
    buckets: Option<Histogram<u64>>,
    count: u64,
    sum: u64,
    max: u64,
}

impl Recorder {
    pub(crate) fn record(&self, value: u64) {
        let mut recorded = self.0.lock();
        recorded.count += 1;
        recorded.sum = recorded.sum.saturating_add(value);
        recorded.max = recorded.max.max(value);
        if recorded.buckets.is_none() {
            // These constants are valid bounds; the tests would fail otherwise.
            recorded.buckets = Histogram::new_with_bounds(1, MAX_TRACKED, SIGNIFICANT_DIGITS).ok();
        }
        if let Some(buckets) = &mut recorded.buckets {
            buckets.saturating_record(value);
        }
    }

    /// Records a duration in microseconds. `None`, which means that there is no clock, is ignored.
    pub(crate) fn record_time(&self, time: Option<Duration>) {
        if let Some(time) = time {
            self.record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// Returns the non-cumulative count for each inclusive upper bound, followed by the count above the last bound.
    /// Accurate to two significant digits.
    pub(crate) fn counts(&self, bounds: &[u64]) -> Vec<u64> {
        let recorded = self.0.lock();
        let Some(buckets) = &recorded.buckets else { return vec![0; bounds.len() + 1] };
        let mut below = 0;
        let upto =
            bounds.iter().map(|bound| buckets.count_between(0, *bound)).chain([recorded.count]);
        upto.map(|count| count - std::mem::replace(&mut below, count)).collect()
    }

    pub(crate) fn distribution(&self) -> Distribution {
        let recorded = self.0.lock();
        let at = |quantile| {
            let buckets = recorded.buckets.as_ref();
            buckets.map_or(0, |b| b.value_at_quantile(quantile).min(recorded.max))
        };
        Distribution {
            count: recorded.count,
            sum: recorded.sum,
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
            max: recorded.max,
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.distribution().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distribution_reports_percentiles() {
        let recorder = Recorder::default();
        assert_eq!(recorder.distribution(), Distribution::default(), "nothing yet");
        assert_eq!(recorder.distribution().mean(), 0, "nothing yet");
        (0..990).for_each(|_| recorder.record(100));
        (0..9).for_each(|_| recorder.record_time(Some(Duration::from_millis(5))));
        recorder.record_time(Some(Duration::from_millis(7)));
        let d = recorder.distribution();
        assert_eq!((d.count, d.sum, d.max), (1000, 990 * 100 + 9 * 5000 + 7000, 7000), "{d:?}");
        assert_eq!((d.mean(), d.p50, d.p99), (151, 100, 100), "{d:?}");
        assert!((5000..=5050).contains(&d.p999), "nine of the last ten: {d:?}");
    }

    #[test]
    fn values_are_counted_between_bounds() {
        let recorder = Recorder::default();
        assert_eq!(recorder.counts(&[10, 100]), [0, 0, 0], "nothing yet");
        [0, 10, 50, 101, 5_000, u64::MAX].into_iter().for_each(|value| recorder.record(value));
        assert_eq!(recorder.counts(&[10, 100]), [2, 1, 3]);
        assert_eq!(recorder.counts(&[]), [6]);
    }

    #[test]
    fn out_of_range_value_clamps_only_percentiles() {
        let recorder = Recorder::default();
        recorder.record(0);
        recorder.record_time(Some(Duration::MAX));
        recorder.record_time(Some(Duration::MAX));
        recorder.record_time(None);
        let d = recorder.distribution();
        assert_eq!((d.count, d.sum, d.max), (3, u64::MAX, u64::MAX), "{d:?}");
        assert!(d.p50 >= MAX_TRACKED && d.p50 < 2 * MAX_TRACKED, "the last bucket: {d:?}");
    }
}
