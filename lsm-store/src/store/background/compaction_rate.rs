//! The compaction rate limit, which keeps background work from slowing down other users of the disk and CPUs. Flushes
//! are not limited, because writers wait for them.
//!
//! 1. After each step a job is charged in file bytes: for its reads, prorated by input entries, and for the growth of
//!    its outputs. All jobs share one limiter; a job's final charge delays the next job.
//! 2. The limit yields to back-pressure. It doubles at a quarter of the way to the level 0 stop or the maximum debt and
//!    is lifted at half of the way, so it never stalls writers.
//! 3. A wait ends early if the limit or the pressure changes, the store closes, or a thread is waiting for all jobs to
//!    finish.
//! 4. [`Executor::Inline`](crate::Executor::Inline) has no clock and therefore no limit.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::options::Executor;
use crate::store::Store;
use crate::store::background::rate_limiter::RateLimiter;
use crate::store::inner::{Inner, State};

/// Shorter waits accumulate until they reach this length.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// The longest wait: enough for the largest step at the lowest sensible limit.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The rate limiter shared by all compactions.
#[derive(Debug)]
pub(crate) struct CompactionRate {
    /// Bytes per second; 0 for no limit.
    rate: AtomicU64,
    limiter: RateLimiter,
    /// The number of jobs that are currently throttled.
    waiting: AtomicUsize,
}

impl CompactionRate {
    pub(crate) fn new(rate: u64) -> Self {
        Self {
            rate: AtomicU64::new(rate),
            limiter: RateLimiter::default(),
            waiting: AtomicUsize::new(0),
        }
    }

    pub(crate) fn rate(&self) -> u64 {
        self.rate.load(Ordering::Relaxed)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

impl Inner {
    /// Returns the current limit on compaction I/O in bytes per second, or `None` if it is unlimited.
    fn compaction_limit(&self, state: &State) -> Option<u64> {
        if self.executor == Executor::Inline
            || state.jobs_stopped
            || state.check_writable().is_err()
        {
            return None;
        }
        match self.compaction_rate.rate() {
            0 => None,
            rate => self.backlog.relaxed(&self.options, rate),
        }
    }

    /// Charges the remaining bytes of a finished job, which delays the next job.
    pub(crate) fn charge_compaction(&self, bytes: u64) {
        let limit = self.compaction_limit(&self.state.lock());
        if let Some(rate) = limit {
            self.compaction_rate.limiter.charge(Instant::now(), bytes, rate, WAIT_MAX);
        }
    }

    /// Charges `bytes`, waits as the limit requires, and returns the time waited. The caller must hold no store lock.
    pub(crate) fn limit_compaction_rate(&self, bytes: u64) -> Duration {
        let mut state = self.state.lock();
        let Some(rate) = self.compaction_limit(&state) else { return Duration::ZERO };
        let now = Instant::now();
        let until = self.compaction_rate.limiter.charge(now, bytes, rate, WAIT_MAX);
        if until < now + WAIT_MIN {
            return Duration::ZERO;
        }
        self.compaction_rate.waiting.fetch_add(1, Ordering::Relaxed);
        while !self.changed.wait_until(&mut state, until).timed_out() {
            if self.compaction_limit(&state) != Some(rate) {
                // The wait was computed at another rate.
                self.compaction_rate.limiter.reset();
                break;
            }
        }
        drop(state);
        self.compaction_rate.waiting.fetch_sub(1, Ordering::Relaxed);
        let waited = now.elapsed();
        self.counters.throttle_micros.record_time(Some(waited));
        waited
    }
}

impl Store {
    /// Changes [`Options::compaction_rate`](crate::Options::compaction_rate), including for running compactions.
    pub fn set_compaction_rate(&self, bytes_per_second: u64) {
        let inner = self.inner();
        inner.compaction_rate.rate.store(bytes_per_second, Ordering::Relaxed);
        // A job that read the old rate holds the lock until it waits, so it cannot miss the notification.
        drop(inner.state.lock());
        inner.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use lsm_table::vfs::MemVfs;

    use crate::{
        Compression, Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position,
        SequenceNumber, Store,
    };

    #[test]
    fn compaction_is_charged_per_step() {
        let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::NewestOnly }];
        let options = Options {
            l0_trigger: 2,
            compression: Compression::None,
            ..Options::new(1, partitions)
        };
        let store =
            Store::open(Arc::new(MemVfs::new(1)), Path::new("/db"), options, Executor::Inline)
                .expect("opens");
        let inner = store.inner();
        for index in 1..=2 {
            let position = Position { index, ..Position::default() };
            let mut run = store.begin_run(position).expect("begins");
            let value = index.to_le_bytes().repeat(100);
            let keys: Vec<[u8; 8]> = (0_u64..200).map(u64::to_be_bytes).collect();
            let puts: Vec<_> = keys.iter().map(|key| Op::Put { key, value: &value }).collect();
            run.apply(PartitionId(0), SequenceNumber(index), &puts).expect("applies");
            run.publish().expect("publishes");
            inner.freeze(&mut inner.state.lock());
            assert!(inner.flush_once().expect("flushes"), "run {index}");
        }
        let mut job = inner.begin_compaction().expect("due");
        let mut steps = Vec::new();
        while !inner.step(&mut job, 8 << 10).expect("continues") {
            steps.push(job.charge());
            assert_eq!(job.charge(), 0, "once");
        }
        inner.end_compaction(job, Ok(())).expect("ends");
        let metrics = store.metrics();
        let all = metrics.compaction_bytes_read + metrics.compaction_bytes_written;
        assert!(metrics.compaction_bytes_written > 0 && steps.len() > 10, "{steps:?}");
        let (charged, most) = (steps.iter().sum::<u64>(), steps.iter().max().copied());
        assert!(
            charged > all * 9 / 10 && charged <= all + all / 20,
            "{charged} of {all}: {steps:?}"
        );
        assert!(most < Some(all / 5), "evenly: {steps:?}");
    }
}
