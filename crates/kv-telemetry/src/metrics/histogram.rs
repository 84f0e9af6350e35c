//! [`Histogram`]: a latency histogram for hot paths. Recording costs two atomic additions.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The upper bounds of the buckets, in microseconds.
pub const BOUNDS: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000,
];

/// The durations recorded since startup.
#[derive(Debug, Default)]
pub struct Histogram {
    /// One bucket per bound, and one for overflow.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    sum_us: AtomicU64,
}

/// A snapshot of a [`Histogram`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Counts {
    /// The sum of all durations, in seconds.
    pub(crate) sum: f64,
    /// The upper bound of each bucket in seconds, and its count, which is not cumulative.
    pub(crate) buckets: Vec<(f64, u64)>,
}

impl Histogram {
    /// Records a duration.
    pub fn record(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < took_us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
    }

    /// Returns a copy of the buckets.
    pub fn counts(&self) -> Counts {
        let counts = self.buckets.iter().map(|count| count.load(Ordering::Relaxed));
        Counts::of_micros(self.sum_us.load(Ordering::Relaxed), counts)
    }
}

impl Counts {
    /// Creates a snapshot from a sum in microseconds and the count of each bucket, including the overflow bucket.
    pub fn of_micros(sum: u64, counts: impl IntoIterator<Item = u64>) -> Self {
        let bounds = BOUNDS.iter().map(|bound| seconds(*bound)).chain([f64::INFINITY]);
        Self { sum: seconds(sum), buckets: bounds.zip(counts).collect() }
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_end, count)| count).sum()
    }

    /// Returns the number of durations above `micros`, which must be one of [`BOUNDS`].
    pub fn count_above(&self, micros: u64) -> u64 {
        let above = self.buckets.iter().filter(|(end, _count)| *end > seconds(micros));
        above.map(|(_end, count)| count).sum()
    }

    /// Returns the mean in seconds, or `None` if there are no durations.
    pub fn mean(&self) -> Option<f64> {
        (self.count() > 0).then(|| self.sum / self.count() as f64)
    }

    /// Adds the durations of `other`.
    pub fn add(&mut self, other: &Self) {
        self.sum += other.sum;
        if self.buckets.is_empty() {
            self.buckets.clone_from(&other.buckets);
            return;
        }
        for ((_end, count), (_same, more)) in self.buckets.iter_mut().zip(&other.buckets) {
            *count += more;
        }
    }

    /// Returns the difference to an earlier snapshot of the same histogram.
    pub fn since(&self, before: &Self) -> Self {
        let earlier = before.buckets.iter().map(|(_end, count)| *count).chain(std::iter::repeat(0));
        let pairs = self.buckets.iter().zip(earlier);
        Self {
            sum: self.sum - before.sum,
            buckets: pairs.map(|((end, now), then)| (*end, now.saturating_sub(then))).collect(),
        }
    }

    /// Estimates a quantile in seconds by linear interpolation within its bucket. Returns 0 if there are no samples.
    pub fn quantile(&self, share: f64) -> f64 {
        let wanted = self.count() as f64 * share;
        let (mut seen, mut begin) = (0.0, 0.0);
        for (end, count) in &self.buckets {
            let count = *count as f64;
            if count > 0.0 && seen + count >= wanted {
                // The last bucket is unbounded.
                let width = if end.is_finite() { end - begin } else { 0.0 };
                return begin + width * (wanted - seen) / count;
            }
            (seen, begin) = (seen + count, *end);
        }
        0.0
    }
}

/// Converts microseconds to seconds.
pub fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_and_quantiles() {
        let histogram = Histogram::default();
        assert_eq!(histogram.counts().quantile(0.99), 0.0, "nothing yet");
        for micros in [0, 50, 51, 10_000_000, 10_000_001] {
            histogram.record(Duration::from_micros(micros));
        }
        let counts = histogram.counts();
        let used: Vec<(f64, u64)> =
            counts.buckets.iter().copied().filter(|(_end, count)| *count > 0).collect();
        assert_eq!(used, [(0.000_05, 2), (0.000_1, 1), (10.0, 1), (f64::INFINITY, 1)]);
        assert!((counts.sum - 20.000_102).abs() < 1e-9, "{}", counts.sum);
        assert_eq!((counts.quantile(0.4), counts.quantile(0.8)), (0.000_05, 10.0));
        assert_eq!(counts.quantile(1.0), 10.0, "beyond all buckets");

        histogram.record(Duration::from_millis(4));
        let since = histogram.counts().since(&counts);
        assert_eq!((since.count(), since.quantile(0.5)), (1, 0.003_75));
    }
}
