//! Discarded large values are found and freed wherever their keys lie, and a quiet store keeps few files.

use std::assert_matches;

use lsm_store::rng::SplitMix64;
use lsm_store::vfs::MemVfs;
use lsm_store::{Error, Mode, Op, Options, Position, Store};

use super::{DATA, SEPARATION, discard_history, files_with, open_at, options, value};
use crate::commit::commit;

const SMALL_KEYS: u64 = 20_000;

fn roomy(vfs: &MemVfs) -> Store {
    let options = Options {
        memtable_bytes: 64 << 20,
        table_bytes: 8 << 20,
        cache_bytes: 8 << 20,
        ..options()
    };
    let store = open_at(vfs, "/db", options);
    store.separate_values(SEPARATION).expect("separates");
    store
}

fn apply(store: &Store, op: Op<'_>) -> u64 {
    let index = store.visible_position().index + 1;
    commit(store, Mode::External, Position { index, ..Position::default() }, &[(DATA, op)]);
    index
}

/// Writes an incompressible value.
fn put(store: &Store, key: u64, bytes: usize) {
    let mut rng = SplitMix64::new(store.visible_position().index);
    let value: Vec<u8> =
        std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten().take(bytes).collect();
    apply(store, Op::Put { key: &key.to_be_bytes(), value: &value });
}

fn delete(store: &Store, key: u64) {
    apply(store, Op::Delete { key: &key.to_be_bytes() });
}

/// Discards the history, and reclaims its space.
fn reclaim(store: &Store, percent: u8) {
    store.flush().expect("flushes");
    discard_history(store);
    store.reclaim(percent, || false).expect("reclaims");
}

#[test]
#[ignore = "slow"]
fn few_references_among_many_keys_are_found() {
    type Discard = fn(&Store, u64);
    let layouts: [(&str, Discard); 3] = [
        ("in one table", |_, _| {}),
        ("overwritten from above", |store, key| put(store, key, 1)),
        ("deleted from above", delete),
    ];
    // The other values are in the table, or are references themselves.
    for (other_bytes, large_bytes) in [(40, 100_000), (200, 400_000)] {
        for (layout, discard) in layouts {
            let store = roomy(&MemVfs::new(1));
            (0..SMALL_KEYS).for_each(|key| put(&store, key, other_bytes));
            store.compact_all().expect("compacts");
            let live = store.size().total() + large_bytes as u64;
            (0..30).for_each(|_| put(&store, 7_777, large_bytes));
            store.compact_all().expect("compacts");
            discard(&store, 7_777);
            reclaim(&store, 33);
            let size = store.size().total();
            assert!(size < live * 11 / 10, "{layout}, {other_bytes}: {size} bytes for {live}");
        }
    }
}

#[test]
fn garbage_below_the_threshold_is_reported_and_freed_by_an_exact_pass() {
    let store = roomy(&MemVfs::new(1));
    (0..SMALL_KEYS).for_each(|key| put(&store, key, 40));
    put(&store, 7_777, 5_000);
    store.compact_all().expect("compacts");
    delete(&store, 7_777);
    reclaim(&store, 33);
    let blobs = store.metrics().blobs;
    assert!((5_000..=blobs.bytes).contains(&blobs.garbage_bytes), "{blobs:?}");
    reclaim(&store, 0);
    let blobs = store.metrics().blobs;
    assert_eq!((blobs.bytes, blobs.garbage_bytes), (0, 0));

    let dropped = store.metrics().shadowed_dropped;
    put(&store, 12_345, 40);
    reclaim(&store, 0);
    assert_eq!(store.metrics().shadowed_dropped, dropped + 1, "a single small version");
    let written = store.metrics().compaction_bytes_written;
    reclaim(&store, 0);
    assert_eq!(store.metrics().compaction_bytes_written, written, "nothing is left");
}

