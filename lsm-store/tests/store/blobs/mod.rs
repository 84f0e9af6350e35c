//! Value separation: lazy reads, conversion, and copies of a store with blob files.
//!
//! The crash, fault, corruption, fuzz and metamorphic tests also run with blob files.

mod collection;
mod conversion;
mod garbage;
mod key_blocks;
mod page_cache;
mod repair;

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::formats::Formats;
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::{CrashPolicy, MemVfs};
use lsm_store::{
    Checkpoint, Error, Executor, FillCache, Keep, LEVELS, Mode, Op, Options, PartitionId,
    PartitionOptions, Position, Result, Separation, SequenceNumber, StagedSnapshot, Store, perf,
};

use crate::commit::commit;
use crate::stamp::version;
use crate::survive::no_orphans;

const DATA: PartitionId = PartitionId(0);
const SEPARATION: Separation = Separation::new(200, 8);
const KEYS: u64 = 40;
const VALUE_BYTES: usize = 1000;

fn options() -> Options {
    Options {
        memtable_bytes: 16 << 10,
        block_bytes: 256,
        table_bytes: 8 << 10,
        cache_bytes: 0,
        space_reserve_bytes: Some(0),
        ..Options::new(5, vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }])
    }
}

fn open_at(vfs: &MemVfs, dir: &str, options: Options) -> Store {
    Store::open(Arc::new(vfs.clone()), Path::new(dir), options, Executor::Inline).expect("opens")
}

fn open(vfs: &MemVfs) -> Store {
    open_at(vfs, "/db", options())
}

fn separated(vfs: &MemVfs) -> Store {
    let store = open(vfs);
    store.separate_values(SEPARATION).expect("separates");
    store
}

fn key(n: u64) -> Vec<u8> {
    format!("key-{n:03}").into_bytes()
}

/// Returns the incompressible value of write number `sequence`.
fn value(sequence: u64) -> Vec<u8> {
    let mut rng = SplitMix64::new(sequence);
    std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten().take(VALUE_BYTES).collect()
}

/// Writes a new value for each of these keys, and flushes.
fn write(store: &Store, keys: impl IntoIterator<Item = u64>) {
    for n in keys {
        let index = store.visible_position().index + 1;
        let put = Op::Put { key: &key(n), value: &value(index) };
        commit(store, Mode::External, Position { index, ..Position::default() }, &[(DATA, put)]);
    }
    store.flush().expect("flushes");
}

/// Writes all keys, then overwrites two of every three.
fn churn(store: &Store) {
    write(store, 0..KEYS);
    write(store, (0..KEYS).filter(|n| n % 3 != 0));
}

fn discard_history(store: &Store) {
    store.set_floor(DATA, store.last_sequence(DATA)).expect("raises");
}

/// Returns the sequence number of each key, having checked its value.
fn content(store: &Store) -> Result<BTreeMap<Vec<u8>, u64>> {
    let mut iter = store.view().iter(DATA, Unbounded, Unbounded)?;
    let mut rows = BTreeMap::new();
    while iter.next()? {
        assert_eq!(iter.value(), value(iter.sequence().0), "{:?}", iter.key());
        rows.insert(iter.key().to_vec(), iter.sequence().0);
    }
    Ok(rows)
}

/// Returns the files of the store in `/db` that hold this value, each with the value's offset.
fn files_with(vfs: &MemVfs, value: &[u8]) -> Vec<(PathBuf, u64)> {
    let files = vfs.files().into_iter().filter(|path| path.starts_with("/db/sst"));
    let locate = |path: PathBuf| {
        let bytes = vfs.content(&path).expect("listed");
        Some((path, bytes.windows(value.len()).position(|it| it == value)? as u64))
    };
    files.filter_map(locate).collect()
}

/// Sends a copy, and returns it with the number of bytes sent.
fn send(copy: &Checkpoint, to: &Store) -> (StagedSnapshot, u64) {
    let mut incoming = to.receive(copy.description()).expect("begins");
    let wanted = incoming.wanted();
    for wanted in &wanted {
        let mut bytes = vec![0; usize::try_from(wanted.len).expect("small")];
        copy.read(wanted.uid, 0, &mut bytes).expect("reads");
        incoming.write(wanted.uid, 0, &bytes).expect("takes");
    }
    (incoming.finish().expect("complete"), wanted.iter().map(|wanted| wanted.len).sum())
}

