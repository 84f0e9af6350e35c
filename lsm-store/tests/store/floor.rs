//! History at and below the retention floor: kept deletes and advanced views.

use std::assert_matches;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use lsm_store::vfs::MemVfs;
use lsm_store::{
    Error, Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, SequenceNumber,
    Store, View,
};

const DATA: PartitionId = PartitionId(0);
const KEYS: u64 = 500;

fn open(vfs: &MemVfs, dir: &str) -> Store {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options { block_bytes: 512, table_bytes: 4 << 10, ..Options::new(5, partitions) };
    Store::open(Arc::new(vfs.clone()), Path::new(dir), options, Executor::Inline).expect("opens")
}

/// Sets or deletes all keys under one sequence number.
fn write(store: &Store, sequence: u64, value: Option<&[u8]>) {
    let keys: Vec<_> = (0..KEYS).map(u64::to_be_bytes).collect();
    let ops =
        keys.iter().map(|key| value.map_or(Op::Delete { key }, |value| Op::Put { key, value }));
    let position = Position { index: sequence, term: 1, extra: Vec::new() };
    let mut run = store.begin_run(position).expect("begins");
    run.apply(DATA, SequenceNumber(sequence), &ops.collect::<Vec<_>>()).expect("applies");
    run.publish().expect("publishes");
    store.flush().expect("flushes");
}

fn count(mut versions: lsm_store::Versions) -> u64 {
    std::iter::from_fn(|| versions.next().expect("reads").then_some(1)).sum()
}

fn changes(view: &View, from: u64) -> Result<u64, Error> {
    view.changes(DATA, SequenceNumber(from), Unbounded, Unbounded).map(count)
}

fn versions_after_compaction(store: &Store) -> u64 {
    store.compact_all().expect("compacts");
    count(store.view().versions(DATA, Unbounded, Unbounded).expect("iterates"))
}

#[test]
fn kept_deletes_last_until_the_floor_rises() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, "/db");
    write(&store, 1, Some(b"value"));
    write(&store, 2, None);
    assert_eq!(versions_after_compaction(&store), 2 * KEYS);
    store.set_floor_keeping_deletes(DATA, SequenceNumber(2)).unwrap();
    let _checkpoint = store.checkpoint(Path::new("/copy")).unwrap();
    assert_eq!(versions_after_compaction(&store), KEYS);
    store.close().unwrap();

    for dir in ["/db", "/copy"] {
        let store = open(&vfs, dir);
        assert_eq!(versions_after_compaction(&store), KEYS, "{dir}");
        assert_eq!(changes(&store.view(), 2).unwrap(), KEYS, "{dir}");
        assert_matches!(changes(&store.view(), 1), Err(Error::Compacted { floor: 2, .. }));
        assert_matches!(store.view_at(DATA, SequenceNumber(1)), Err(Error::Compacted { .. }));

        write(&store, 3, None);
        store.set_floor(DATA, SequenceNumber(3)).unwrap();
        assert_eq!(versions_after_compaction(&store), 0, "{dir}");
        // Too late: the deletes are gone.
        store.set_floor_keeping_deletes(DATA, SequenceNumber(3)).unwrap();
        assert_matches!(changes(&store.view(), 3), Err(Error::Compacted { floor: 4, .. }));
    }
}

#[test]
fn advanced_view_reads_below_the_floor() {
    let store = open(&MemVfs::new(1), "/db");
    write(&store, 1, Some(b"one"));
    let origin = store.view();
    write(&store, 2, None);
    write(&store, 3, Some(b"three"));
    write(&store, 4, None);
    store.set_floor(DATA, SequenceNumber(4)).unwrap();
    let view = origin.advance(DATA, SequenceNumber(3)).unwrap();
    drop(origin);
    store.compact_all().unwrap();

    assert_eq!(view.get(DATA, &[0; 8]).unwrap().unwrap().value, "three");
    assert_eq!(changes(&view, 2).unwrap(), 2 * KEYS);
    assert_matches!(changes(&view, 1), Err(Error::Compacted { .. }));
    assert_matches!(view.advance(DATA, SequenceNumber(2)), Err(Error::Compacted { .. }));
    assert_matches!(view.advance(DATA, SequenceNumber(5)), Err(Error::FutureSequence { .. }));
    drop(view);
    assert_eq!(versions_after_compaction(&store), 0);
}
