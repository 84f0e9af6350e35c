//! Key blocks keep scans of keys off the data blocks, which lets small, similar values stay in the tables.

use std::assert_matches;
use std::ops::Bound::Unbounded;
use std::path::Path;

use bytes::Bytes;
use lsm_store::formats::Formats;
use lsm_store::repair::{Donor, Page, Region, VersionId};
use lsm_store::vfs::MemVfs;
use lsm_store::{
    Error, IterOptions, Mode, Op, Options, PartitionId, Position, Result, Separation,
    SequenceNumber, Store, View, perf,
};

use super::{DATA, files_with, key, open_at, options, value};
use crate::commit::commit;

const KEYS: u64 = 400;
const HEAD_BYTES: usize = 8;

fn open(vfs: &MemVfs, formats: Formats) -> Store {
    let (memtable_bytes, table_bytes) = (1 << 20, 1 << 20);
    let options = Options { block_bytes: 4096, memtable_bytes, table_bytes, ..options() };
    let store = open_at(vfs, "/db", options);
    store.set_formats(formats).expect("raises");
    store.separate_values(Separation::new(1024, HEAD_BYTES)).expect("separates");
    store
}

/// Returns an incompressible value that is too small for a blob file.
fn small(sequence: u64) -> Vec<u8> {
    value(sequence)[..700].to_vec()
}

fn apply(store: &Store, op: Op<'_>) {
    let index = store.visible_position().index + 1;
    commit(store, Mode::External, Position { index, ..Position::default() }, &[(DATA, op)]);
}

fn fill(store: &Store, value_of: impl Fn(u64) -> Vec<u8>) {
    for n in 0..KEYS {
        let value = value_of(store.visible_position().index + 1);
        apply(store, Op::Put { key: &key(n), value: &value });
    }
    store.flush().expect("flushes");
}

/// Counts the keys of a view, and returns the bytes that this read from disk too.
fn count(view: &View) -> Result<(u64, u64)> {
    let (count, engine) = perf::measure(|| {
        let options = IterOptions::default().heads_only(HEAD_BYTES);
        let (mut iter, mut count) =
            (view.iter_with(DATA, Unbounded, Unbounded, options)?.lazy(), 0);
        while iter.next()? {
            let written = value(iter.sequence().0);
            assert_eq!(iter.head()?.0[..HEAD_BYTES], written[..HEAD_BYTES], "entry {count}");
            count += 1;
        }
        Ok(count)
    });
    count.map(|count| (count, engine.bytes_read))
}

#[test]
fn count_reads_no_values() {
    let store = open(&MemVfs::new(1), Formats::KEY_BLOCKS);
    fill(&store, small);
    fill(&store, small);
    (0..10).for_each(|n| apply(&store, Op::Delete { key: &key(7 * n) }));
    store.flush().expect("flushes");
    for compacted in [false, true] {
        let (keys, bytes) = count(&store.view()).expect("reads");
        assert_eq!(keys, KEYS - 10, "compacted: {compacted}");
        assert!(bytes < 50 * KEYS, "{bytes} bytes read, compacted: {compacted}");
        // A key block lacks the older versions.
        let past = store.view_at(DATA, SequenceNumber(KEYS / 2)).expect("retained");
        assert_eq!(count(&past).expect("reads").0, KEYS / 2, "compacted: {compacted}");
        store.compact_all().expect("compacts");
        store.verify().expect("verifies");
    }
}

#[test]
fn older_tables_are_converted() {
    let store = open(&MemVfs::new(1), Formats::BLOBS);
    fill(&store, small);
    assert!(count(&store.view()).expect("reads").1 > 700 * KEYS, "version 2 reads every value");
    store.set_formats(Formats::KEY_BLOCKS).expect("raises");
    store.flush().expect("converts");
    let (keys, bytes) = count(&store.view()).expect("reads");
    assert!(keys == KEYS && bytes < 50 * KEYS, "{keys} keys, {bytes} bytes");
    assert_eq!(store.metrics().blobs.tables_to_convert, 0);
}

struct NoDonor;

impl Donor for NoDonor {
    fn region(&mut self, _: &Region, _: Option<&VersionId>) -> Option<Page> {
        None
    }

    fn values(&mut self, _: PartitionId, _: &[VersionId]) -> Vec<Option<Bytes>> {
        Vec::new()
    }
}

#[test]
fn damaged_key_block_is_rebuilt_without_a_donor() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, Formats::KEY_BLOCKS);
    fill(&store, small);
    // The key block follows the last value.
    let (file, at) = files_with(&vfs, &small(KEYS)).remove(0);
    vfs.flip(&file, at + 900, 1).expect("there");
    assert_matches!(count(&store.view()), Err(Error::Corruption { .. }), "never a wrong count");
    assert_eq!(store.repair(&mut NoDonor, Path::new("/scratch")).expect("repairs"), []);
    assert_eq!(store.damage().expect("lists"), []);
    assert_eq!(count(&store.view()).expect("reads").0, KEYS);
    store.verify().expect("verifies");
}

#[test]
fn only_similar_values_share_blocks() {
    let measure = |formats, value_of: &dyn Fn(u64) -> Vec<u8>| {
        let store = open(&MemVfs::new(1), formats);
        fill(&store, value_of);
        store.compact_all().expect("compacts");
        (store.size().total(), store.metrics().blobs.bytes)
    };
    let record = |sequence| [&value(sequence)[..100], &value(0)].concat();
    let (separated, _) = measure(Formats::BLOBS, &record);
    let (together, in_blobs) = measure(Formats::KEY_BLOCKS, &record);
    assert!(in_blobs == 0 && together < separated / 2, "{together} against {separated} bytes");

    let random = |sequence| [value(sequence), small(sequence + KEYS)].concat();
    let (total, in_blobs) = measure(Formats::KEY_BLOCKS, &random);
    assert!(in_blobs > total * 9 / 10, "{in_blobs} of {total} bytes in blob files");
}
