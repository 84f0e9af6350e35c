//! The metrics of a store, and the counters behind them.

mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_table::cache::CacheMetrics;
use lsm_table::read_metrics::ReadMetrics;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::reader::Table;
use parking_lot::Mutex;

use crate::events::StallCause;
use crate::histogram::{Distribution, Recorder};
use crate::manifest::version::{Levels, Version};
use crate::store::background::conversion;
use crate::store::inner::Inner;
use crate::wal::WalMetrics;

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, by: u64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Histograms of writer waits, by cause.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    memtables: Recorder,
    level0: Recorder,
    debt: Recorder,
}

impl Waits {
    pub(crate) const fn of(&self, cause: StallCause) -> &Recorder {
        match cause {
            StallCause::Memtables => &self.memtables,
            StallCause::Level0 => &self.level0,
            // Writers never wait with the cause `Space`.
            StallCause::Debt | StallCause::Space => &self.debt,
        }
    }

    fn metrics(&self) -> WaitMetrics {
        WaitMetrics {
            memtables: self.memtables.distribution(),
            level0: self.level0.distribution(),
            debt: self.debt.distribution(),
        }
    }
}

/// Writer wait times in microseconds, by cause. Empty with [`Executor::Inline`](crate::Executor::Inline).
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WaitMetrics {
    /// Waits for frozen memtables to be flushed.
    pub memtables: Distribution,
    /// Waits for level 0 to shrink.
    pub level0: Distribution,
    /// Waits caused by compaction debt.
    pub debt: Distribution,
}

/// Counters since the store was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) runs: Counter,
    pub(crate) flushes: Counter,
    pub(crate) flush_bytes: Counter,
    pub(crate) flush_micros: Recorder,
    pub(crate) compactions: Counter,
    pub(crate) trivial_moves: Counter,
    pub(crate) compaction_bytes_read: Counter,
    pub(crate) compaction_bytes_written: Counter,
    pub(crate) compaction_micros: Recorder,
    pub(crate) throttle_micros: Recorder,
    pub(crate) shadowed_dropped: Counter,
    pub(crate) deletes_dropped: Counter,
    pub(crate) stalls: Counter,
    pub(crate) stall_micros: Waits,
    pub(crate) delay_micros: Waits,
    pub(crate) merges_refused: Counter,
    pub(crate) scrub_bytes: Counter,
    pub(crate) scrub_passes: Counter,
    pub(crate) idle_flushes: Counter,
    pub(crate) tables_removed: Counter,
    pub(crate) files_left: Counter,
    pub(crate) user_bytes: Counter,
    pub(crate) blob_bytes_written: Counter,
    pub(crate) blob_bytes_relocated: Counter,
    /// By partition and level.
    pub(crate) levels: Mutex<BTreeMap<(u8, usize), LevelWork>>,
}

/// The table bytes that flushes and compactions read, wrote and moved for a level.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LevelWork {
    pub(crate) read: u64,
    pub(crate) written: u64,
    pub(crate) moved: u64,
}

impl Counters {
    /// Records an output of an installed job into `level`.
    pub(crate) fn record_output(&self, level: usize, meta: &TableMeta) {
        if meta.role == Role::Blob {
            return self.blob_bytes_written.add(meta.len);
        }
        self.record_work(
            meta.partition,
            level,
            LevelWork { written: meta.len, ..LevelWork::default() },
        );
    }

    /// Records the work of an installed job.
    pub(crate) fn record_work(&self, partition: u8, level: usize, work: LevelWork) {
        let mut levels = self.levels.lock();
        let sum = levels.entry((partition, level)).or_default();
        sum.read += work.read;
        sum.written += work.written;
        sum.moved += work.moved;
    }
}

/// An operation whose duration [`Store::durations`](crate::Store::durations) reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Work {
    /// Flushes, see [`Metrics::flush_micros`].
    Flush,
    /// Compactions that merge tables, see [`Metrics::compaction_micros`].
    Compaction,
    /// Write stalls, see [`Metrics::stall_micros`].
    Stall(StallCause),
}

