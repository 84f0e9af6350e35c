//! The public items of `lsm_store` in release 0.1.0.

use std::{
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use lsm_store::{
    coding::DecodeError,
    events::{EventSink, StallCause},
    vfs::Vfs,
    *,
};

constants! {
    LEVELS: usize;
    MAX_BATCH_BYTES: usize;
    MAX_EXTRA_BYTES: usize;
    MAX_KEY_BYTES: usize;
    MAX_PARTITIONS: usize;
    MAX_VALUE_BYTES: usize;
    SequenceNumber::ZERO: SequenceNumber;
    SequenceNumber::MAX: SequenceNumber;
}

calls! {
    Error::is_full_disk(it: &Error) -> bool;
    Error::io(op: &'static str, path: &Path, source: io::Error) -> Error;
    Error::corruption(file: &Path, offset: u64, detail: impl Into<String>) -> Error;
    Error::decode(file: &Path, base: u64, source: DecodeError) -> Error;
    Error::poisoned(first: &Error) -> Error;
    ['a] Op::key(it: &Op<'a>) -> &'a [u8];
    CacheMetrics::misses(it: &CacheMetrics) -> u64;
    CacheMetrics::bytes(it: &CacheMetrics) -> u64;
    Checkpoint::open(vfs: Arc<dyn Vfs>, dir: &Path) -> Result<Checkpoint>;
    Checkpoint::dir(it: &Checkpoint) -> &Path;
    Checkpoint::id(it: &Checkpoint) -> u128;
    Checkpoint::store_id(it: &Checkpoint) -> u128;
    Checkpoint::position(it: &Checkpoint) -> &Position;
    Checkpoint::last_sequence(it: &Checkpoint, partition: PartitionId) -> SequenceNumber;
    Checkpoint::floor(it: &Checkpoint, partition: PartitionId) -> SequenceNumber;
    Checkpoint::range(it: &Checkpoint) -> Option<(&KeyRange, SequenceNumber)>;
    Checkpoint::description(it: &Checkpoint) -> &[u8];
    Checkpoint::tables(it: &Checkpoint) -> Vec<SnapshotTable>;
    Checkpoint::read(it: &Checkpoint, uid: u128, offset: u64, buf: &mut [u8]) -> Result<usize>;
    Checkpoint::verify(it: &Checkpoint) -> Result<()>;
    Checkpoint::verify_table(it: &Checkpoint, uid: u128) -> Result<()>;
    Checkpoint::remove(it: Checkpoint) -> Result<()>;
    Checkpoint::discard(vfs: &dyn Vfs, dir: &Path) -> Result<()>;
    Damage::range(it: &Damage) -> KeyRange;
    Distribution::mean(it: &Distribution) -> u64;
    IncomingSnapshot::begin(vfs: Arc<dyn Vfs>, store_dir: &Path, description: &[u8])
        -> Result<IncomingSnapshot>;
    IncomingSnapshot::resume(vfs: Arc<dyn Vfs>, store_dir: &Path) -> Result<Option<IncomingSnapshot>>;
    IncomingSnapshot::id(it: &IncomingSnapshot) -> u128;
    IncomingSnapshot::position(it: &IncomingSnapshot) -> &Position;
    IncomingSnapshot::range(it: &IncomingSnapshot) -> Option<(&KeyRange, SequenceNumber)>;
    IncomingSnapshot::wanted(it: &IncomingSnapshot) -> Vec<Wanted>;
    IncomingSnapshot::write(it: &mut IncomingSnapshot, uid: u128, offset: u64, bytes: &[u8])
        -> Result<bool>;
    IncomingSnapshot::finish(it: IncomingSnapshot) -> Result<StagedSnapshot>;
    IncomingSnapshot::abort(it: IncomingSnapshot) -> Result<()>;
    Iter::set_bounds(it: &mut Iter, lower: Bound<&[u8]>, upper: Bound<&[u8]>);
    Iter::age(it: &Iter, view: &View) -> u64;
    Iter::refresh(it: &mut Iter, view: &View) -> Result<bool>;
    Iter::seek_to_first(it: &mut Iter) -> Result<bool>;
    Iter::seek_to_last(it: &mut Iter) -> Result<bool>;
    Iter::seek(it: &mut Iter, key: &[u8]) -> Result<bool>;
    Iter::seek_for_prev(it: &mut Iter, key: &[u8]) -> Result<bool>;
    Iter::next(it: &mut Iter) -> Result<bool>;
    Iter::prev(it: &mut Iter) -> Result<bool>;
    Iter::valid(it: &Iter) -> bool;
    Iter::key(it: &Iter) -> &[u8];
    Iter::value(it: &Iter) -> &[u8];
    Iter::value_bytes(it: &Iter) -> Bytes;
    Iter::sequence(it: &Iter) -> SequenceNumber;
    IterOptions::fill_cache(it: IterOptions, fill_cache: FillCache) -> IterOptions;
    KeyRange::contains(it: &KeyRange, key: &[u8]) -> bool;
    Metrics::write_amplification(it: &Metrics) -> f64;
    Metrics::user_write_amplification(it: &Metrics) -> f64;
    Options::new(store_id: u128, partitions: Vec<PartitionOptions>) -> Options;
    Pressure::level(it: &Pressure) -> f64;
    Pressure::cause(it: &Pressure) -> Option<StallCause>;
    ReadMetrics::filter_checks(it: &ReadMetrics) -> u64;
    ReadMetrics::tables_searched(it: &ReadMetrics) -> u64;
    ReadMetrics::read_amplification(it: &ReadMetrics) -> f64;
    Run::position(it: &Run) -> &Position;
    Run::set_extra(it: &mut Run, extra: Vec<u8>) -> Result<()>;
    Run::apply(it: &mut Run, partition: PartitionId, sequence: SequenceNumber, ops: &[Op<'_>])
        -> Result<()>;
    Run::get(it: &Run, partition: PartitionId, key: &[u8]) -> Result<Option<Found>>;
    Run::multi_get(it: &Run, partition: PartitionId, keys: &[&[u8]]) -> Result<Vec<Option<Found>>>;
    Run::iter(it: &Run, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> Result<Iter>;
    Run::last_sequence(it: &Run, partition: PartitionId) -> SequenceNumber;
    Run::freeze_is_due(it: &Run) -> bool;
    Run::publish(it: Run) -> Result<()>;
    SequenceNumbers::get(it: &SequenceNumbers, partition: PartitionId) -> Option<SequenceNumber>;
    StagedSnapshot::position(it: &StagedSnapshot) -> &Position;
    StagedSnapshot::range(it: &StagedSnapshot) -> Option<(&KeyRange, SequenceNumber)>;
    StagedSnapshot::remove(it: StagedSnapshot) -> Result<()>;
    StagedSnapshot::adopt(it: StagedSnapshot, options: &Options, executor: Executor) -> Result<()>;
    Store::receive(it: &Store, description: &[u8]) -> Result<IncomingSnapshot>;
    Store::adopt(it: Store, staged: StagedSnapshot) -> Result<Store>;
    Store::compact(it: &Store, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>)
        -> Result<()>;
    Store::compact_all(it: &Store) -> Result<()>;
    Store::export_range(it: &Store, range: &KeyRange, sequence: SequenceNumber, dir: &Path)
        -> Result<Checkpoint>;
    Store::digest(it: &Store, range: &KeyRange, sequence: SequenceNumber) -> Result<RangeDigest>;
    Store::excise_and_ingest(it: &Store, staged: &StagedSnapshot) -> Result<Replaced>;
    Store::salvage(vfs: Arc<dyn Vfs>, dir: &Path, options: &Options, to: &Path) -> Result<Salvaged>;
    Store::set_compaction_rate(it: &Store, bytes_per_second: u64);
    Store::open(vfs: Arc<dyn Vfs>, dir: &Path, options: Options, executor: Executor) -> Result<Store>;
    Store::begin_run(it: &Store, position: Position) -> Result<Run>;
    Store::begin_promised_run(it: &Store, position: Position) -> Result<Run>;
    Store::waits_for_space(it: &Store) -> bool;
    Store::begin_addendum(it: &Store) -> Result<Run>;
    Store::flush(it: &Store) -> Result<Position>;
    Store::wait_durable(it: &Store, index: u64) -> Result<Position>;
    Store::start_flush(it: &Store) -> Result<()>;
    Store::pressure(it: &Store) -> Pressure;
    Store::durable_position(it: &Store) -> Position;
    Store::visible_position(it: &Store) -> Position;
    Store::last_sequence(it: &Store, partition: PartitionId) -> SequenceNumber;
    Store::get(it: &Store, partition: PartitionId, key: &[u8]) -> Result<Option<Found>>;
    Store::view(it: &Store) -> View;
    Store::view_at(it: &Store, partition: PartitionId, sequence: SequenceNumber) -> Result<View>;
    Store::set_floor(it: &Store, partition: PartitionId, sequence: SequenceNumber) -> Result<()>;
    Store::floor(it: &Store, partition: PartitionId) -> SequenceNumber;
    Store::freeze_is_due(it: &Store) -> bool;
    Store::metrics(it: &Store) -> Metrics;
    Store::damage(it: &Store) -> Result<Vec<Damage>>;
    Store::checkpoint(it: &Store, dir: &Path) -> Result<Checkpoint>;
    Store::scrub_step(it: &Store, budget: u64) -> Result<ScrubProgress>;
    Store::verify_quick(it: &Store) -> Result<()>;
    Store::verify(it: &Store) -> Result<VerifyReport>;
    Store::close(it: Store) -> Result<()>;
    Store::write(it: &Store, batch: WriteBatch, durability: Durability) -> Result<SequenceNumbers>;
    Versions::seek_to_first(it: &mut Versions) -> Result<bool>;
    Versions::seek(it: &mut Versions, key: &[u8]) -> Result<bool>;
    Versions::next(it: &mut Versions) -> Result<bool>;
    Versions::next_key(it: &mut Versions) -> Result<bool>;
    Versions::valid(it: &Versions) -> bool;
    Versions::key(it: &Versions) -> &[u8];
    Versions::sequence(it: &Versions) -> SequenceNumber;
    Versions::value(it: &Versions) -> Option<&[u8]>;
    Versions::value_bytes(it: &Versions) -> Option<Bytes>;
    View::sequence(it: &View, partition: PartitionId) -> SequenceNumber;
    View::position(it: &View) -> &Position;
    View::get(it: &View, partition: PartitionId, key: &[u8]) -> Result<Option<Found>>;
    View::multi_get(it: &View, partition: PartitionId, keys: &[&[u8]]) -> Result<Vec<Option<Found>>>;
    View::iter(it: &View, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> Result<Iter>;
    View::iter_with(it: &View, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>,
        options: IterOptions) -> Result<Iter>;
    View::versions(it: &View, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>)
        -> Result<Versions>;
    View::changes(it: &View, partition: PartitionId, from: SequenceNumber, lower: Bound<&[u8]>,
        upper: Bound<&[u8]>) -> Result<Versions>;
    WriteBatch::new() -> WriteBatch;
    WriteBatch::put(it: &mut WriteBatch, partition: PartitionId, key: &[u8], value: &[u8]) -> Result<()>;
    WriteBatch::delete(it: &mut WriteBatch, partition: PartitionId, key: &[u8]) -> Result<()>;
    WriteBatch::len(it: &WriteBatch) -> u64;
    WriteBatch::is_empty(it: &WriteBatch) -> bool;
    WriteBatch::bytes(it: &WriteBatch) -> usize;
}

structs! {
    CacheLookups { hits: u64, misses: u64 }
    Damage { partition: PartitionId, smallest: Vec<u8>, largest: Vec<u8>, file: PathBuf, detail: String }
    Found { value: Bytes, sequence: SequenceNumber }
    KeyRange { partition: PartitionId, start: Vec<u8>, end: Option<Vec<u8>> }
    LevelMetrics { tables: usize, bytes: u64, entries: u64, garbage: u64, bytes_read: u64,
        bytes_written: u64, bytes_moved: u64 }
    Options { partitions: Vec<PartitionOptions>, mode: Mode, wal_segment_bytes: u64, wal_max_bytes: u64,
        store_id: u128, uid_seed: u64, memtable_bytes: usize, frozen_max: usize, block_bytes: usize,
        restart_interval: usize, index_partition_bytes: usize, filter_bits_per_key: usize,
        compression: Compression, cache_bytes: usize, table_bytes: u64, max_open_files: usize,
        compaction_threads: usize, l0_trigger: usize, l0_stop: usize, level_ratio: u64,
        base_level_bytes: u64, space_reserve_bytes: Option<u64>, refuse_damaged: bool,
        expect_position_at_least: u64, scrub_bytes_per_second: u64, compaction_rate: u64,
        deletion_rate: u64, idle_flush: Duration, stall_max: Duration, events: EventSink }
    PartitionMetrics { l0_runs: usize, levels: Vec<LevelMetrics>, floor: u64, last_sequence: u64,
        oldest_view: Option<u64>, oldest_view_micros: Option<u64> }
    PartitionOptions { name: String, keep: Keep }
    Position { index: u64, term: u64, extra: Vec<u8> }
    RangeDigest { digest: u64, rows: u64 }
    VerifyReport { tables: usize, blocks: u64, entries: u64, bytes: u64 }
    WaitMetrics { memtables: Distribution, level0: Distribution, debt: Distribution }
    Wanted { uid: u128, offset: u64, len: u64 }
}

tuples! {
    FileNumber, SequenceNumber(u64);
    PartitionId(u8);
}

fields! {
    CacheMetrics { data: CacheLookups, index: CacheLookups, filter: CacheLookups, cached_bytes: u64,
        held_bytes: u64 }
    Distribution { count: u64, sum: u64, p50: u64, p99: u64, p999: u64, max: u64 }
    IterOptions { fill_cache: FillCache }
    Metrics { partitions: Vec<PartitionMetrics>, active_memtable_bytes: u64, frozen_memtable_bytes: u64,
        frozen_memtables: usize, views: usize, visible_index: u64, durable_index: u64, runs: u64,
        user_bytes: u64, flushes: u64, flush_bytes: u64, flush_micros: Distribution,
        compactions_running: usize, compactions: u64, trivial_moves: u64, compaction_bytes_read: u64,
        compaction_bytes_written: u64, compaction_micros: Distribution, compaction_rate: u64,
        compactions_throttled: usize, throttle_micros: Distribution, shadowed_dropped: u64,
        deletes_dropped: u64, stalls: u64, stall_micros: WaitMetrics, delay_micros: WaitMetrics,
        compaction_debt: u64, merges_refused: u64, free_space_bytes: Option<u64>, open_tables: usize,
        table_memory_bytes: u64, damaged_tables: usize, scrub_bytes: u64, scrub_passes: u64,
        idle_flushes: u64, obsolete_files: usize, tables_removed: u64, files_left: u64, job_failures: u64,
        last_job_failure: String, poisoned: Option<String>, log: Option<WalMetrics>, cache: CacheMetrics,
        reads: ReadMetrics }
    Pressure { memtables: f64, level0: f64, debt: f64, space: f64 }
    ReadMetrics { gets: u64, filter_excluded: u64, filter_false_positives: u64, tables_answered: u64,
        seeks: u64, versions_skipped: u64, deletes_skipped: u64 }
    Replaced { tables_removed: usize, pieces: usize, tables_added: usize }
    Salvaged { tables_whole: usize, tables_in_part: usize, tables_lost: usize, entries: u64,
        lost: Vec<Damage>, manifest: Option<String>, repeated: u64 }
    ScrubProgress { bytes: u64, pass_ended: bool }
    SnapshotTable { uid: u128, len: u64, digest: u128, partition: PartitionId, level: usize,
        smallest: Vec<u8>, largest: Vec<u8>, min_sequence: SequenceNumber, max_sequence: SequenceNumber,
        entries: u64 }
    WalMetrics { bytes: u64, segments: u64, segments_late: u64, reserved_late: u64,
        sync_micros: Distribution, batches_synced: Distribution }
}

enums! {
    Compression { None, Lz4 }
    Durability { Sync, Buffered }
    Executor { Threads, Inline }
    Keep { All, NewestOnly }
    Mode { External, Wal }
    ['a] Op { Put { key: &'a [u8], value: &'a [u8] }, Delete { key: &'a [u8] } }
}

open_enums! {
    Error { Io { op: &'static str, path: PathBuf, source: io::Error },
        Corruption { file: PathBuf, offset: u64, detail: String }, Poisoned { reason: String },
        UnknownVersion { file: PathBuf, found: u32, supported: u32 }, Locked { path: PathBuf },
        WrongStore { file: PathBuf, expected: u128, found: u128 }, Compacted { asked: u64, floor: u64 },
        FutureSequence { asked: u64, visible: u64 }, TooLarge { what: &'static str, size: u64, limit: u64 },
        AlreadyApplied { what: &'static str, asked: u64, last: u64 },
        Stalled { waited_ms: u64, frozen: usize, l0_runs: usize, last: String },
        NoSpace { free: u64, needed: u64 }, InvalidArgument(a: String), Closed }
    FillCache { WhileRoom, Always, Never }
}

traits! {
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug => Compression, Executor, Keep, Mode, Op<'static>, Wanted;
    Send, Sync, Debug, Clone, Copy, PartialEq, Eq => Durability;
    Send, Sync, Debug, StdError, Display => Error;
    Send, Sync, Clone, Copy, PartialEq, Eq, Debug, Default => FillCache, CacheLookups, CacheMetrics,
        Distribution, IterOptions, LevelMetrics, RangeDigest, ReadMetrics, Replaced, ScrubProgress,
        VerifyReport, WaitMetrics, WalMetrics;
    Send, Sync, Clone, Debug => Checkpoint, Store, View;
    Send, Sync, Clone, PartialEq, Eq, Debug => Damage, Found, KeyRange, Options, PartitionOptions,
        SnapshotTable;
    Send, Sync, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Display => FileNumber,
        PartitionId;
    Send, Sync, Debug => IncomingSnapshot, Iter, Run, StagedSnapshot, Versions;
    Send, Sync, Clone, PartialEq, Eq, Debug, Default, Display => Metrics;
    Send, Sync, Clone, PartialEq, Eq, Debug, Default => PartitionMetrics, Position, Salvaged;
    Send, Sync, Clone, Copy, PartialEq, Debug, Default => Pressure;
    Send, Sync, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Display
        => SequenceNumber;
    Send, Sync, Debug, Clone, PartialEq, Eq, Default => SequenceNumbers;
    Send, Sync, Debug, Clone, Default, PartialEq, Eq => WriteBatch;
}
