//! Reopening a store: its cost after a clean close, and the assumptions that keep it cheap.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{Acked, BATCHES, DATA, check, open, options, run, write};
use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet};
use lsm_store::{Durability, Executor, Mode, Store, WriteBatch};

/// Returns the files whose path contains `part`, with their content.
fn files(vfs: &MemVfs, part: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let named = |path: &PathBuf| path.to_string_lossy().contains(part);
    let with_content = |path: PathBuf| (path.clone(), vfs.content(&path).expect("listed"));
    vfs.files().into_iter().filter(named).map(with_content).collect()
}

fn fail_syncs(vfs: &MemVfs) {
    vfs.add_fault(Fault {
        ops: OpSet::SYNCS.and(OpSet::DIR_SYNCS),
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: String::new(),
    });
}

#[test]
fn clean_reopen_writes_nothing() {
    for mode in [Mode::Wal, Mode::External] {
        let vfs = MemVfs::new(1);
        run(&vfs, mode, BATCHES, &mut |_| {}).expect("no fault");
        let before = (files(&vfs, "MANIFEST"), files(&vfs, "CURRENT"), files(&vfs, "wal"));
        fail_syncs(&vfs);
        let store = open(&vfs, mode).expect("opens without a sync");
        check(&store, mode, Acked::default(), "reopened").expect("readable");
        store.verify().expect("manifest and tables agree");
        store.close().expect("closes without a sync");
        assert_eq!(vfs.faults_fired(), 0, "{mode:?}: no sync was tried");
        let after = (files(&vfs, "MANIFEST"), files(&vfs, "CURRENT"), files(&vfs, "wal"));
        assert_eq!(before, after, "{mode:?}: nothing was written");
    }
}

#[test]
fn first_commit_starts_a_new_manifest() {
    let vfs = MemVfs::new(1);
    run(&vfs, Mode::Wal, BATCHES, &mut |_| {}).expect("no fault");
    let before = files(&vfs, "MANIFEST");
    let store = open(&vfs, Mode::Wal).expect("opens");
    write(&store, Mode::Wal, BATCHES, Durability::Sync).expect("written");
    assert_eq!(files(&vfs, "MANIFEST"), before, "a write alone needs none");
    store.flush().expect("flushes");
    let after = files(&vfs, "MANIFEST");
    assert_eq!(after.len(), 1, "one at a time");
    assert_ne!(before[0].0, after[0].0, "an old manifest is not appended to");
}

#[test]
fn close_empties_a_flushed_log() {
    let vfs = MemVfs::new(1);
    // Write several segments' worth, so that the last few still exist when the store is closed.
    let store = open(&vfs, Mode::Wal).expect("new");
    for n in 0..2_000_u64 {
        let mut batch = WriteBatch::new();
        batch.put(DATA, &n.to_be_bytes(), &[7; 100]).expect("small");
        store.write(batch, Durability::Buffered).expect("written");
    }
    store.flush().expect("flushes");
    store.close().expect("closes");
    let log = files(&vfs, "wal/");
    let [(_, content)] = log.as_slice() else { panic!("{} segments", log.len()) };
    assert!(content.len() < 512, "{} bytes to read at the next opening", content.len());
    let store = open(&vfs, Mode::Wal).expect("opens");
    let mut batch = WriteBatch::new();
    batch.put(DATA, b"next", b"").expect("small");
    let numbers = store.write(batch, Durability::Sync).expect("written");
    assert_eq!(numbers.get(DATA).map(|n| n.0), Some(2_001), "sequence numbers continue");
    // Unflushed batches stay in the log.
    store.close().expect("closes");
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let store = open(&vfs, Mode::Wal).expect("opens");
    assert!(store.get(DATA, b"next").expect("readable").is_some(), "it was only in the log");
}

#[test]
fn close_on_a_full_disk_keeps_the_log() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, Mode::Wal).expect("new");
    write(&store, Mode::Wal, 1, Durability::Sync).expect("written");
    store.flush().expect("flushes");
    vfs.add_fault(Fault {
        ops: OpSet::WRITES,
        when: FaultWhen::Always,
        kind: FaultKind::NoSpace,
        path_contains: "wal/tmp/0000000000000002".to_owned(),
    });
    store.close().expect("closes all the same");
    assert!(vfs.faults_fired() > 0, "it was tried");
    vfs.clear_faults();
    let store = open(&vfs, Mode::Wal).expect("opens");
    assert_eq!(check(&store, Mode::Wal, Acked::default(), "reopened").expect("readable"), 1);
}

/// Kills the process at every point, reopens the store while unsynced data is still in the page cache, and then cuts
/// the power. Recovery must not have relied on the unsynced bytes and names.
#[test]
#[ignore = "slow"]
fn survives_power_loss_after_kill_and_reopen() {
    for mode in [Mode::Wal, Mode::External] {
        let vfs = MemVfs::new(1);
        vfs.record();
        let mut acks = Vec::new();
        run(&vfs, mode, BATCHES, &mut |acked| acks.push((vfs.mutating_calls(), acked)))
            .expect("no fault");
        let mut acks = acks.into_iter().peekable();
        let mut acked = Acked::default();
        for (call, killed) in (0..).zip(vfs.take_recorded()) {
            while let Some((_, newer)) = acks.next_if(|(at, _)| *at <= call) {
                acked = Acked {
                    batches: acked.batches.max(newer.batches),
                    floor: acked.floor.max(newer.floor),
                };
            }
            let context = format!("{mode:?}, killed before call {call}");
            let store = open(&killed, mode).unwrap_or_else(|e| panic!("{context}: {e}"));
            let found = check(&store, mode, acked, &context).expect("readable");
            drop(store);
            killed.crash(CrashPolicy::LOSE_UNSYNCED, call);
            let context = format!("{context}, then without power");
            let store = open(&killed, mode).unwrap_or_else(|e| panic!("{context}: {e}"));
            let again = check(&store, mode, acked, &context).expect("readable");
            assert_eq!(again, found, "{context}: recovered data is durable");
        }
    }
}

/// Even with the seed as the only entropy, each open binds its log segments to a different epoch.
#[test]
fn each_open_uses_a_new_epoch() {
    let vfs = MemVfs::new(1);
    run(&vfs, Mode::Wal, BATCHES, &mut |_| {}).expect("no fault");
    let epoch = |content: &[u8]| content[40..48].to_vec();
    let mut epochs = Vec::new();
    for opening in 0..3 {
        let options = options(Mode::Wal);
        let store = Store::open(Arc::new(vfs.clone()), Path::new("/db"), options, Executor::Inline)
            .expect("opens");
        let mut batch = WriteBatch::new();
        batch.put(DATA, &[opening], b"").expect("small");
        store.write(batch, Durability::Sync).expect("written");
        vfs.kill();
        drop(store);
        let (_, newest) = files(&vfs, "wal/").pop().expect("a segment");
        epochs.push(epoch(&newest));
    }
    epochs.sort();
    epochs.dedup();
    assert_eq!(epochs.len(), 3, "each opening its own");
}
