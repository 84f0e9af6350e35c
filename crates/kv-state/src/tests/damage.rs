//! No entry stops the applier on damage that is already known: it would do so again after every restart.

use std::path::PathBuf;

use kv_types::{AccessBackup, AccessChange, LEASE_HOLD, LeaseId, RESTORE_MARKER, RestoreMode};

use super::log::{Log, put, write};
use super::*;

fn grant(lease: LeaseId) -> Bytes {
    write(WriteOperation::GrantLeaseAs { lease, ttl_ms: 60_000 })
}

fn attach(key: &'static str, lease: LeaseId) -> Bytes {
    write(WriteOperation::Update(Growing(Update { key: key.into(), lease, ..Update::default() })))
}

/// Returns a store with a history and a lease, then the command `last`, in which every table is known to be damaged.
/// No table covers the key `~`.
fn damaged_after(last: &[u8]) -> Log {
    let mut log = Log::new();
    log.push(0, &command::set_clock(1));
    log.push(0, &grant(LeaseId(7)));
    log.push(0, &attach(RESTORE_MARKER, LeaseId(7)));
    (0..200).for_each(|stamp_ms| log.push(stamp_ms, &put(RESTORE_MARKER)));
    log.push(200, &attach("k", LeaseId(7)));
    log.push(200, last);
    log.apply();
    damage(&log.vfs, &log.applier, |tables| tables);
    log
}

/// Flushes the store, overwrites the tables that `choose` returns, and lets the engine find that damage.
fn damage(vfs: &MemVfs, applier: &Applier, choose: impl FnOnce(Vec<PathBuf>) -> Vec<PathBuf>) {
    applier.store.flush().unwrap();
    let is_table = |file: &PathBuf| file.extension().is_some_and(|it| it == "sst");
    for file in choose(vfs.files().into_iter().filter(is_table).collect()) {
        let len = vfs.content(&file).unwrap().len();
        vfs.replace(&file, &vec![0xff; len]).unwrap();
    }
    let reader = applier.reader();
    reader.clear_caches();
    reader.engine().scrub_step(u64::MAX).unwrap();
    assert!(reader.is_damaged());
}

#[test]
fn compaction_leaves_unreadable_times_behind() {
    let mut log = damaged_after(&command::tick());
    let revision = log.apply().applied().revision;
    log.push(200, &command::compact(revision));
    log.push(200, &command::tick());
    assert_eq!(log.apply().applied().index.0, log.entries.len() as u64);
}

#[test]
fn entries_wait_for_the_rows_that_they_read_indirectly() {
    let mode = RestoreMode::Finish { claim: String::new() };
    let finish = AccessChange::Restore { backup: AccessBackup::default(), mode };
    for (name, last, next, readable) in [
        ("an unrelated entry", command::tick(), command::tick(), 1),
        ("the permission to use a lease", command::tick(), attach("~", LeaseId(7)), 0),
        ("the marker of a restore", command::tick(), write(WriteOperation::Access(finish)), 0),
        ("a hold, which the next write ends", grant(LEASE_HOLD), put("~"), 0),
        ("a new hold", command::tick(), grant(LEASE_HOLD), 0),
    ] {
        let mut log = damaged_after(&last);
        log.push(200, &next);
        let next = &log.entries[log.entries.len() - 1..];
        assert_eq!(log.applier.readable_prefix(next), readable, "{name}");
    }
}

/// `perform_reads` repeats the applier's reads by hand. This compares the two for the generator's commands, which lack imports,
/// backups and changes of access.
#[test]
fn every_entry_that_is_judged_readable_can_be_applied() {
    let (mut applied, mut held) = (0, 0);
    for seed in 0..100 {
        let vfs = MemVfs::new(seed);
        let mut applier = if seed % 2 == 0 { open } else { open_separated }(&vfs, 1, 3000);
        let mut generator = Generator::new(seed);
        let (log, _responses) = generator.log(160);
        for first in (1..100).step_by(10) {
            apply(&mut applier, &log, first, 10).unwrap();
        }
        damage(&vfs, &applier, |mut tables| {
            let at = usize::try_from(generator.rng.below(tables.len() as u64)).unwrap();
            vec![tables.swap_remove(at)]
        });
        for logged in &log[100..] {
            let entry = [logged.entry(applier.applied().index.0 + 1)];
            if applier.readable_prefix(&entry) == 0 {
                held += 1;
            } else if let Err(error) = applier.apply::<()>(&entry, &[]) {
                panic!("seed {seed}, {logged:?}: {error}");
            } else {
                applied += 1;
            }
        }
    }
    assert!(applied > 500 && held > 500, "{applied} entries were applied, and {held} held back");
}