/// Crashes `work` before each of its mutating calls. The store must keep its content, and `work` must then succeed.
fn crash_at_every_call(vfs: &MemVfs, work: impl Fn(&Store)) -> usize {
    let store = open(vfs);
    let expected = content(&store).expect("reads");
    vfs.record();
    work(&store);
    let worlds = vfs.take_recorded();
    for (call, world) in worlds.iter().enumerate() {
        let context = format!("call {call}");
        world.crash(CrashPolicy::ALL[call % CrashPolicy::ALL.len()], call as u64);
        let store = open(world);
        assert_eq!(content(&store).expect("reads"), expected, "{context}");
        no_orphans(world, &store, &context);
        work(&store);
        assert_eq!(content(&store).expect("reads"), expected, "{context}, resumed");
        store.verify().expect("verifies");
    }
    worlds.len()
}

#[test]
fn lazy_reads_touch_no_blob_file() {
    let vfs = MemVfs::new(1);
    let store = separated(&vfs);
    churn(&store);
    let expected = content(&store).expect("reads");
    for sequence in 1..=store.last_sequence(DATA).0 {
        let [(file, at)] = &files_with(&vfs, &value(sequence))[..] else {
            unreachable!("value {sequence} is stored once")
        };
        vfs.flip(file, at + 500, 1).expect("there");
    }
    let view = store.view();
    for backward in [false, true] {
        let mut iter = view.iter(DATA, Unbounded, Unbounded).expect("opens").lazy();
        let mut found = BTreeMap::new();
        while if backward { iter.prev() } else { iter.next() }.expect("moves") {
            let sequence = iter.sequence().0;
            assert_eq!(iter.head().expect("head"), (&value(sequence)[..8], VALUE_BYTES));
            assert_matches!(iter.load(), Err(Error::Corruption { .. }), "on request");
            found.insert(iter.key().to_vec(), sequence);
        }
        assert_eq!(found, expected, "backward: {backward}");
    }
    let lazy = view.get_lazy(DATA, &key(0)).expect("reads").expect("there");
    assert_eq!((lazy.head(), lazy.value_len()), (&value(1)[..8], VALUE_BYTES));
    assert_matches!(lazy.load(FillCache::Never), Err(Error::Corruption { .. }), "on request");

    // An eager read fails instead of returning a head or ending early.
    assert_matches!(view.get(DATA, &key(0)), Err(Error::Corruption { .. }), "lookup");
    let mut iter = view.iter(DATA, Unbounded, Unbounded).expect("opens");
    assert!(iter.next().is_err() && !iter.valid() && iter.value().is_empty(), "iterator");
    let mut versions = view.versions(DATA, Unbounded, Unbounded).expect("opens");
    assert!(versions.next().is_err() && versions.value().is_none(), "history");
}

#[test]
fn in_memory_lookup_needs_a_cached_value() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", Options { cache_bytes: 8 << 20, ..options() });
    store.separate_values(SEPARATION).expect("separates");
    write(&store, 0..3);
    let view = store.view();
    for _ in 0..2 {
        let lazy = view.get_lazy(DATA, &key(1)).expect("reads").expect("there");
        assert_eq!(lazy.load(FillCache::Never).expect("reads"), value(2));
    }
    assert!(view.get_in_memory(DATA, &key(1)).is_none(), "only the reference is cached");
    let found = view.get(DATA, &key(1)).expect("reads");
    let (again, cost) = perf::measure(|| view.get_in_memory(DATA, &key(1)));
    assert_eq!((again.expect("cached").expect("reads"), cost.bytes_read), (found, 0));
}

#[test]
fn only_large_values_are_separated_and_compactions_leave_them_alone() {
    let vfs = MemVfs::new(1);
    let store = separated(&vfs);
    for (index, len) in (1..).zip([SEPARATION.min_value_bytes - 1, SEPARATION.min_value_bytes]) {
        let put = Op::Put { key: b"edge", value: &vec![7; len] };
        commit(&store, Mode::External, Position { index, ..Position::default() }, &[(DATA, put)]);
        store.flush().expect("flushes");
        assert_eq!(store.metrics().blobs.files as u64, index - 1, "{len} bytes");
    }
    assert!(store.metrics().blobs.bytes < 600, "compressed by the flush");
    (0..5).for_each(|_| write(&store, 0..KEYS));
    let written = store.metrics().blobs.bytes_written;
    store.compact_all().expect("compacts");
    let metrics = store.metrics();
    assert!(metrics.compactions > 3, "{metrics}");
    assert_eq!((metrics.blobs.bytes_written, metrics.blobs.bytes), (written, written));
    assert!(metrics.compaction_bytes_written * 5 < metrics.user_bytes, "{metrics}");
    let tables = vfs.files().into_iter().filter(|path| path.starts_with("/db/sst"));
    let on_disk: usize = tables.map(|path| vfs.content(&path).expect("listed").len()).sum();
    assert_eq!(store.size().tables, on_disk as u64, "the size includes blob files");
}

