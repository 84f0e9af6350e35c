//! Store configuration. Only the options that affect the format are recorded in the manifest.

use std::time::Duration;

use crate::events::EventSink;

/// The number of levels. Level 0 holds flushed runs, and the last level holds most of the data.
pub const LEVELS: usize = 7;

/// The level under which the manifest lists blob files. They belong to no level of the tree.
pub(crate) const BLOB_LEVEL: usize = LEVELS;

/// The rule for keeping values apart from their keys; see [`Store::separate_values`](crate::Store::separate_values).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Separation {
    /// The length from which a value is stored in a blob file. Each such value costs about 100 bytes of overhead and its
    /// own read, so 1 KiB is a good choice.
    pub min_value_bytes: usize,
    /// The number of leading bytes of such a value that also stay with the key, where lazy reads find them.
    pub head_bytes: usize,
}

impl Separation {
    /// Creates a rule from its two lengths.
    #[must_use]
    pub const fn new(min_value_bytes: usize, head_bytes: usize) -> Self {
        Self { min_value_bytes, head_bytes }
    }

    /// Describes what is wrong with the rule, if anything.
    pub(crate) fn problem(self) -> Option<String> {
        let Self { min_value_bytes, head_bytes } = self;
        (head_bytes >= min_value_bytes.min(256)).then(|| {
            format!("head_bytes is {head_bytes}, but must be below 256 and below min_value_bytes ({min_value_bytes})")
        })
    }
}

/// The versions of each key that a partition retains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// Every version above the retention floor, and the newest one at or below it.
    All,
    /// Only the newest version. Open views still see the data as of their creation.
    NewestOnly,
}

/// The configuration of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionOptions {
    /// The name, at most 255 bytes. Recorded at creation and checked on every open.
    pub name: String,
    /// The retention policy. Recorded at creation and checked on every open.
    pub keep: Keep,
}

/// The source of durability.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The caller's replicated log serves as the write-ahead log, and the engine keeps none. After a crash, the caller
    /// reapplies everything above [`Store::durable_position`](crate::Store::durable_position).
    External,
    /// The store keeps its own write-ahead log. Use [`Store::write`](crate::Store::write) instead of runs.
    Wal,
}

/// The executor for background work (flushes and compactions).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Executor {
    /// One thread for flushes, [`Options::compaction_threads`] for compactions.
    Threads,
    /// The caller's thread, which does a little work at run boundaries and all pending work in
    /// [`Store::flush`](crate::Store::flush). There are no threads and no clock, and table uids derive from
    /// [`Options::uid_seed`], so the same calls produce the same files.
    Inline,
}

/// The compression of table blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    /// No compression.
    None,
    /// LZ4 in blob files and from level 2 down. Levels 0 and 1 are short-lived and stay uncompressed.
    Lz4,
}

/// The options of a store. [`Options::new`] returns defaults for a machine with 2 cores and 1–4 GiB of memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The partitions, in id order. Later opens may add partitions at the end, but not remove or change any.
    pub partitions: Vec<PartitionOptions>,
    /// The source of durability.
    pub mode: Mode,
    /// With [`Mode::Wal`]: size of the log's segments in bytes, at least 4096.
    pub wal_segment_bytes: u64,
    /// With [`Mode::Wal`]: the log size in bytes above which memtables are frozen even if they are not full, so that
    /// the log can be truncated. The log may exceed this size during a flush.
    pub wal_max_bytes: u64,
    /// The store's identity, preferably random. Recorded at creation and checked on every open.
    pub store_id: u128,
    /// The seed for table uids, mixed with the store id and file number. [`Executor::Threads`] adds entropy;
    /// [`Executor::Inline`] does not, so that the same calls produce the same files.
    pub uid_seed: u64,
    /// The combined size of all active memtables above which they are frozen at the next run boundary.
    pub memtable_bytes: usize,
    /// The number of frozen memtable sets that may await a flush before [`Store::begin_run`](crate::Store::begin_run)
    /// blocks.
    pub frozen_max: usize,
    /// The target size of a data block before compression. A block also has room for 16 keys of 512 bytes or more.
    pub block_bytes: usize,
    /// The number of entries between restart points in a block.
    pub restart_interval: usize,
    /// The target size of an index partition before compression. A partition ends only between user keys.
    pub index_partition_bytes: usize,
    /// Filter bits per key.
    pub filter_bits_per_key: usize,
    /// The compression of table blocks.
    pub compression: Compression,
    /// The memory budget in bytes for data blocks, index partitions and filter partitions; 0 disables caching. Open
    /// tables may pin index and filter partitions in up to half of it.
    pub cache_bytes: usize,
    /// The target size of a table. A table ends only between user keys.
    pub table_bytes: u64,
    /// The maximum number of table files kept open, at least 1. Other tables are opened on demand. Each reader and each
    /// job that writes tables may hold one more file, and the logs hold a few.
    pub max_open_files: usize,
    /// With [`Executor::Threads`]: the maximum number of concurrent compactions, at least 1.
    pub compaction_threads: usize,
    /// The number of level 0 runs (one per flush) overlapping at one key that triggers a compaction. Up to eight runs
    /// whose entries average 4 KiB or more are not counted, here or for `l0_stop`.
    pub l0_trigger: usize,
    /// The number of overlapping level 0 runs at which [`Store::begin_run`](crate::Store::begin_run) blocks.
    pub l0_stop: usize,
    /// The size ratio between adjacent levels.
    pub level_ratio: u64,
    /// The minimum target size of the first level below level 0.
    pub base_level_bytes: u64,
    /// The free space to keep in reserve. Below it, a compaction is refused if it would leave less than half of the
    /// reserve. Below half of it, writes fail with [`Error::NoSpace`](crate::Error::NoSpace) without changing anything;
    /// they are accepted again once space is freed. `None` means twice `memtable_bytes` plus 64 MiB, and 0 disables the
    /// reserve.
    pub space_reserve_bytes: Option<u64>,
    /// If set, opening fails with an error that names any damaged or missing table. Otherwise only reads of that table
    /// fail, and [`Store::damage`](crate::Store::damage) reports it.
    pub refuse_damaged: bool,
    /// Index of a position that the caller knows the store has reached, such as the start of the caller's log. Opening
    /// fails if the store is behind it, which means that the manifest is truncated, stale, or from another store. The
    /// store cannot detect this on its own.
    pub expect_position_at_least: u64,
    /// With [`Executor::Threads`]: the rate at which tables are scrubbed for corruption, in bytes per second; 0
    /// disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// With [`Executor::Threads`]: the combined read and write rate of all compactions in bytes per second, to leave
    /// disk bandwidth for others; 0 means unlimited. The limit is relaxed as writers get close to stalling.
    /// [`Store::set_compaction_rate`](crate::Store::set_compaction_rate) changes it at run time.
    pub compaction_rate: u64,
    /// With [`Executor::Threads`]: the rate at which obsolete files are deleted, in bytes per second; 0 means
    /// unlimited. The limit is ignored while space is low, and any remaining files are deleted on close.
    pub deletion_rate: u64,
    /// With [`Mode::Wal`] and [`Executor::Threads`]: memtables are flushed after one to two such periods without a
    /// write, so that a restart has little to replay. Zero disables idle flushes.
    pub idle_flush: Duration,
    /// The maximum time that [`Store::begin_run`](crate::Store::begin_run) waits for background work before it fails
    /// with [`Error::Stalled`](crate::Error::Stalled).
    pub stall_max: Duration,
    /// The receiver of events.
    pub events: EventSink,
}

