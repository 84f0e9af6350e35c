//! `Store::reclaim` frees the space of discarded history wherever it is, and changes no read.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use lsm_store::checksum::hash_pair;
use lsm_store::vfs::MemVfs;
use lsm_store::{
    Compression, Error, Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position,
    SequenceNumber, Store,
};

const DATA: PartitionId = PartitionId(0);
const TABLE: u64 = 32 << 10;

fn options() -> Options {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    Options {
        table_bytes: TABLE,
        compression: Compression::None,
        space_reserve_bytes: Some(4 * TABLE),
        ..Options::new(5, partitions)
    }
}

fn open(vfs: &MemVfs, options: Options, executor: Executor) -> Store {
    Store::open(Arc::new(vfs.clone()), Path::new("/db"), options, executor).unwrap()
}

/// Puts or deletes a key at the next sequence number, which it returns.
fn write(store: &Store, key: u64, value: Option<&[u8]>) -> u64 {
    let (index, key) = (store.visible_position().index + 1, &key.to_be_bytes());
    let mut run = store.begin_promised_run(Position { index, ..Position::default() }).unwrap();
    let op = value.map_or(Op::Delete { key }, |value| Op::Put { key, value });
    run.apply(DATA, SequenceNumber(index), &[op]).unwrap();
    run.publish().unwrap();
    index
}

fn fill(store: &Store, keys: Range<u64>, bytes: usize) {
    for key in keys {
        write(store, key, Some(&vec![7; bytes]));
    }
    store.flush().unwrap();
}

fn discard_history(store: &Store) {
    store.set_floor(DATA, store.last_sequence(DATA)).unwrap();
    store.flush().unwrap();
}

fn used(vfs: &MemVfs) -> u64 {
    vfs.files().iter().map(|file| vfs.content(file).unwrap().len() as u64).sum()
}

#[test]
fn frees_overwritten_level_0_values() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, options(), Executor::Inline);
    fill(&store, 0..4, 5_000);
    let (live, view) = (store.size().total(), store.view());
    (0..5).for_each(|_| fill(&store, 0..4, 5_000));
    discard_history(&store);
    store.reclaim(25, || false).unwrap();
    assert!(store.size().total() > 5 * live, "the view pins all later versions");
    drop(view);
    store.reclaim(25, || true).unwrap();
    assert!(store.size().total() > 5 * live, "cancelled");
    store.reclaim(25, || false).unwrap();
    assert!(used(&vfs) < 2 * live, "{} bytes on disk for {live}", used(&vfs));
}

#[test]
fn rewrites_only_tables_with_garbage() {
    let store = open(&MemVfs::new(1), options(), Executor::Inline);
    fill(&store, 0..2_000, 200);
    fill(&store, 1_000..1_001, 50_000);
    store.compact_all().unwrap();
    for key in (0..2_000).step_by(50) {
        write(&store, key, Some(b"new"));
    }
    discard_history(&store);
    let (size, written) = (store.size().total(), store.metrics().compaction_bytes_written);
    store.reclaim(25, || false).unwrap();
    assert!(store.size().total() < size - 49_000, "{:?} of {size}", store.size());
    let written = store.metrics().compaction_bytes_written - written;
    assert!(written < 2 * TABLE, "{written} of {size} bytes were rewritten");
}

#[test]
fn needs_space_for_only_one_table() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, options(), Executor::Inline);
    fill(&store, 0..600, 1_000);
    for key in (0..600).step_by(2) {
        write(&store, key, None);
    }
    store.flush().unwrap();
    let before = used(&vfs);
    vfs.set_capacity(Some(before + TABLE / 8));
    discard_history(&store);
    let refused = store.reclaim(25, || false);
    assert_matches!(refused, Err(Error::NoSpace { .. }));
    vfs.set_capacity(Some(before + TABLE));
    store.reclaim(25, || false).unwrap();
    assert!(used(&vfs) < before * 6 / 10, "{} of {before} bytes", used(&vfs));
}