#[test]
fn values_that_are_being_relocated_are_reported() {
    let store = open_at(&MemVfs::new(1), "/db", Options { table_bytes: 4 << 10, ..options() });
    store.separate_values(SEPARATION).expect("separates");
    // Every blob file holds keys from all over the key space, so that many tables refer to it.
    (0..1_000).for_each(|n| put(&store, n * 387 % 1_000, 400));
    store.compact_all().expect("compacts");
    (0..1_000).step_by(7).for_each(|key| delete(&store, key));
    store.flush().expect("flushes");
    discard_history(&store);
    let (before, relocated_max) = (store.size().total(), std::cell::Cell::new(0));
    let observe = || {
        let size = store.size();
        // Each new blob file has a footer and an index of its own.
        assert!(size.total() - size.relocated < before * 102 / 100, "{size:?} after {before}");
        relocated_max.set(relocated_max.get().max(size.relocated));
        false
    };
    store.reclaim(1, observe).expect("reclaims");
    assert!(relocated_max.get() > before / 50, "{relocated_max:?} of {before}");
    assert_eq!(store.size().relocated, 0);
}

#[test]
fn damaged_tables_neither_block_reclaiming_nor_revive_keys() {
    let vfs = MemVfs::new(1);
    let store = roomy(&vfs);
    let marked = &value(1)[..100];
    apply(&store, Op::Put { key: &5_u64.to_be_bytes(), value: marked });
    store.flush().expect("flushes");
    delete(&store, 5);
    (0..3).for_each(|_| put(&store, 6, 50_000));
    store.flush().expect("flushes");
    let (path, offset) = files_with(&vfs, marked).pop().expect("is in a table");
    vfs.flip(&path, offset, 1).expect("flips");
    discard_history(&store);
    let found = store.reclaim(0, || false);
    assert_matches!(found, Err(Error::Corruption { .. }));
    assert!(store.size().total() < 60_000, "{:?}", store.size());
    store.reclaim(0, || false).expect("skips the damaged table");
    assert!(store.get(DATA, &5_u64.to_be_bytes()).expect("finds the tombstone").is_none());
}

/// All versions of a key share a table, however large it gets.
#[test]
#[ignore = "slow"]
fn history_of_one_key_that_exceeds_the_free_space_is_freed() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", Options { space_reserve_bytes: Some(32 << 10), ..options() });
    (0..5_000).for_each(|_| put(&store, 1, 100));
    store.compact_all().expect("compacts");
    assert!(store.size().total() > 500_000, "{:?}", store.size());
    vfs.set_capacity(Some(vfs.used() + (8 << 10)));
    reclaim(&store, 1);
    assert!(store.size().total() < 2_000, "{:?}", store.size());
}

#[test]
fn quiet_store_keeps_few_files() {
    type Workload = fn(u64) -> (u64, usize);
    let workloads: [(&str, Workload); 5] = [
        ("ascending", |n| (n, 1_000)),
        ("descending", |n| (1_000 - n, 1_000)),
        ("small values", |n| (n, 20)),
        ("several prefixes", |n| (n % 5 * 1_000 + n, 1_000)),
        ("mixed sizes", |n| (n, if n % 8 == 0 { 30_000 } else { 20 })),
    ];
    for (name, workload) in workloads {
        let store = roomy(&MemVfs::new(1));
        for n in 0..400 {
            let (key, bytes) = workload(n);
            put(&store, key, bytes);
            store.flush().expect("flushes");
            let metrics = store.metrics();
            let tables: usize = metrics.partitions[0].levels.iter().map(|level| level.tables).sum();
            assert!(tables <= 40 && metrics.blobs.files <= 70, "{name}, write {n}: {metrics}");
        }
        let metrics = store.metrics();
        assert!(metrics.write_amplification() < 15.0, "{name}: {metrics}");
        assert_eq!(store.verify().map(drop).map_err(|error| error.to_string()), Ok(()), "{name}");
    }
}