#[test]
fn separation_is_validated_and_durable() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs);
    let is_refused = |min, head| {
        matches!(store.separate_values(Separation::new(min, head)), Err(Error::InvalidArgument(_)))
    };
    assert!(is_refused(0, 0) && is_refused(8, 8) && is_refused(1000, 256), "impossible lengths");
    assert_eq!((store.formats(), store.separation()), (Formats::OLDEST, None), "unchanged");
    store.separate_values(Separation::new(5000, 8)).expect("separates");
    assert!(is_refused(5000, 9), "existing references would lack a byte");
    store.separate_values(SEPARATION).expect("the threshold may change");
    drop(store);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let store = open(&vfs);
    assert_eq!((store.formats(), store.separation()), (Formats::BLOBS, Some(SEPARATION)));
}

fn convert(store: &Store) {
    store.separate_values(SEPARATION).expect("separates");
    store.flush().expect("runs the background work");
    let blobs = store.metrics().blobs;
    assert!(blobs.tables_to_convert == 0 && blobs.files > 0, "{blobs:?}");
}

#[test]
fn conversion_survives_a_crash_at_every_call() {
    let vfs = MemVfs::new(1);
    churn(&open(&vfs));
    assert!(crash_at_every_call(&vfs, convert) > 50, "several tables");
    for path in vfs.files().iter().filter(|path| path.starts_with("/db/sst")) {
        assert_eq!(version(&vfs.content(path).expect("listed")), Some(2), "{}", path.display());
    }
    let history = open(&vfs).view_at(DATA, SequenceNumber(KEYS)).expect("kept");
    assert_eq!(history.get(DATA, &key(1)).expect("reads").expect("there").value, value(2));
}

#[test]
fn conversion_resumes_after_a_full_disk() {
    let good = MemVfs::new(1);
    churn(&open(&good));
    let expected = content(&open(&good)).expect("reads");
    let mut unfinished = 0;
    for room in (0..20_000).step_by(499) {
        let vfs = good.fork();
        let store = open(&vfs);
        vfs.set_capacity(Some(vfs.used() + room));
        match store.separate_values(SEPARATION) {
            Ok(()) | Err(Error::NoSpace { .. }) => {}
            Err(error) => unreachable!("{room} bytes free: {error}"),
        }
        store.flush().expect("nothing to flush");
        assert_eq!(content(&store).expect("reads"), expected, "{room} bytes free");
        no_orphans(&vfs, &store, "a failed conversion leaves nothing behind");
        unfinished += usize::from(store.metrics().blobs.tables_to_convert > 0);
        vfs.set_capacity(None);
        convert(&store);
        assert_eq!(content(&store).expect("reads"), expected, "{room} bytes free, resumed");
    }
    assert!(unfinished > 10, "{unfinished} conversions ran out of space");
}

#[test]
fn adopted_copy_brings_its_blob_files_once() {
    let (vfs, other) = (MemVfs::new(1), MemVfs::new(2));
    let sender = separated(&vfs);
    churn(&sender);
    let receiver = open_at(&other, "/db", Options { store_id: 6, ..options() });
    write(&receiver, [99]);
    let copy = sender.checkpoint(Path::new("/copy")).expect("copies");
    let listed = copy.tables().iter().filter(|table| table.level == LEVELS).count();
    assert_eq!(listed, sender.metrics().blobs.files, "blob files are tables of the copy");
    let (staged, first) = send(&copy, &receiver);
    let receiver = receiver.adopt(staged).expect("adopts");
    assert_eq!(receiver.separation(), Some(SEPARATION), "inherited");

    // The tables are rewritten, but still refer to the files that the receiver has under other numbers.
    write(&sender, [1]);
    sender.compact_all().expect("compacts");
    let copy = sender.checkpoint(Path::new("/later")).expect("copies");
    let (staged, second) = send(&copy, &receiver);
    assert!(second * 10 < first, "{second} bytes after {first}");
    let receiver = receiver.adopt(staged).expect("adopts");
    assert_eq!(content(&receiver).expect("reads"), content(&sender).expect("reads"));
    receiver.verify().expect("verifies");
    no_orphans(&other, &receiver, "adopted");
}

#[test]
fn compression_resumes_after_incompressible_values() {
    let store = open_at(
        &MemVfs::new(1),
        "/db",
        Options { memtable_bytes: 1 << 20, compression: lsm_store::Compression::Lz4, ..options() },
    );
    store.separate_values(SEPARATION).expect("separates");
    for index in 1..=200 {
        let value = match index {
            12 => vec![7; 100 * VALUE_BYTES],
            ..=20 => value(index),
            _ => vec![7; VALUE_BYTES],
        };
        let put = Op::Put { key: &key(index), value: &value };
        commit(&store, Mode::External, Position { index, ..Position::default() }, &[(DATA, put)]);
    }
    store.flush().expect("flushes");
    let bytes = store.metrics().blobs.bytes;
    assert!((20_000..50_000).contains(&bytes), "{bytes} bytes");
}