#[test]
fn preserves_reads_at_or_above_the_floor() {
    const KEYS: u64 = 60;
    for seed in 0..8_u64 {
        let executor = if seed.is_multiple_of(2) { Executor::Inline } else { Executor::Threads };
        let small = || Options {
            memtable_bytes: 6_000,
            block_bytes: 256,
            table_bytes: 1_024,
            base_level_bytes: 2_048,
            level_ratio: 2,
            l0_trigger: 6,
            ..options()
        };
        let vfs = MemVfs::new(seed);
        let store = open(&vfs, small(), executor);
        // Whether each version of each key is a value.
        let mut model = BTreeMap::new();
        let check = |store: &Store, model: &BTreeMap<(u64, u64), bool>| {
            for at in [store.floor(DATA), store.last_sequence(DATA)] {
                let view = store.view_at(DATA, at).unwrap();
                for key in 0..KEYS {
                    let newest = model.range((key, 0)..=(key, at.0)).next_back();
                    let expected =
                        newest.filter(|(_, is_value)| **is_value).map(|(version, _)| version.1);
                    let found = view.get(DATA, &key.to_be_bytes()).unwrap();
                    assert_eq!(
                        found.map(|it| it.sequence.0),
                        expected,
                        "seed {seed}, key {key} at {at:?}"
                    );
                }
            }
        };
        for round in 0..25_u64 {
            std::thread::scope(|scope| {
                if executor == Executor::Threads {
                    scope.spawn(|| store.reclaim(5, || false).unwrap());
                }
                for step in round * 40..(round + 1) * 40 {
                    let random = hash_pair(&seed.to_le_bytes(), &step.to_le_bytes());
                    let (key, is_value) = (random % KEYS, !(random >> 32).is_multiple_of(3));
                    let sequence = write(&store, key, is_value.then_some(&[7; 100]));
                    model.insert((key, sequence), is_value);
                }
            });
            store.set_floor(DATA, SequenceNumber(store.last_sequence(DATA).0 - round)).unwrap();
            if executor == Executor::Inline {
                store.reclaim([5, 30, 60][model.len() % 3], || false).unwrap();
            }
            check(&store, &model);
        }
        store.flush().unwrap();
        store.close().unwrap();
        let store = open(&vfs, small(), executor);
        store.verify().unwrap();
        check(&store, &model);
    }
}

#[test]
fn keeps_tombstones_that_hide_older_values() {
    let store = open(&MemVfs::new(1), options(), Executor::Inline);
    fill(&store, 100..200, 200);
    // A run of two tables. The second has the tombstone, and garbage that makes it worth a rewrite.
    write(&store, 0, Some(&[7; 40_000]));
    write(&store, 150, None);
    write(&store, 300, Some(&[7; 10_000]));
    fill(&store, 300..310, 100);
    discard_history(&store);
    let before = store.size().total();
    store.reclaim(25, || false).unwrap();
    assert!(store.size().total() < before - 9_000, "{:?} of {before}", store.size());
    assert!(store.get(DATA, &150_u64.to_be_bytes()).unwrap().is_none(), "the key came back");
}

#[test]
fn frees_the_value_of_a_kept_delete() {
    let store = open(&MemVfs::new(1), options(), Executor::Inline);
    fill(&store, 0..1, 20_000);
    let deleted = write(&store, 0, None);
    store.set_floor_keeping_deletes(DATA, SequenceNumber(deleted)).unwrap();
    store.flush().unwrap();
    store.reclaim(1, || false).unwrap();
    assert!((1..1_000).contains(&store.size().tables), "only the tombstone: {:?}", store.size());
    assert_eq!(store.kept_deletes_bytes(DATA).unwrap(), store.size().tables);
    fill(&store, 1..2, 20_000);
    assert!(store.kept_deletes_bytes(DATA).unwrap() < 1_000, "values do not count");
    discard_history(&store);
    assert_eq!(store.kept_deletes_bytes(DATA).unwrap(), 0);
}
