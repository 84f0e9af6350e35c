//! Digests are equal for equal rows, however they are stored, and differ for any other.

use std::assert_matches;

use lsm_store::{Op, PartitionId, Position, SequenceNumber, View};

use super::*;
use crate::{
    command::RowScan,
    model::partitions::{DATA, META},
    read::digest::Slice,
};

fn scan() -> RowScan {
    RowScan { node: NODE.get(), start: Bytes::new() }
}

fn apply_all(applier: &mut Applier, entries: &[Entry]) {
    let job = ApplyJob::<()>::Entries { entries: entries.to_vec().into(), waiters: Vec::new() };
    let (done, _answers) = applier.handle(job);
    assert_matches!(done, ApplyDone::Applied(_));
}

#[test]
fn digests_do_not_depend_on_batching_flushes_restarts_or_later_writes() {
    let body = command::stamped(0, &command::scan_rows(&scan()));
    let body = Body::Command(body);
    for seed in 0..8 {
        let (log, _answers) = Generator::new(seed).log(240);
        let mut entries: Vec<Entry> = (1..).zip(&log).map(|(index, it)| it.entry(index)).collect();
        entries.iter_mut().step_by(10).for_each(|entry| entry.body = body.clone());

        let (mut eager, mut expected) = (open(&MemVfs::new(seed), 1, 1 << 20), BTreeMap::new());
        for entry in entries.chunks(1) {
            apply_all(&mut eager, entry);
            expected.extend(eager.take_row_digests().unwrap());
        }
        let (vfs, mut found) = (MemVfs::new(seed), BTreeMap::new());
        for (boot, entries) in (1..).zip(entries.chunks(80)) {
            let mut lazy = open(&vfs, boot, 3000);
            for chunk in entries.chunks(13) {
                apply_all(&mut lazy, chunk);
                drop(lazy.handle(ApplyJob::<()>::Flush));
            }
            found.extend(lazy.take_row_digests().unwrap());
            lazy.close().unwrap();
        }
        assert_eq!((found.len(), found), (24, expected), "seed {seed}");
    }
}

/// Partition, sequence number, key and value.
type StoredRow = (PartitionId, u64, &'static [u8], &'static [u8]);

const ROWS: [StoredRow; 5] = [
    (META, 1, b"a-user", b"1"),
    (META, 2, b"l-lease", b"1"),
    (META, 3, b"k-attachment", b""),
    (DATA, 2, b"\0", &[1, 2, 1, 0, 0, b'v']),
    (DATA, 3, b"z", &[1, 3, 1, 0, 0, b'v']),
];

/// Stores `rows`, and returns the digests of slices of one row each.
fn digests(rows: &[StoredRow]) -> Vec<u64> {
    let store = open(&MemVfs::new(1), 1, 1 << 20).reader().engine();
    let mut run = store.begin_run(Position { index: 1, term: 1, extra: Vec::new() }).unwrap();
    for &(partition, sequence, key, value) in rows {
        run.apply(partition, SequenceNumber(sequence), &[Op::Put { key, value }]).unwrap();
    }
    run.publish().unwrap();
    let view: View = store.view();
    let (mut slice, mut hashes) = (Slice { scan: scan(), view, state_hash: 0 }, Vec::new());
    loop {
        let digest = slice.digest_up_to(1).unwrap();
        hashes.push(digest.hash);
        if digest.next.is_empty() {
            return hashes;
        }
        slice.scan.start = digest.next;
    }
}

#[test]
fn any_change_to_a_row_changes_the_digest_of_its_slice_only() {
    let original = digests(&ROWS);
    assert_eq!(original.len(), ROWS.len());
    assert_eq!(original[4], 15_569_467_249_554_331_290, "releases must agree on the digest");
    let changes: [(usize, StoredRow); 9] = [
        (0, (META, 1, b"a-user", b"2")),
        (1, (META, 2, b"l-lease", b"2")),
        (2, (META, 3, b"k-other", b"")),
        (3, (DATA, 2, b"\0", &[1, 2, 1, 0, 0, b'w'])),
        (4, (DATA, 3, b"y", &[1, 3, 1, 0, 0, b'v'])),
        (4, (DATA, 4, b"z", &[1, 3, 1, 0, 0, b'v'])),
        (4, (DATA, 3, b"z", &[1, 2, 1, 0, 0, b'v'])),
        (4, (DATA, 3, b"z", &[1, 3, 2, 0, 0, b'v'])),
        (4, (DATA, 3, b"z", &[1, 3, 1, 9, 0, b'v'])),
    ];
    for (at, row) in changes {
        let mut rows = ROWS;
        rows[at] = row;
        let changed = digests(&rows);
        let differing: Vec<usize> = (0..5).filter(|it| changed[*it] != original[*it]).collect();
        assert_eq!(differing, [at], "{row:?}");
    }
}