/// Metrics of one level of a partition.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LevelMetrics {
    /// Tables in the level.
    pub tables: usize,
    /// Total size of the tables in bytes.
    pub bytes: u64,
    /// Number of entries, counting every version and delete.
    pub entries: u64,
    /// Estimated number of entries that a compaction would drop, because they are invisible to all views and to all
    /// reads at or above the floor.
    pub garbage: u64,
    /// Bytes read by compactions into this level, from this level and those above.
    pub bytes_read: u64,
    /// Bytes written to this level by compactions and, for level 0, by flushes.
    pub bytes_written: u64,
    /// Bytes moved into this level by trivial moves.
    pub bytes_moved: u64,
}

/// Metrics of the blob files of all partitions; see [`Store::separate_values`](crate::Store::separate_values).
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct BlobMetrics {
    /// Blob files in use. The levels do not count them.
    pub files: usize,
    /// Total size of the files in bytes.
    pub bytes: u64,
    /// The part of `bytes` that holds discarded values: those that no table refers to, and those that the last
    /// [`reclaim`](crate::Store::reclaim) found in tables that were not worth a rewrite.
    pub garbage_bytes: u64,
    /// Bytes written to blob files, which `flush_bytes` and `compaction_bytes_written` include.
    pub bytes_written: u64,
    /// Bytes of values copied out of blob files in order to delete those.
    pub bytes_relocated: u64,
    /// Tables whose large values have yet to be moved to blob files.
    pub tables_to_convert: usize,
}

/// Metrics of one partition.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionMetrics {
    /// Sorted runs in level 0: flushes not compacted yet.
    pub l0_runs: usize,
    /// All levels, level 0 first.
    pub levels: Vec<LevelMetrics>,
    /// Retention floor.
    pub floor: u64,
    /// Newest published sequence number.
    pub last_sequence: u64,
    /// Sequence number of the oldest live view. Garbage accumulates while it lags far behind `last_sequence`.
    pub oldest_view: Option<u64>,
    /// Age of the oldest view in microseconds, counted from the first flush, compaction or metrics call after its
    /// creation. `None` with [`Executor::Inline`](crate::Executor::Inline).
    pub oldest_view_micros: Option<u64>,
}

/// The current state of a store and its counters since it was opened. All sizes are in bytes.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// Metrics of each partition.
    pub partitions: Vec<PartitionMetrics>,
    /// Memory of the active memtables.
    pub active_memtable_bytes: u64,
    /// Memory of the frozen memtables waiting to be flushed.
    pub frozen_memtable_bytes: u64,
    /// Frozen memtable sets.
    pub frozen_memtables: usize,
    /// Live views.
    pub views: usize,
    /// Index of the last published position.
    pub visible_index: u64,
    /// Index of the position up to which all writes have been flushed.
    pub durable_index: u64,
    /// Runs published.
    pub runs: u64,
    /// Bytes of keys and values in published runs, including deletes and replayed writes.
    pub user_bytes: u64,
    /// Completed flushes, including those that only advanced the position.
    pub flushes: u64,
    /// Size of the tables that flushes wrote.
    pub flush_bytes: u64,
    /// Flush durations in microseconds. Empty with [`Executor::Inline`](crate::Executor::Inline), which has no clock.
    pub flush_micros: Distribution,
    /// Running compactions.
    pub compactions_running: usize,
    /// Completed compactions that merged tables.
    pub compactions: u64,
    /// Completed compactions that moved tables without rewriting them.
    pub trivial_moves: u64,
    /// Size of the tables that compactions read.
    pub compaction_bytes_read: u64,
    /// Size of the tables that compactions wrote.
    pub compaction_bytes_written: u64,
    /// Merge durations in microseconds. Empty with [`Executor::Inline`](crate::Executor::Inline).
    pub compaction_micros: Distribution,
    /// Limit on compaction I/O in bytes per second while there is no back-pressure; 0 for no limit. See
    /// [`Options::compaction_rate`](crate::Options::compaction_rate).
    pub compaction_rate: u64,
    /// Compactions currently waiting for the rate limiter.
    pub compactions_throttled: usize,
    /// Durations of the waits for the rate limiter, in microseconds.
    pub throttle_micros: Distribution,
    /// Versions dropped because a newer one hides them.
    pub shadowed_dropped: u64,
    /// Deletes dropped because nothing was left to hide.
    pub deletes_dropped: u64,
    /// Write stalls: times a writer was blocked at a limit until background work caught up.
    pub stalls: u64,
    /// Durations of the write stalls.
    pub stall_micros: WaitMetrics,
    /// Durations of the delays imposed on runs while background work was behind.
    pub delay_micros: WaitMetrics,
    /// Moving average of the bytes that compactions must write until none is due.
    pub compaction_debt: u64,
    /// Merges deferred because they would have used up the disk space reserve.
    pub merges_refused: u64,
    /// Free bytes on the device at the last measurement. `None` before the first one, or without a reserve.
    pub free_space_bytes: Option<u64>,
    /// Open table files, at most [`Options::max_open_files`](crate::Options::max_open_files).
    pub open_tables: usize,
    /// Memory for the bounds, top-level index and properties of all tables, open or not. Excludes memory charged to the
    /// cache, see [`CacheMetrics::held_bytes`].
    pub table_memory_bytes: u64,
    /// Tables with known damage.
    pub damaged_tables: usize,
    /// Bytes read by scrubbing.
    pub scrub_bytes: u64,
    /// Completed scrub passes.
    pub scrub_passes: u64,
    /// Flushes triggered by a period without writes.
    pub idle_flushes: u64,
    /// Files of replaced tables awaiting deletion, see [`Options::deletion_rate`](crate::Options::deletion_rate).
    pub obsolete_files: usize,
    /// Files of replaced tables that were removed.
    pub tables_removed: u64,
    /// Files that could not be removed; the next open tries again.
    pub files_left: u64,
    /// Failed background jobs. Failed jobs are retried.
    pub job_failures: u64,
    /// The error of the last failed background job; empty if none has failed.
    pub last_job_failure: String,
    /// The reason the store rejects writes, if it is poisoned.
    pub poisoned: Option<String>,
    /// Write-ahead log metrics, if the store has its own log.
    pub log: Option<WalMetrics>,
    /// Block cache metrics, including the memory that tables charge to the cache.
    pub cache: CacheMetrics,
    /// Lookup and iterator metrics.
    pub reads: ReadMetrics,
    /// Blob file metrics.
    pub blobs: BlobMetrics,
}

