//! The public items of `lsm_store` in release 0.3.0.

mod root {
    use lsm_store::{
        CacheLookups, CacheMetrics, Checkpoint, Compression, Damage, Distribution, Durability,
        Error, Executor, FileNumber, FillCache, Found, IncomingSnapshot, Iter, IterOptions, Keep,
        KeyRange, LEVELS, LevelMetrics, MAX_BATCH_BYTES, MAX_EXTRA_BYTES, MAX_KEY_BYTES,
        MAX_PARTITIONS, MAX_VALUE_BYTES, Metrics, Mode, Op, Options, PartitionId, PartitionMetrics,
        PartitionOptions, Position, Pressure, RangeDigest, ReadMetrics, Replaced, Result, Run,
        Salvaged, ScrubProgress, SequenceNumber, SequenceNumbers, SnapshotTable, StagedSnapshot,
        Store, VerifyReport, Versions, View, WaitMetrics, WalMetrics, Wanted, Work, WriteBatch,
    };

    use lsm_store::events::StallCause;
    use std::{ops::Bound, ops::RangeInclusive, path::Path, path::PathBuf};

    calls! {
        Error::is_newer(it: &Error) -> bool;
        Error::unknown_feature(file: &Path, offset: u64, what: impl Into<String>) -> Error;
        IncomingSnapshot::described_position(description: &[u8]) -> Result<Position>;
        Run::apply_more(it: &mut Run, partition: PartitionId, ops: &[Op<'_>]) -> Result<()>;
        Run::changes(it: &Run, partition: PartitionId, wanted: RangeInclusive<SequenceNumber>, lower: Bound<&[u8]>,
            upper: Bound<&[u8]>) -> Result<Versions>;
        Store::durations(it: &Store, of: Work, bounds_micros: &[u64]) -> Vec<u64>;
        View::get_in_memory(it: &View, partition: PartitionId, key: &[u8]) -> Option<Result<Option<Found>>>;
        View::bytes_within(it: &View, partition: PartitionId, lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> Result<u64>;
    }

    open_enums! {
        Error { UnknownFeature { file: PathBuf, offset: u64, what: String } }
        Work { Flush, Compaction, Stall(a: StallCause) }
    }

    traits! {
        Clone, Copy, Eq, std::hash::Hash, std::fmt::Debug, Send, Sync => Work;
    }
}

mod bench {
    use lsm_store::bench::{
        Bench, Config, Durability, Engine, KEY_BYTES, Key, Latencies, LsmStore, Outcome, Reader,
        Row, Settings, StoreReader, Values, Workload, key, pause, peak_memory, rest,
    };

    use lsm_store::{Store, rng::SplitMix64};
    use std::{path::Path, path::PathBuf, time::Duration};

    calls! {
        [E: Engine] Bench::new(config: Config) -> Bench<E>;
        [E: Engine] Bench::on_loaded(config: Config) -> Bench<E>;
        [E: Engine] Bench::run(it: &mut Bench<E>, workload: Workload) -> Outcome<Row>;
        [E: Engine] Bench::write_unsynced(it: &mut Bench<E>) -> Outcome<u64>;
        [E: Engine] Bench::recover(it: &mut Bench<E>, written: u64) -> Outcome<Row>;
        [E: Engine] Bench::engine(it: &Bench<E>) -> Option<&E>;
        [E: Engine] Bench::close(it: Bench<E>) -> Outcome<()>;
        [This: Engine] Engine::open(dir: &Path, settings: &Settings) -> Outcome<This>;
        [This: Engine] Engine::put(it: &This, key: &Key, value: &[u8], durability: Durability) -> Outcome<()>;
        [This: Engine] Engine::delete(it: &This, key: &Key) -> Outcome<()>;
        [This: Engine] Engine::put_batch(it: &This, keys: &[Key], values: &[u8]) -> Outcome<()>;
        [This: Engine] Engine::reader(it: &This, live: bool) -> Outcome<This::Reader<'_>>;
        [This: Engine] Engine::flush(it: &This) -> Outcome<()>;
        [This: Engine] Engine::compact(it: &mut This) -> Outcome<()>;
        [This: Engine] Engine::close(it: This) -> Outcome<()>;
        LsmStore::store(it: &LsmStore) -> &Store;
        [This: Reader] Reader::get(it: &mut This, key: &Key, show: impl FnOnce(&[u8])) -> Outcome<bool>;
        [This: Reader] Reader::seek(it: &mut This, from: &Key, show: impl FnMut(&[u8], &[u8]) -> bool) -> Outcome<()>;
        [This: Reader] Reader::scan(it: &mut This, backward: bool, show: impl FnMut(&[u8], &[u8])) -> Outcome<()>;
        Row::rate(it: &Row) -> f64;
        Row::line(it: &Row) -> String;
        Row::json_members(it: &Row) -> String;
        Values::new(value_bytes: usize, seed: u64) -> Values;
        Values::append(it: &Values, number: u64, rng: &mut SplitMix64, out: &mut Vec<u8>);
        Values::verified(it: &Values, value: &[u8]) -> Option<u64>;
        Values::value_bytes(it: &Values) -> usize;
        Workload::name(it: Workload) -> &'static str;
        Workload::from_name(name: &str) -> Option<Workload>;
        key(number: u64) -> Key;
        pause(span: Duration);
        peak_memory() -> u64;
        rest();
    }

    constants! {
        LsmStore::NAME: &'static str;
        KEY_BYTES: usize;
        Row::HEADER: &str;
        Workload::ALL: [Workload; 18];
    }

    fields! {
        Config { dir: PathBuf, keys: u64, value_bytes: usize, row_time_max: Duration, seed: u64, settings: Settings }
        Latencies { p50: f64, p99: f64, p999: f64, max: f64 }
        Row { workload: String, operations: u64, seconds: f64, latencies: Latencies, cpu_per_operation: f64,
            write_amplification: f64, disk_bytes: u64, peak_memory_bytes: u64, other_cpu: f64, writes_per_second: f64,
            lost: u64 }
        Settings { cache_bytes: usize, memtable_bytes: usize, block_bytes: usize, filter_bits_per_key: usize,
            compressed: bool, background_threads: usize }
    }

    open_enums! {
        Durability { Buffered, Sync }
        Workload { FillSeq, FillRandom, Overwrite, DeleteRandom, FillSync, FillSync8, FillBatch, Compact, Reopen,
            ReadRandom, ReadRandom2, ReadMissing, ReadHot, SeekRandom, ReadSeq, ReadReverse, ReadWhileWriting, Mixed }
    }
}

mod checksum {
    use lsm_store::checksum::{
        Digester, bind, bound_hash, digest, fold16, fold64, hash, hash_pair,
    };

    calls! {
        Digester::new() -> Digester;
        Digester::update(it: &mut Digester, bytes: &[u8]);
        Digester::finish(it: &Digester) -> u128;
        bind(id: u64, offset: u64) -> u64;
        bound_hash(bytes: &[u8], id: u64, offset: u64) -> u64;
        digest(bytes: &[u8]) -> u128;
        fold16(value: u64) -> u16;
        fold64(id: u128) -> u64;
        hash(bytes: &[u8]) -> u64;
        hash_pair(first: &[u8], second: &[u8]) -> u64;
    }
}

mod coding {
    use lsm_store::coding::{
        DecodeError, MAX_VARINT_BYTES, Reader, put_length_prefixed, put_varint, varint_len,
    };

    calls! {
        ['a] Reader::new(bytes: &'a [u8]) -> Reader<'a>;
        ['a] Reader::position(it: &Reader<'a>) -> usize;
        ['a] Reader::remaining(it: &Reader<'a>) -> usize;
        ['a] Reader::is_empty(it: &Reader<'a>) -> bool;
        ['a] Reader::error(it: &Reader<'a>, what: &'static str) -> DecodeError;
        ['a] Reader::bytes(it: &mut Reader<'a>, len: usize) -> Result<&'a [u8], DecodeError>;
        ['a, const N: usize] Reader::array(it: &mut Reader<'a>) -> Result<[u8; N], DecodeError>;
        ['a] Reader::u8(it: &mut Reader<'a>) -> Result<u8, DecodeError>;
        ['a] Reader::u16(it: &mut Reader<'a>) -> Result<u16, DecodeError>;
        ['a] Reader::u32(it: &mut Reader<'a>) -> Result<u32, DecodeError>;
        ['a] Reader::u64(it: &mut Reader<'a>) -> Result<u64, DecodeError>;
        ['a] Reader::u128(it: &mut Reader<'a>) -> Result<u128, DecodeError>;
        ['a] Reader::varint(it: &mut Reader<'a>) -> Result<u64, DecodeError>;
        ['a] Reader::length(it: &mut Reader<'a>) -> Result<usize, DecodeError>;
        ['a] Reader::length_prefixed(it: &mut Reader<'a>) -> Result<&'a [u8], DecodeError>;
        ['a] Reader::finish(it: Reader<'a>) -> Result<(), DecodeError>;
        put_length_prefixed(buf: &mut Vec<u8>, bytes: &[u8]);
        put_varint(buf: &mut Vec<u8>, value: u64);
        varint_len(value: u64) -> usize;
    }

    constants! {
        MAX_VARINT_BYTES: usize;
    }

    fields! {
        DecodeError { offset: u64, what: &'static str }
    }
}

mod error {
    use lsm_store::error::{Error, Result};
}

mod events {
    use lsm_store::events::{Event, EventSink, Listener, StallCause};

    use lsm_store::{PartitionId, Replaced};
    use std::{path::PathBuf, sync::Arc, time::Duration};

    calls! {
        EventSink::new(listener: Arc<dyn Listener>) -> EventSink;
        [This: Listener] Listener::on_event(it: &This, event: &Event);
    }

    open_enums! {
        Event { Flushed { position: u64, entries: u64, tables: usize, bytes: u64, took: Option<Duration> },
            Compacted { partition: PartitionId, from: usize, to: usize, tables_in: usize, bytes_in: u64, tables_out: usize,
            bytes_out: u64, took: Option<Duration> }, JobFailed { job: &'static str, error: String },
            DelaysBegan { cause: StallCause }, DelaysEnded { delays: u64, waited: Duration }, Stalled { cause: StallCause,
            waited: Option<Duration> }, Damaged { file: PathBuf, offset: u64, detail: String }, Poisoned { reason: String },
            SpaceLow { free: u64, needed: u64 }, SpaceBack { free: u64 }, LogRolled { segment: u64 },
            ManifestRolled { file: u64 }, RangeReplaced { partition: PartitionId, replaced: Replaced,
            took: Option<Duration> }, CheckpointMade { dir: PathBuf, position: u64, tables: usize, bytes: u64,
            took: Option<Duration> }, Adopted { position: u64, tables: usize } }
        StallCause { Memtables, Level0, Debt, Space }
    }
}

mod journal {
    use lsm_store::journal::{
        Journal, JournalMetrics, JournalOptions, JournalReader, PendingSync, Record, RecordAddress,
        Recovery, Remains, Stretch, TMP_DIR, TornTail,
    };

    use bytes::Bytes;
    use lsm_store::vfs::Vfs;
    use std::{path::Path, sync::Arc};

    calls! {
        Journal::close(it: Journal) -> lsm_store::Result<()>;
        Journal::close_spent(it: Journal, sequence: u64, head: &mut dyn FnMut(&mut Vec<u8>)) -> lsm_store::Result<()>;
        Journal::open(vfs: Arc<dyn Vfs>, dir: &Path, options: JournalOptions) -> lsm_store::Result<(Journal, Recovery)>;
        Journal::append(it: &mut Journal, kind: u8, sequence: u64, parts: &[&[u8]], head: &mut dyn FnMut(&mut Vec<u8>))
            -> lsm_store::Result<RecordAddress>;
        Journal::reserve(it: &mut Journal, bytes: u64, sequence: u64, head: &mut dyn FnMut(&mut Vec<u8>))
            -> lsm_store::Result<()>;
        Journal::end_segment(it: &mut Journal);
        Journal::is_poisoned(it: &Journal) -> bool;
        Journal::sync(it: &mut Journal) -> lsm_store::Result<()>;
        Journal::sync_if_room(it: &mut Journal) -> lsm_store::Result<()>;
        Journal::start_sync(it: &mut Journal) -> lsm_store::Result<Option<PendingSync>>;
        Journal::write_out(it: &mut Journal) -> lsm_store::Result<()>;
        Journal::note_durable(it: &mut Journal) -> lsm_store::Result<()>;
        Journal::reader(it: &Journal) -> JournalReader;
        Journal::newest_segment(it: &Journal) -> u64;
        Journal::oldest_segment(it: &Journal) -> u64;
        Journal::bytes(it: &Journal) -> u64;
        Journal::metrics(it: &Journal) -> JournalMetrics;
        Journal::remove_segments_below(it: &mut Journal, segment: u64) -> lsm_store::Result<u64>;
        JournalOptions::new(store_id: u128, epoch_seed: u64) -> JournalOptions;
        JournalReader::read(it: &JournalReader, address: RecordAddress) -> lsm_store::Result<Record>;
        PendingSync::run(it: &PendingSync) -> lsm_store::Result<()>;
        Recovery::torn_tail(it: &Recovery) -> Option<TornTail>;
        Recovery::segments(it: &Recovery) -> u64;
        Recovery::copied_records(it: &Recovery) -> u64;
        Remains::find(vfs: &dyn Vfs, dir: &Path, store_id: u128) -> Remains;
        Remains::last_sequence(it: &Remains) -> Option<u64>;
        Remains::stretches(it: &Remains) -> impl Iterator<Item = Stretch>;
    }

    constants! {
        TMP_DIR: &str;
    }

    fields! {
        JournalMetrics { bytes: u64, segments: u64, segments_late: u64, reserved_late: u64 }
        JournalOptions { store_id: u128, segment_bytes: u64, preallocate: bool, max_record_bytes: u32, epoch_seed: u64,
            helper: bool, oldest_needed: u64 }
        Record { kind: u8, sequence: u64, payload: Bytes }
        RecordAddress { segment: u64, offset: u64 }
        TornTail { segment: u64, offset: u64, bytes: u64 }
    }
}

mod lsmctl {
    use lsm_store::lsmctl::main;

    use std::process::ExitCode;

    calls! {
        main() -> ExitCode;
    }
}

mod perf {
    use lsm_store::perf::{OpCounters, measure};

    calls! {
        [T] measure(calls: impl FnOnce() -> T) -> (T, OpCounters);
    }

    fields! {
        OpCounters { memtables: u64, tables: u64, filters: u64, filters_excluded: u64, cache_hits: u64, blocks_read: u64,
            bytes_read: u64, seeks: u64, versions_skipped: u64, deletes_skipped: u64, read_nanos: u64, sync_nanos: u64,
            wait_nanos: u64 }
    }
}

mod rng {
    use lsm_store::rng::SplitMix64;

    calls! {
        SplitMix64::new(seed: u64) -> SplitMix64;
        SplitMix64::next_u64(it: &mut SplitMix64) -> u64;
        SplitMix64::below(it: &mut SplitMix64, limit: u64) -> u64;
        SplitMix64::chance(it: &mut SplitMix64, numerator: u64, denominator: u64) -> bool;
    }
}

mod vfs {
    use lsm_store::vfs::{
        Advice, CrashPolicy, DataLoss, Fault, FaultKind, FaultWhen, MemVfs, NameLoss, OpSet,
        RealVfs, Vfs, VfsFile, VfsLock, create_dir_durable,
    };

    use std::{path::Path, path::PathBuf, sync::Arc};

    calls! {
        Fault::at_call(call: u64, kind: FaultKind) -> Fault;
        MemVfs::new(seed: u64) -> MemVfs;
        MemVfs::fork(it: &MemVfs) -> MemVfs;
        MemVfs::record(it: &MemVfs);
        MemVfs::take_recorded(it: &MemVfs) -> Vec<MemVfs>;
        MemVfs::crash(it: &MemVfs, policy: CrashPolicy, seed: u64);
        MemVfs::kill(it: &MemVfs);
        MemVfs::calls(it: &MemVfs) -> u64;
        MemVfs::announced_reads(it: &MemVfs) -> u64;
        MemVfs::mutating_calls(it: &MemVfs) -> u64;
        MemVfs::crash_at(it: &MemVfs, number: u64);
        MemVfs::has_stopped(it: &MemVfs) -> bool;
        MemVfs::add_fault(it: &MemVfs, fault: Fault);
        MemVfs::clear_faults(it: &MemVfs);
        MemVfs::faults_fired(it: &MemVfs) -> u64;
        MemVfs::set_capacity(it: &MemVfs, bytes: Option<u64>);
        MemVfs::used(it: &MemVfs) -> u64;
        MemVfs::files(it: &MemVfs) -> Vec<PathBuf>;
        MemVfs::content(it: &MemVfs, path: &Path) -> std::io::Result<Vec<u8>>;
        MemVfs::replace(it: &MemVfs, path: &Path, content: &[u8]) -> std::io::Result<()>;
        MemVfs::flip(it: &MemVfs, path: &Path, offset: u64, mask: u8) -> std::io::Result<()>;
        MemVfs::is_durable(it: &MemVfs, path: &Path) -> std::io::Result<bool>;
        OpSet::and(it: OpSet, other: OpSet) -> OpSet;
        RealVfs::new() -> RealVfs;
        [This: Vfs] Vfs::open_read(it: &This, path: &Path) -> std::io::Result<Arc<dyn VfsFile>>;
        [This: Vfs] Vfs::open_rw(it: &This, path: &Path) -> std::io::Result<Arc<dyn VfsFile>>;
        [This: Vfs] Vfs::create_new(it: &This, path: &Path) -> std::io::Result<Arc<dyn VfsFile>>;
        [This: Vfs] Vfs::rename(it: &This, from: &Path, to: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::link(it: &This, from: &Path, to: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::unlink(it: &This, path: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::create_dir_all(it: &This, path: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::remove_dir(it: &This, path: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::list(it: &This, dir: &Path) -> std::io::Result<Vec<PathBuf>>;
        [This: Vfs] Vfs::exists(it: &This, path: &Path) -> std::io::Result<bool>;
        [This: Vfs] Vfs::sync_dir(it: &This, dir: &Path) -> std::io::Result<()>;
        [This: Vfs] Vfs::lock(it: &This, path: &Path, content: &[u8]) -> std::io::Result<Box<dyn VfsLock>>;
        [This: Vfs] Vfs::free_space(it: &This, path: &Path) -> std::io::Result<u64>;
        [This: VfsFile] VfsFile::read_exact_at(it: &This, buf: &mut [u8], offset: u64) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::write_all_at(it: &This, buf: &[u8], offset: u64) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::sync_data(it: &This) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::sync_all(it: &This) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::len(it: &This) -> std::io::Result<u64>;
        [This: VfsFile] VfsFile::is_empty(it: &This) -> std::io::Result<bool>;
        [This: VfsFile] VfsFile::set_len(it: &This, len: u64) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::allocate(it: &This, len: u64) -> std::io::Result<()>;
        [This: VfsFile] VfsFile::advise(it: &This, offset: u64, len: u64, advice: Advice);
        [This: VfsFile] VfsFile::hint_write_back(it: &This, offset: u64, len: u64);
        create_dir_durable(vfs: &dyn Vfs, path: &Path) -> std::io::Result<()>;
    }

    constants! {
        CrashPolicy::LOSE_UNSYNCED: CrashPolicy;
        CrashPolicy::KEEP_ALL: CrashPolicy;
        CrashPolicy::ALL: [CrashPolicy; 8];
        OpSet::ALL: OpSet;
        OpSet::READS: OpSet;
        OpSet::OPENS: OpSet;
        OpSet::WRITES: OpSet;
        OpSet::TAKING_ROOM: OpSet;
        OpSet::LINKS: OpSet;
        OpSet::SYNCS: OpSet;
        OpSet::DIR_SYNCS: OpSet;
        OpSet::NAMES: OpSet;
    }

    fields! {
        CrashPolicy { data: DataLoss, names: NameLoss }
        Fault { ops: OpSet, when: FaultWhen, kind: FaultKind, path_contains: String }
    }

    open_enums! {
        Advice { Sequential, Random, WillNeed, DontNeed }
        DataLoss { LoseAll, KeepAll, Sectors, Prefix, Zeroed, Garbage }
        FaultKind { Io, NoSpace, CrossesDevices }
        FaultWhen { Call(a: u64), From(a: u64), Chance(a: u32), Always }
        NameLoss { LoseAll, KeepAll, Random }
    }
}

mod journal_record {
    use lsm_store::journal::record::{
        ALIGNMENT_BYTES, HEADER_BYTES, MAX_PAYLOAD_BYTES, Meta, Place, RecordHeader, encode,
        record_bytes,
    };

    calls! {
        RecordHeader::record_bytes(it: &RecordHeader) -> u64;
        RecordHeader::body_bytes(it: &RecordHeader) -> usize;
        RecordHeader::parse(bytes: &[u8; 32], place: Place) -> Result<RecordHeader, &'static str>;
        RecordHeader::matches(it: &RecordHeader, bytes: &[u8; 32], body: &[u8], place: Place) -> bool;
        encode(buf: &mut Vec<u8>, place: Place, meta: Meta, parts: &[&[u8]]) -> u64;
        record_bytes(payload_bytes: u64) -> u64;
    }

    constants! {
        ALIGNMENT_BYTES: u64;
        HEADER_BYTES: usize;
        MAX_PAYLOAD_BYTES: u32;
    }

    fields! {
        Meta { kind: u8, sequence: u64, durable_to: u64 }
        Place { epoch: u64, offset: u64 }
        RecordHeader { payload_bytes: u32, kind: u8, sequence: u64, durable_to: u64, checksum: u64 }
    }
}

mod journal_segment {
    use lsm_store::journal::segment::{
        COPY_BYTES, FORMAT_VERSION, MAGIC, SEGMENT_HEADER_BYTES, Seal, SegmentHeader, file_name,
    };

    use std::path::Path;

    calls! {
        SegmentHeader::encode(it: &SegmentHeader) -> Vec<u8>;
        SegmentHeader::decode(file: &Path, bytes: &[u8], store_id: u128, number: u64) -> lsm_store::Result<SegmentHeader>;
        file_name(number: u64) -> String;
    }

    constants! {
        COPY_BYTES: usize;
        FORMAT_VERSION: u32;
        MAGIC: [u8; 8];
        SEGMENT_HEADER_BYTES: u64;
    }

    fields! {
        Seal { segment: u64, end: u64, last_checksum: u64 }
        SegmentHeader { store_id: u128, number: u64, epoch: u64, predecessor: Seal, first_sequence: u64, published_end: u64,
            published_len: u64, copies: bool, prepared: bool }
    }
}

mod journal_record_kind {
    use lsm_store::journal::record::kind::{
        APPLICATION, BATCH, HEAD, INVALID, JOINT, SEAL, SYNC_NOTE, is_own,
    };

    calls! {
        is_own(kind: u8) -> bool;
    }

    constants! {
        APPLICATION: u8;
        BATCH: u8;
        HEAD: u8;
        INVALID: u8;
        JOINT: u8;
        SEAL: u8;
        SYNC_NOTE: u8;
    }
}
