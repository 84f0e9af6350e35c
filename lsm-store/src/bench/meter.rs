//! Measures a workload and reports it as a row of the results table.
//!
//! Wall time covers only the workload's own operations. CPU time and bytes written are sampled after the resulting
//! background work has finished, so that an engine gains nothing by deferring it.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::platform;
use crate::bench::Outcome;

/// The longest wait for background work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The process is idle if it uses less than [`IDLE_CPU_TIME`] within this window.
const IDLE_WINDOW: Duration = Duration::from_millis(150);
const IDLE_CPU_TIME: Duration = Duration::from_micros(1500);

/// The share of all cores that other processes may use before a row is marked as noisy.
const NOISY_CPU_SHARE: f64 = 0.12;

/// The result of one workload. Times are in microseconds and sizes in bytes, unless the name says otherwise.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Row {
    /// The workload's name.
    pub workload: String,
    /// Operations completed; entries for scans, keys for batches.
    pub operations: u64,
    /// Elapsed wall time.
    pub seconds: f64,
    /// Latencies per operation, per 1000 entries of a scan, or per batch.
    pub latencies: Latencies,
    /// Process CPU time per operation, including the resulting background work.
    pub cpu_per_operation: f64,
    /// Bytes written to files per byte of keys and values, including the resulting background work; 0 for reads.
    pub write_amplification: f64,
    /// The store's final size on disk.
    pub disk_bytes: u64,
    /// Peak resident memory during the workload, excluding the benchmark's own buffers.
    pub peak_memory_bytes: u64,
    /// Share of all cores that other processes used during the timed part, 0 to 1.
    pub other_cpu: f64,
    /// The write rate of a workload that both reads and writes.
    pub writes_per_second: f64,
    /// Writes lost in a crash.
    pub lost: u64,
}

/// Quantiles in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Latencies {
    /// Median.
    pub p50: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// Maximum.
    pub max: f64,
}

impl Row {
    /// Returns the operations per second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        if self.seconds > 0.0 { self.operations as f64 / self.seconds } else { 0.0 }
    }

    /// The column headings for [`line`](Row::line).
    pub const HEADER: &str = "workload                ops/s    p50 us    p99 us  p99.9 us     max us   cpu us    wamp  disk MB  mem MiB";

    /// Formats the row as a table line. `~` marks a result disturbed by other processes.
    #[must_use]
    pub fn line(&self) -> String {
        // Show a duration for a single operation, and a rate otherwise.
        let speed = if self.operations == 1 {
            format!("{:.2} ms", self.seconds * 1e3)
        } else {
            format!("{:.0}", self.rate())
        };
        let disturbed = if self.other_cpu >= NOISY_CPU_SHARE { "~" } else { "" };
        let Latencies { p50, p99, p999, max } = self.latencies;
        format!(
            "{:<17} {speed:>11}{disturbed:1}{p50:>8.2} {p99:>9.2} {p999:>9.2} {max:>10.1} {:>8.3} {:>7.2} {:>8.1} {:>8.1}",
            self.workload,
            self.cpu_per_operation,
            self.write_amplification,
            self.disk_bytes as f64 / 1e6,
            self.peak_memory_bytes as f64 / f64::from(1 << 20),
        )
    }

    /// Formats the row as the members of a JSON object, without the braces.
    #[must_use]
    pub fn json_members(&self) -> String {
        let mut out = String::new();
        let mut number = |name: &str, value: f64| {
            let separator = if out.is_empty() { "" } else { "," };
            // Writing to a `String` cannot fail.
            let _always = write!(out, "{separator}\"{name}\":{value:.4}").is_ok();
        };
        number("operations", self.operations as f64);
        number("seconds", self.seconds);
        number("operations_per_second", self.rate());
        number("p50_us", self.latencies.p50);
        number("p99_us", self.latencies.p99);
        number("p999_us", self.latencies.p999);
        number("max_us", self.latencies.max);
        number("cpu_us_per_operation", self.cpu_per_operation);
        number("write_amplification", self.write_amplification);
        number("disk_bytes", self.disk_bytes as f64);
        number("peak_memory_bytes", self.peak_memory_bytes as f64);
        number("other_cpu", self.other_cpu);
        number("writes_per_second", self.writes_per_second);
        number("lost", self.lost as f64);
        format!("\"workload\":\"{}\",{out}", self.workload)
    }
}

/// The raw latencies of one thread. Recording one costs a single sequential store.
#[derive(Debug)]
pub(crate) struct Samples(Vec<u32>);

