//! Converting tables never grows a store beyond its conversion limit, or fills its disk.

use lsm_store::vfs::MemVfs;
use lsm_store::{Mode, Op, Options, Position, Store};

use super::{DATA, SEPARATION, discard_history, key, open_at, options, value};
use crate::commit::commit;
use crate::survive::no_orphans;

const RECORDS: u64 = 400;
const RESERVE: u64 = 64 << 10;

fn open(vfs: &MemVfs) -> Store {
    let space_reserve_bytes = Some(RESERVE);
    open_at(vfs, "/db", Options { block_bytes: 4096, space_reserve_bytes, ..options() })
}

/// Returns a value that compresses only together with others.
fn record(n: u64) -> Vec<u8> {
    [&value(0)[..], &value(n + 1)[..100]].concat()
}

fn write(store: &Store, keys: impl Iterator<Item = u64>) {
    for n in keys {
        let index = store.visible_position().index + 1;
        let put = Op::Put { key: &key(n), value: &record(n) };
        commit(store, Mode::External, Position { index, ..Position::default() }, &[(DATA, put)]);
    }
    store.flush().expect("flushes");
}

fn filled(vfs: &MemVfs) -> Store {
    let store = open(vfs);
    write(&store, 0..RECORDS);
    store.compact_all().expect("compacts");
    store
}

fn check(store: &Store) {
    store.verify().expect("verifies");
    for n in 0..RECORDS {
        assert_eq!(
            store.get(DATA, &key(n)).expect("reads").expect("there").value,
            record(n),
            "key {n}"
        );
    }
}

#[test]
fn conversion_stops_at_the_limit_and_resumes() {
    let vfs = MemVfs::new(1);
    let store = filled(&vfs);
    let limit = store.size().total() * 3 / 2;
    store.set_conversion_limit(Some(limit)).expect("sets");
    store.separate_values(SEPARATION).expect("separates");
    store.flush().expect("converts");
    let blobs = store.metrics().blobs;
    assert!(blobs.files > 0 && blobs.tables_to_convert > 0, "a part is converted: {blobs:?}");
    assert!(store.size().total() <= limit, "{:?} of {limit}", store.size());
    no_orphans(&vfs, &store, "undone conversions");
    drop(store);

    let store = open(&vfs);
    store.flush().expect("flushes");
    assert!(store.size().total() <= limit, "after a restart: {:?} of {limit}", store.size());
    for round in 0..20 {
        write(&store, (round..RECORDS).step_by(20));
        discard_history(&store);
        store.compact_all().expect("compacts");
        let size = store.size();
        assert!(size.total() <= limit * 115 / 100, "overwritten, {round}: {size:?} of {limit}");
    }
    check(&store);

    store.set_conversion_limit(None).expect("lifts");
    store.flush().expect("converts");
    assert_eq!(store.metrics().blobs.tables_to_convert, 0);
    assert!(store.size().total() > limit * 3 / 2, "{:?} would not have fit", store.size());
    check(&store);
}

#[test]
fn conversion_leaves_the_reserve_free() {
    let vfs = MemVfs::new(1);
    let store = filled(&vfs);
    let capacity = vfs.used() + 3 * RESERVE;
    vfs.set_capacity(Some(capacity));
    store.separate_values(SEPARATION).expect("separates");
    store.flush().expect("converts");
    let blobs = store.metrics().blobs;
    assert!(blobs.files > 0 && blobs.tables_to_convert > 0, "a part is converted: {blobs:?}");
    assert!(capacity - vfs.used() > RESERVE * 3 / 2, "{} of {capacity}", vfs.used());
    check(&store);
}
