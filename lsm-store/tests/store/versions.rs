//! Format versions: an upgraded store reads old and new files side by side, and files from a newer release are rejected
//! by name without being modified.
//!
//! The next version is simulated: `Formats::PRETENDED` differs only in its number, and files
//! from a newer release carry a number that this build does not know.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{BATCHES, VERSION_1_BATCHES, compare, exhaustive, open, options, run, write};
use crate::stamp::{stamped, version};
use lsm_store::checksum::{bind, hash_pair};
use lsm_store::formats::Formats;
use lsm_store::journal::{Journal, JournalOptions, record::kind};
use lsm_store::vfs::{CrashPolicy, MemVfs, Vfs};
use lsm_store::{
    Checkpoint, Durability, Error, Executor, IncomingSnapshot, KeyRange, Mode, PartitionId, Store,
};

const OLD: u32 = Formats::OLDEST.number();
const NEW: u32 = Formats::PRETENDED.number();
/// The version of a future release.
const UNKNOWN: u32 = Formats::NEWEST.number() + 1;

const MODES: [Mode; 2] = [Mode::External, Mode::Wal];

/// Returns the content of every file except the lock, whose content varies.
fn files(vfs: &MemVfs) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = vfs.files().into_iter().filter(|path| !path.ends_with("LOCK"));
    files.map(|path| (path.clone(), vfs.content(&path).expect("listed"))).collect()
}

/// Returns the distinct versions of the files whose paths contain `part`.
fn versions(vfs: &MemVfs, part: &str) -> Vec<u32> {
    let named = |path: &Path| path.to_string_lossy().contains(part);
    let files = files(vfs).into_iter().filter(|(path, _)| named(path));
    let mut found: Vec<u32> = files.filter_map(|(_, bytes)| version(&bytes)).collect();
    found.sort_unstable();
    found.dedup();
    found
}

/// Checks that no file of the store has a higher version than its manifest.
fn check_order(vfs: &MemVfs, context: &str) {
    let manifest = versions(vfs, "/MANIFEST").pop();
    let others = [versions(vfs, "/sst/"), versions(vfs, "/wal/")].concat();
    assert!(others.iter().max() <= manifest.as_ref(), "{context}: {others:?} above {manifest:?}");
}

#[test]
fn upgraded_store_reads_both_versions() {
    for mode in MODES {
        let vfs = MemVfs::new(1);
        run(&vfs, mode, VERSION_1_BATCHES, &mut |_| {}).expect("no fault");
        let store = open(&vfs, mode).expect("opens");
        assert_eq!(store.formats(), Formats::OLDEST, "{mode:?}: a new store begins with it");
        assert_eq!(versions(&vfs, "/"), [OLD], "{mode:?}");

        store.set_formats(Formats::PRETENDED).expect("raises");
        assert_eq!(versions(&vfs, "/MANIFEST"), [NEW], "{mode:?}: the manifest first");
        assert_eq!(versions(&vfs, "/sst/"), [OLD], "{mode:?}: existing tables keep their version");
        let mut mixed = 0;
        for number in VERSION_1_BATCHES + 1..=BATCHES {
            let context = format!("{mode:?}, batch {number}");
            write(&store, mode, number, Durability::Sync).expect("written");
            store.flush().expect("flushes");
            check_order(&vfs, &context);
            if versions(&vfs, "/sst/") == [OLD, NEW] {
                compare(&store, number, &context).expect("reads both");
                mixed += 1;
            }
        }
        assert!(mixed > 0, "{mode:?}: old and new tables side by side");
        if mode == Mode::Wal {
            assert!(versions(&vfs, "/wal/").contains(&NEW), "the log uses the new version");
        }
        store.set_formats(Formats::OLDEST).expect("changes nothing");
        drop(store);
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        let store = open(&vfs, mode).expect("opens");
        assert_eq!(store.formats(), Formats::PRETENDED, "{mode:?}: found again, never lower");
        compare(&store, BATCHES, "after a restart").expect("intact");
        store.compact_all().expect("compacts");
        assert_eq!(versions(&vfs, "/sst/"), [NEW], "{mode:?}: rewritten");
        compare(&store, BATCHES, "compacted").expect("intact");
        store.verify().expect("verifies");
    }
}