impl Samples {
    /// Preallocates and pre-faults memory for `samples` values.
    pub(crate) fn with_capacity(samples: u64) -> Self {
        let mut capacity = vec![1; usize::try_from(samples).unwrap_or(0)];
        capacity.clear();
        Self(capacity)
    }

    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity()
    }

    #[inline]
    pub(crate) fn add(&mut self, took: Duration) {
        if self.0.len() < self.0.capacity() {
            self.0.push(u32::try_from(took.as_nanos()).unwrap_or(u32::MAX));
        }
    }
}

/// A measurement in progress.
#[derive(Debug)]
pub(crate) struct Meter {
    workload: &'static str,
    /// Memory used by the benchmark itself.
    own_bytes: u64,
    cpu: Duration,
    written: u64,
    busy: Duration,
    started: Instant,
    stopped: Option<Stopped>,
}

#[derive(Debug)]
struct Stopped {
    took: Duration,
    other_cpu: f64,
}

impl Meter {
    /// Starts the clock. `own_bytes` is the resident memory of the benchmark itself.
    pub(crate) fn start(workload: &'static str, own_bytes: u64) -> Self {
        platform::reset_peak_memory();
        Self {
            workload,
            own_bytes,
            cpu: platform::cpu_time(),
            written: platform::bytes_written(),
            busy: platform::machine_busy(),
            started: Instant::now(),
            stopped: None,
        }
    }

    /// Stops the clock.
    pub(crate) fn stop(&mut self) {
        let took = self.started.elapsed();
        let busy = platform::machine_busy().saturating_sub(self.busy);
        let own = platform::cpu_time().saturating_sub(self.cpu);
        let all = took * platform::cores();
        // The system's CPU ticks are too coarse for short workloads.
        let other_cpu = if took < Duration::from_millis(200) {
            0.0
        } else {
            busy.saturating_sub(own).as_secs_f64() / all.as_secs_f64()
        };
        self.stopped = Some(Stopped { took, other_cpu });
    }

    /// Builds the row for `operations` that wrote `user_bytes` of keys and values. Background work must have finished.
    pub(crate) fn row(
        mut self,
        operations: u64,
        user_bytes: u64,
        samples: &[Samples],
        dir: &Path,
    ) -> Outcome<Row> {
        if self.stopped.is_none() {
            self.stop();
        }
        let cpu = platform::cpu_time().saturating_sub(self.cpu);
        let written = platform::bytes_written().saturating_sub(self.written);
        let (took, other_cpu) =
            self.stopped.map_or((Duration::ZERO, 0.0), |stopped| (stopped.took, stopped.other_cpu));
        let mut histogram = Histogram::<u64>::new(3)?;
        for nanos in samples.iter().flat_map(|samples| &samples.0) {
            histogram.record(u64::from(*nanos).max(1))?;
        }
        let quantile = |q: f64| histogram.value_at_quantile(q) as f64 / 1e3;
        let latencies = if histogram.is_empty() {
            Latencies::default()
        } else {
            Latencies {
                p50: quantile(0.5),
                p99: quantile(0.99),
                p999: quantile(0.999),
                max: histogram.max() as f64 / 1e3,
            }
        };
        Ok(Row {
            workload: self.workload.to_owned(),
            operations,
            seconds: took.as_secs_f64(),
            latencies,
            cpu_per_operation: cpu.as_secs_f64() * 1e6 / operations.max(1) as f64,
            write_amplification: if user_bytes == 0 {
                0.0
            } else {
                written as f64 / user_bytes as f64
            },
            disk_bytes: platform::disk_bytes(dir),
            peak_memory_bytes: platform::peak_memory().saturating_sub(self.own_bytes),
            other_cpu,
            writes_per_second: 0.0,
            lost: 0,
        })
    }
}

/// Waits for up to two minutes until the process is nearly idle, which indicates that background work has finished.
pub fn rest() {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    loop {
        let before = platform::cpu_time();
        pause(IDLE_WINDOW);
        let worked = platform::cpu_time().saturating_sub(before);
        if worked < IDLE_CPU_TIME || Instant::now() >= deadline {
            return;
        }
    }
}

/// Sleeps for `span`, to observe an idle window or to pace writes.
pub fn pause(span: Duration) {
    let until = Instant::now() + span;
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        if left.is_zero() {
            return;
        }
        std::thread::park_timeout(left);
    }
}