impl Metrics {
    /// Returns the bytes written to tables per byte flushed, excluding the log. `NaN` before the first flush.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "an approximate ratio")]
    pub fn write_amplification(&self) -> f64 {
        (self.flush_bytes + self.compaction_bytes_written) as f64 / self.flush_bytes as f64
    }

    /// Returns the bytes written to tables per byte of user keys and values, excluding the log, which adds one more
    /// copy. `NaN` before the first write; below 1 while most data is still in memtables or was overwritten there.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "an approximate ratio")]
    pub fn user_write_amplification(&self) -> f64 {
        (self.flush_bytes + self.compaction_bytes_written) as f64 / self.user_bytes as f64
    }
}

impl Inner {
    pub(crate) fn durations(&self, of: Work, bounds_micros: &[u64]) -> Vec<u64> {
        let counters = &self.counters;
        let recorder = match of {
            Work::Flush => &counters.flush_micros,
            Work::Compaction => &counters.compaction_micros,
            Work::Stall(cause) => counters.stall_micros.of(cause),
        };
        recorder.counts(bounds_micros)
    }

    pub(crate) fn metrics(&self) -> Metrics {
        let superversion = self.superversion.load_full();
        let visible = self.visible.load();
        let mut retention = self.retention.lock();
        retention.timestamp_pins(self.stopwatch());
        let views = retention.pins();
        let work = self.counters.levels.lock().clone();
        let partition = |(i, levels): (usize, &Levels)| PartitionMetrics {
            l0_runs: levels.runs.len(),
            levels: level_metrics(levels, retention.bound(i, visible.sequence(i)), |level| {
                let slot = u8::try_from(i).unwrap_or(u8::MAX);
                work.get(&(slot, level)).copied().unwrap_or_default()
            }),
            floor: retention.floor(i, visible.sequence(i)),
            last_sequence: visible.sequence(i),
            oldest_view: retention.oldest_pin(i),
            oldest_view_micros: retention
                .oldest_pin_since(i)
                .map(|since| u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)),
        };
        let partitions =
            superversion.version.partitions.iter().enumerate().map(partition).collect();
        drop(retention);
        let damaged = |t: &&Arc<Table>| self.is_quarantined(t.meta().number);
        let damaged_tables = superversion.version.tables().filter(damaged).count();
        let state = self.state.lock();
        let (durable_index, job_failures, last_job_failure, poisoned) =
            (state.durable.index, state.failures, state.last_failure.clone(), state.poison.clone());
        drop(state);
        let c = &self.counters;
        Metrics {
            partitions,
            active_memtable_bytes: superversion.active.bytes() as u64,
            frozen_memtable_bytes: superversion.frozen.iter().map(|s| s.bytes() as u64).sum(),
            frozen_memtables: superversion.frozen.len(),
            views,
            visible_index: visible.position.index,
            durable_index,
            runs: c.runs.get(),
            user_bytes: c.user_bytes.get(),
            flushes: c.flushes.get(),
            flush_bytes: c.flush_bytes.get(),
            flush_micros: c.flush_micros.distribution(),
            compactions_running: self.claims.lock().len(),
            compactions: c.compactions.get(),
            trivial_moves: c.trivial_moves.get(),
            compaction_bytes_read: c.compaction_bytes_read.get(),
            compaction_bytes_written: c.compaction_bytes_written.get(),
            compaction_micros: c.compaction_micros.distribution(),
            compaction_rate: self.compaction_rate.rate(),
            compactions_throttled: self.compaction_rate.waiting(),
            throttle_micros: c.throttle_micros.distribution(),
            shadowed_dropped: c.shadowed_dropped.get(),
            deletes_dropped: c.deletes_dropped.get(),
            stalls: c.stalls.get(),
            stall_micros: c.stall_micros.metrics(),
            delay_micros: c.delay_micros.metrics(),
            compaction_debt: self.backlog.debt(),
            merges_refused: c.merges_refused.get(),
            open_tables: self.files.open_files(),
            table_memory_bytes: superversion.version.tables().map(|table| table.memory()).sum(),
            damaged_tables,
            scrub_bytes: c.scrub_bytes.get(),
            scrub_passes: c.scrub_passes.get(),
            free_space_bytes: self.space.free(),
            idle_flushes: c.idle_flushes.get(),
            obsolete_files: self.obsolete_files.lock().len(),
            tables_removed: c.tables_removed.get(),
            files_left: c.files_left.get(),
            job_failures,
            last_job_failure,
            poisoned,
            log: None,
            cache: self.cache.metrics(),
            reads: ReadMetrics::new(self.cache.counts()),
            blobs: self.blob_metrics(&superversion.version),
        }
    }

    fn blob_metrics(&self, version: &Version) -> BlobMetrics {
        let files = || version.partitions.iter().flat_map(|levels| levels.blobs.files());
        let heads = self.key_block_heads();
        let due = version.tables().filter(|table| conversion::is_due(table, heads));
        let discarded = version.tables().map(|table| &table.findings.discarded_bytes);
        let discarded: u64 = discarded.map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        BlobMetrics {
            files: files().count(),
            bytes: files().map(|file| file.table.meta().len).sum(),
            garbage_bytes: files().map(|file| file.garbage_bytes()).sum::<u64>() + discarded,
            bytes_written: self.counters.blob_bytes_written.get(),
            bytes_relocated: self.counters.blob_bytes_relocated.get(),
            tables_to_convert: if self.separates.load(Ordering::Relaxed) { due.count() } else { 0 },
        }
    }
}

fn level_metrics(
    levels: &Levels,
    bound: u64,
    work: impl Fn(usize) -> LevelWork,
) -> Vec<LevelMetrics> {
    let sum = |level: usize, tables: &mut dyn Iterator<Item = &Arc<Table>>| {
        let LevelWork { read, written, moved } = work(level);
        let mut sum = LevelMetrics {
            bytes_read: read,
            bytes_written: written,
            bytes_moved: moved,
            ..LevelMetrics::default()
        };
        for table in tables {
            sum.tables += 1;
            sum.bytes += table.meta().len;
            sum.entries += table.meta().entries;
            sum.garbage += table.meta().garbage_at(bound);
        }
        sum
    };
    let first = sum(0, &mut levels.runs.iter().flat_map(|r| r.tables.iter()));
    let lower = (1..).zip(levels.levels.iter().skip(1));
    let lower = lower.map(|(level, tables)| sum(level, &mut tables.iter()));
    std::iter::once(first).chain(lower).collect()
}