#[test]
fn upgrade_is_atomic_across_crashes() {
    for mode in MODES {
        let good = MemVfs::new(1);
        run(&good, mode, VERSION_1_BATCHES, &mut |_| {}).expect("no fault");
        let mut seen = [false; 2];
        for call in 0.. {
            let policies = if exhaustive() { CrashPolicy::ALL.len() } else { 2 };
            let mut stopped = false;
            for (seed, policy) in (0..).zip(CrashPolicy::ALL.into_iter().take(policies)) {
                let vfs = good.fork();
                let store = open(&vfs, mode).expect("opens");
                vfs.crash_at(vfs.mutating_calls() + call);
                stopped = store.set_formats(Formats::PRETENDED).is_err();
                drop(store);
                vfs.crash(policy, seed);
                let context = format!("{mode:?}, call {call}, {policy:?}");
                check_order(&vfs, &context);
                let store = open(&vfs, mode).unwrap_or_else(|e| unreachable!("{context}: {e}"));
                compare(&store, VERSION_1_BATCHES, &context).expect("intact");
                let is_raised = store.formats() == Formats::PRETENDED;
                assert!(is_raised || stopped, "{context}: acknowledged upgrade was lost");
                seen[usize::from(is_raised)] = true;
            }
            if !stopped {
                break;
            }
        }
        assert_eq!(seen, [true; 2], "{mode:?}: both");
    }
}

/// Returns a killed store with everything that opening would clean up: an unclosed log, a prepared segment, an orphaned
/// table and an incoming copy.
fn unsettled(mode: Mode) -> MemVfs {
    let vfs = MemVfs::new(1);
    run(&vfs, mode, 40, &mut |_| {}).expect("no fault");
    let store = open(&vfs, mode).expect("opens");
    for number in 41..=50 {
        write(&store, mode, number, Durability::Buffered).expect("written");
    }
    let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let copy = store.checkpoint(Path::new("/copy")).expect("copies");
    // Replace the hard links with independent files.
    for (path, content) in files(&vfs).into_iter().filter(|(path, _)| path.starts_with("/copy")) {
        vfs.unlink(&path).expect("there");
        vfs.create_new(&path).expect("creates").write_all_at(&content, 0).expect("writes");
    }
    IncomingSnapshot::begin(as_dyn, Path::new("/db"), copy.description()).expect("begins");
    drop(store);
    vfs.kill();
    let orphan = files(&vfs).into_iter().find(|(path, _)| path.starts_with("/db/sst"));
    let (_, orphan) = orphan.expect("a table");
    let mut others = vec![("/db/sst/0000000000000001.sst", orphan)];
    if mode == Mode::Wal {
        others.push(("/db/wal/tmp/00000000000000ff.wal", vec![7; 100]));
    }
    for (path, content) in others {
        if !vfs.exists(Path::new(path)).expect("checks") {
            let file = vfs.create_new(Path::new(path)).expect("creates");
            file.write_all_at(&content, 0).expect("writes");
        }
    }
    vfs
}

