//! Tests of failed segment creation, concurrent syncs and zero-filling.

use std::assert_matches;

use lsm_table::error::Error;
use lsm_table::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet};

use super::tests::{append, check_records, open, options, reopen};

#[test]
fn failed_segment_creation_does_not_poison() {
    for (ops, kind) in [
        (OpSet::NAMES, FaultKind::NoSpace),
        (OpSet::WRITES, FaultKind::NoSpace),
        (OpSet::SYNCS, FaultKind::Io),
        (OpSet::WRITES, FaultKind::Io),
    ] {
        let vfs = MemVfs::new(1);
        let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
        append(&mut journal, 1).expect("appended");
        journal.sync().expect("synced");
        let path_contains = "/tmp/0000000000000002".to_owned();
        vfs.add_fault(Fault { ops, when: FaultWhen::Always, kind, path_contains });
        let (mut last, mut refusals) = (1, 0);
        while refusals < 3 {
            match append(&mut journal, last + 1) {
                Ok(_) => last += 1,
                Err(Error::NoSpace { needed: 4096, .. }) if kind == FaultKind::NoSpace => {
                    refusals += 1
                }
                Err(Error::Io { .. }) if kind == FaultKind::Io => refusals += 1,
                Err(error) => unreachable!("{ops:?}, {kind:?}: {error}"),
            }
        }
        assert!(!journal.is_poisoned(), "{ops:?}, {kind:?}: nothing of the log was touched");
        assert_eq!(journal.newest_segment(), 1, "{ops:?}, {kind:?}: no segment was begun");
        vfs.clear_faults();
        append(&mut journal, last + 1).expect("there is room again");
        journal.sync().expect("synced");
        assert_eq!(journal.newest_segment(), 2, "{ops:?}, {kind:?}: the retry rolled over");
        drop(journal);
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        let (_, records) = reopen(&vfs).expect("intact");
        assert_eq!(check_records(&records, "reopened"), last + 1, "{ops:?}, {kind:?}");
    }
}

#[test]
fn concurrent_sync_promises_its_range_and_poisons_on_failure() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(1 << 20)).expect("a new journal");
    append(&mut journal, 1).expect("appended");
    let pending = journal.start_sync().expect("written").expect("something to sync");
    append(&mut journal, 2).expect("appended during the sync");
    journal.write_out().expect("written");
    pending.run().expect("synced");
    append(&mut journal, 3).expect("appended with a synced offset for record 1");
    journal.write_out().expect("written");
    vfs.kill();
    let (_, recovery) = open(&vfs, options(1 << 20)).expect("intact");
    assert_eq!(recovery.copied_records(), 2, "1 was promised, 2 and 3 were not");
    let (mut journal, _) = open(&vfs, options(1 << 20)).expect("intact");
    append(&mut journal, 4).expect("appended");
    let pending = journal.start_sync().expect("written").expect("something to sync");
    vfs.add_fault(Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: String::new(),
    });
    assert_matches!(pending.run(), Err(Error::Io { op: "sync", .. }), "injected");
    vfs.clear_faults();
    assert_matches!(pending.run(), Err(Error::Poisoned { .. }), "a failed sync is not retried");
    assert_matches!(append(&mut journal, 5), Err(Error::Poisoned { .. }), "appends fail too");
}

#[test]
fn only_syncs_trigger_zero_fill() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(4 << 20)).expect("a new journal");
    append(&mut journal, 1).expect("appended");
    journal.write_out().expect("written");
    let filled = |vfs: &MemVfs| vfs.calls();
    let before = filled(&vfs);
    append(&mut journal, 2).expect("appended");
    journal.write_out().expect("written");
    assert_eq!(filled(&vfs) - before, 1, "a log that is not synced is written once");
    journal.sync().expect("synced");
    let before = filled(&vfs);
    for n in 3..1003 {
        append(&mut journal, n).expect("appended");
        journal.sync().expect("synced");
    }
    // At 180 bytes per record, at most one more zero fill is needed.
    assert!(filled(&vfs) - before <= 2001, "a write and a sync each: {}", filled(&vfs) - before);
    drop(journal);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let (_, records) = reopen(&vfs).expect("intact");
    assert_eq!(check_records(&records, "reopened"), 1002, "zeros are not records");
}