impl Options {
    /// Returns the default options for a store with the given id and partitions.
    #[must_use]
    pub fn new(store_id: u128, partitions: Vec<PartitionOptions>) -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            partitions,
            mode: Mode::External,
            wal_segment_bytes: 64 * MIB as u64,
            wal_max_bytes: 512 * MIB as u64,
            store_id,
            uid_seed: 0,
            memtable_bytes: 64 * MIB,
            frozen_max: 2,
            block_bytes: 4 * 1024,
            restart_interval: 16,
            index_partition_bytes: 4 * 1024,
            filter_bits_per_key: 10,
            compression: Compression::Lz4,
            cache_bytes: 256 * MIB,
            table_bytes: 64 * MIB as u64,
            max_open_files: 512,
            compaction_threads: 1,
            l0_trigger: 4,
            l0_stop: 36,
            level_ratio: 10,
            base_level_bytes: 64 * MIB as u64,
            space_reserve_bytes: None,
            refuse_damaged: false,
            expect_position_at_least: 0,
            scrub_bytes_per_second: MIB as u64,
            compaction_rate: 0,
            deletion_rate: 256 * MIB as u64,
            idle_flush: Duration::from_secs(30),
            stall_max: Duration::from_secs(30),
            events: EventSink::default(),
        }
    }

    /// Returns the default free-space reserve, which is enough to flush the memtables.
    pub(crate) const fn default_reserve(&self) -> u64 {
        (self.memtable_bytes as u64).saturating_mul(2).saturating_add(64 << 20)
    }

    /// Validates the options and describes the first problem, if any.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.partitions.is_empty() || self.partitions.len() > lsm_table::types::MAX_PARTITIONS {
            return Some(format!(
                "partitions: {} given, 1 to {} supported",
                self.partitions.len(),
                lsm_table::types::MAX_PARTITIONS
            ));
        }
        if let Some(long) = self.partitions.iter().find(|p| p.name.len() > 255) {
            return Some(format!(
                "partition name of {} bytes, at most 255 allowed",
                long.name.len()
            ));
        }
        let at_least = [
            ("memtable_bytes", self.memtable_bytes, 1),
            ("frozen_max", self.frozen_max, 1),
            ("block_bytes", self.block_bytes, 1),
            ("restart_interval", self.restart_interval, 1),
            ("index_partition_bytes", self.index_partition_bytes, 1),
            ("filter_bits_per_key", self.filter_bits_per_key, 1),
            ("compaction_threads", self.compaction_threads, 1),
            ("max_open_files", self.max_open_files, 1),
            ("l0_trigger", self.l0_trigger, 1),
            ("l0_stop", self.l0_stop, self.l0_trigger + 1),
        ];
        for (name, value, min) in at_least {
            if value < min {
                return Some(format!("{name} is {value}, at least {min} needed"));
            }
        }
        let at_most = [
            ("block_bytes", self.block_bytes, 1 << 20),
            ("restart_interval", self.restart_interval, 1 << 10),
            ("index_partition_bytes", self.index_partition_bytes, 1 << 20),
            ("filter_bits_per_key", self.filter_bits_per_key, 64),
        ];
        for (name, value, max) in at_most {
            if value > max {
                return Some(format!("{name} is {value}, at most {max} supported"));
            }
        }
        if self.level_ratio < 2 {
            return Some(format!("level_ratio is {}, at least 2 needed", self.level_ratio));
        }
        if self.table_bytes == 0 || self.base_level_bytes == 0 {
            return Some("table_bytes and base_level_bytes must not be zero".to_owned());
        }
        None
    }
}