type Use = (&'static str, fn(&Arc<dyn Vfs>, Mode) -> Result<(), Error>);

/// Every operation that opens, repairs or replaces a store.
const USES: [Use; 4] = [
    ("open", |vfs, mode| {
        let (vfs, dir) = (Arc::clone(vfs), Path::new("/db"));
        Store::open(vfs, dir, options(mode), Executor::Inline).map(drop)
    }),
    ("open leniently", |vfs, mode| {
        let options = lsm_store::Options { refuse_damaged: false, ..options(mode) };
        Store::open(Arc::clone(vfs), Path::new("/db"), options, Executor::Inline).map(drop)
    }),
    ("salvage", |vfs, mode| {
        let (vfs, dir) = (Arc::clone(vfs), Path::new("/db"));
        Store::salvage(vfs, dir, &options(mode), Path::new("/saved")).map(drop)
    }),
    ("adopt", |vfs, mode| {
        if mode == Mode::Wal {
            // A store with a WAL cannot adopt copies.
            return Store::open(Arc::clone(vfs), Path::new("/db"), options(mode), Executor::Inline)
                .map(drop);
        }
        let copy = Checkpoint::open(Arc::clone(vfs), Path::new("/copy"))?;
        let mut incoming =
            IncomingSnapshot::begin(Arc::clone(vfs), Path::new("/db"), copy.description())?;
        for wanted in incoming.wanted() {
            let mut table = vec![0; usize::try_from(wanted.len).expect("small")];
            copy.read(wanted.uid, 0, &mut table)?;
            incoming.write(wanted.uid, 0, &table)?;
        }
        incoming.finish()?.adopt(&options(mode), Executor::Inline)
    }),
];

fn expect_refusal(vfs: &MemVfs, mode: Mode, newer: &dyn Fn(&Path) -> bool, context: &str) {
    let before = files(vfs);
    for (name, apply) in USES {
        let vfs = vfs.fork();
        let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
        let error = apply(&as_dyn, mode).expect_err("a newer build's");
        let named = matches!(
            &error,
            Error::UnknownVersion { file, found: UNKNOWN, supported: 3 } if newer(file)
        );
        assert!(named && error.is_newer(), "{context}, {name}: {error}");
        let mut after = files(&vfs);
        // Incoming copies are not part of the store.
        after.retain(|path, _| before.contains_key(path) || !path.starts_with("/db/incoming"));
        let changed: Vec<_> = before
            .keys()
            .chain(after.keys())
            .filter(|path| before.get(*path) != after.get(*path))
            .collect();
        assert!(changed.is_empty(), "{context}, {name}: changed {changed:?}");
    }
}

#[test]
fn newer_store_is_rejected_unmodified() {
    for mode in MODES {
        let good = unsettled(mode);
        open(&good.fork(), mode).expect("opens without newer files");
        let own: Vec<_> = files(&good)
            .into_iter()
            .filter(|(path, _)| path.starts_with("/db") && !path.starts_with("/db/incoming"))
            .filter_map(|(path, bytes)| Some((stamped(&bytes, UNKNOWN)?, path)))
            .collect();
        assert!(own.len() > 3, "{mode:?}: {} files with a version", own.len());
        // Upgrade all files, as a completed upgrade would.
        let all = good.fork();
        for (bytes, path) in &own {
            all.replace(path, bytes).expect("there");
        }
        expect_refusal(&all, mode, &|_| true, &format!("{mode:?}, all"));
        // A damaged manifest must not cause the newer files to be discarded.
        let is_manifest = |path: &Path| path.to_string_lossy().contains("/MANIFEST");
        let (_, manifest) = own.iter().find(|(_, path)| is_manifest(path)).expect("there is one");
        for copy in [20, 148] {
            all.flip(manifest, copy, 1).expect("there");
        }
        for (name, apply) in USES.iter().filter(|(name, _)| !name.starts_with("open")) {
            let vfs = all.fork();
            let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
            let error = apply(&as_dyn, mode).expect_err("a newer build's tables");
            let damaged = mode == Mode::Wal && *name == "adopt";
            assert!(error.is_newer() || damaged, "{mode:?}, {name}, manifest damaged: {error}");
        }
    }
}

#[test]
fn single_newer_file_rejects_the_store() {
    for mode in MODES {
        let good = unsettled(mode);
        let state = open(&good.fork(), mode).expect("intact");
        drop(state);
        let mut refused = 0;
        for (path, bytes) in files(&good) {
            let listed = path.starts_with("/db") && !path.starts_with("/db/incoming");
            let Some(newer) = stamped(&bytes, UNKNOWN).filter(|_| listed) else { continue };
            let vfs = good.fork();
            vfs.replace(&path, &newer).expect("there");
            // An orphaned table is removed whatever its version, since the store does not need it.
            if open(&vfs.fork(), mode).is_ok() {
                assert!(path.starts_with("/db/sst"), "{mode:?}: {} is ignored", path.display());
                continue;
            }
            let before = files(&vfs);
            let error = open(&vfs, mode).expect_err("newer");
            let named = matches!(&error, Error::UnknownVersion { file, .. } if *file == path);
            assert!(named, "{mode:?}, {}: {error}", path.display());
            assert!(files(&vfs) == before, "{mode:?}, {}: something changed", path.display());
            refused += 1;
        }
        assert!(refused >= 3, "{mode:?}: {refused} files");
    }
}

/// If a newer build adds a flag without raising the version, its records must not be mistaken for a torn tail.
#[test]
fn unknown_record_flag_is_not_a_torn_tail() {
    let vfs = MemVfs::new(1);
    let open = |vfs: &MemVfs| {
        let options = JournalOptions { preallocate: false, ..JournalOptions::new(7, 99) };
        Journal::open(Arc::new(vfs.clone()), Path::new("/log"), options)
    };
    let (mut journal, _) = open(&vfs).expect("opens");
    let mut last = None;
    for number in 1..=3 {
        let appended = journal.append(kind::BATCH, number, &[b"eight by"], &mut |_| {});
        last = Some(appended.expect("appended"));
        journal.write_out().expect("written");
    }
    drop(journal);
    let last = usize::try_from(last.expect("some").offset).expect("small");
    let path = Path::new("/log/0000000000000001.wal");
    let good = vfs.content(path).expect("there");
    let with_flags = |flags: u8, is_sealed: bool| {
        let mut bytes = good.clone();
        let epoch = u64::from_le_bytes(bytes[40..48].try_into().expect("8 bytes"));
        bytes[last + 5] = flags;
        if is_sealed {
            let sum = hash_pair(&bytes[last..last + 24], &bytes[last + 32..last + 40]);
            let sum = sum.wrapping_add(bind(epoch, last as u64)).to_le_bytes();
            bytes[last + 24..last + 32].copy_from_slice(&sum);
        }
        let vfs = vfs.fork();
        vfs.replace(path, &bytes).expect("there");
        let opened = open(&vfs).map(|(_, recovery)| recovery.count());
        (opened, vfs.content(path).is_ok_and(|now| now == bytes))
    };
    let (records, _) = with_flags(0, true);
    assert_eq!(records.expect("as it was written"), 4, "a head and three records");
    let (refused, is_kept) = with_flags(1, true);
    let refused = refused.expect_err("a newer build's");
    let offset = last as u64;
    assert_matches!(&refused, Error::UnknownFeature { offset: at, .. } if *at == offset, "{refused}");
    assert!(is_kept, "nothing was changed");
    let (records, _) = with_flags(1, false);
    assert_eq!(records.expect("a torn tail"), 3, "without its checksum it is none");
}

#[test]
fn adopt_upgrades_but_ingest_does_not() {
    let vfs = MemVfs::new(1);
    run(&vfs, Mode::External, VERSION_1_BATCHES, &mut |_| {}).expect("no fault");
    let store = open(&vfs, Mode::External).expect("opens");
    let twin = vfs.fork();
    store.set_formats(Formats::PRETENDED).expect("raises");
    let copy = store.checkpoint(Path::new("/copy")).expect("copies");
    assert_eq!(versions(&vfs, "/copy/SNAPSHOT"), [NEW]);
    assert_eq!(versions(&vfs, "/copy/MANIFEST"), [NEW]);
    let range = KeyRange { partition: PartitionId(0), start: Vec::new(), end: None };
    let last = store.last_sequence(range.partition);
    let part = store.export_range(&range, last, Path::new("/part")).expect("exports");

    let receive = |store: &Store, from: &Checkpoint| {
        let mut incoming = store.receive(from.description()).expect("begins");
        for wanted in incoming.wanted() {
            let mut table = vec![0; usize::try_from(wanted.len).expect("small")];
            from.read(wanted.uid, 0, &mut table).expect("reads");
            incoming.write(wanted.uid, 0, &table).expect("takes");
        }
        incoming.finish().expect("complete")
    };
    let old = open(&twin, Mode::External).expect("opens");
    let refused = old.excise_and_ingest(&receive(&old, &part));
    assert_matches!(refused, Err(Error::InvalidArgument(_)), "only its owner raises: {refused:?}");
    assert_eq!(old.formats(), Formats::OLDEST);
    let staged = receive(&old, &copy);
    let new = old.adopt(staged).expect("adopts");
    assert_eq!(new.formats(), Formats::PRETENDED, "its tables may have it");
    check_order(&twin, "adopted");
    compare(&new, VERSION_1_BATCHES, "adopted").expect("intact");
}

#[test]
fn log_upgrade_starts_a_new_segment() {
    for helper in [false, true] {
        let vfs = MemVfs::new(1);
        let open = || {
            let options =
                JournalOptions { segment_bytes: 8192, helper, ..JournalOptions::new(7, 99) };
            let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
            let (journal, recovery) =
                Journal::open(vfs, Path::new("/log"), options).expect("opens");
            let records: Vec<u64> = recovery.map(|item| item.expect("intact").1.sequence).collect();
            (journal, records)
        };
        let append = |journal: &mut Journal, number| {
            let payload = [5; 700];
            journal.append(kind::BATCH, number, &[&payload], &mut |_| {}).expect("appended")
        };
        let (mut journal, _) = open();
        // Write enough that the next segment gets prepared.
        let old = (1..=5).map(|number| append(&mut journal, number)).last().expect("some");
        journal.sync().expect("synced");
        journal.set_formats(Formats::PRETENDED);
        let new = append(&mut journal, 6);
        journal.set_formats(Formats::OLDEST);
        let next = append(&mut journal, 7);
        journal.sync().expect("synced");
        assert_eq!((new.segment, next.segment), (old.segment + 1, new.segment), "at once, once");
        let found = |segment: u64| versions(&vfs, &format!("/log/{segment:016x}.wal"));
        assert_eq!((found(old.segment), found(new.segment)), (vec![OLD], vec![NEW]));
        drop(journal);
        vfs.kill();
        let (mut journal, records) = open();
        let numbers: Vec<u64> = (1..=7).collect();
        assert!(numbers.iter().all(|number| records.contains(number)), "both: {records:?}");
        let later = append(&mut journal, 8);
        journal.sync().expect("synced");
        assert_eq!(found(later.segment), [NEW], "found again");
    }
}
