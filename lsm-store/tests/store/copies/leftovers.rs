//! Copies left behind by a crashed process are either resumed or removed.

use std::assert_matches;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet, Vfs};
use lsm_store::{
    Checkpoint, Error, Executor, IncomingSnapshot, KeyRange, Mode, Options, SequenceNumber, Store,
};

use crate::common::exhaustive;

use super::replaced::{check_old_or_new, staged_world};
use super::{DATA, content, fill, follower, leader, open_at, options, send};

/// Returns the follower's interrupted transfer, if any.
fn left(vfs: &MemVfs) -> Option<IncomingSnapshot> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    IncomingSnapshot::resume(vfs, Path::new("/follower")).expect("reads")
}

fn received(vfs: &MemVfs) -> usize {
    vfs.files().iter().filter(|f| f.starts_with("/follower/incoming")).count()
}

#[test]
fn staged_copy_is_adopted_after_restart() {
    for readable in [true, false] {
        let (vfs, staged) = staged_world();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        if !readable {
            let of_manifest = |p: &PathBuf| p.to_string_lossy().contains("/follower/MANIFEST");
            let manifest = vfs.files().into_iter().find(of_manifest).expect("a manifest");
            vfs.replace(&manifest, b"nonsense").expect("replaced");
        }
        let incoming = left(&vfs).expect("staged");
        assert_eq!(incoming.position(), &staged.new.0, "known before a store is opened");
        assert_eq!((incoming.range(), incoming.wanted()), (None, vec![]), "complete");
        let ready = incoming.finish().expect("complete");
        ready.adopt(&options(2, Mode::External), Executor::Inline).expect("adopts");
        assert!(check_old_or_new(&vfs, &staged, "adopted"), "readable {readable}: the new one");
        assert!(left(&vfs).is_none(), "nothing is left");
    }
}

#[test]
fn adopted_copy_is_not_resumed() {
    let (vfs, staged) = staged_world();
    let ready = left(&vfs).expect("staged").finish().expect("complete");
    let stuck = Fault {
        ops: OpSet::NAMES,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: "SNAPSHOT".to_owned(),
    };
    vfs.add_fault(stuck);
    ready.adopt(&options(2, Mode::External), Executor::Inline).expect("adopts");
    let store = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    fill(&store, Mode::External, 120, b'n');
    store.flush().expect("flushes");
    let then = content(&store);
    store.close().expect("closes");
    vfs.clear_faults();
    assert!(received(&vfs) > 0, "the description could not be removed");
    assert!(left(&vfs).is_none(), "it would take the store back to {:?}", staged.new.0);
    assert_eq!(received(&vfs), 0, "removed");
    let store = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    assert_eq!(content(&store), then, "as it was");
}

#[test]
fn table_damaged_after_transfer_is_requested_again() {
    let (vfs, _staged) = staged_world();
    let table = |f: &PathBuf| f.starts_with("/follower/incoming") && f.extension().is_some();
    let table = vfs.files().into_iter().find(table).expect("a table");
    let end = vfs.content(&table).expect("there").len() as u64 - 1;
    vfs.flip(&table, end, 1).expect("flips");
    let incoming = left(&vfs).expect("staged");
    assert_eq!(incoming.wanted(), [], "nothing was noticed yet");
    let error = incoming.finish().expect_err("no table");
    assert_matches!(&error, Error::Corruption { file, .. } if *file == table, "{error}");
    let wanted = left(&vfs).expect("still there").wanted();
    assert_matches!(&wanted[..], [one] if one.offset == 0, "from its beginning: {wanted:?}");
}

#[test]
fn interrupted_transfer_resumes_or_aborts() {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    let old = follower(&vfs);
    assert!(left(&vfs).is_none(), "nothing was begun");
    let mut incoming = old.receive(copy.description()).expect("begins");
    let first = incoming.wanted()[0];
    let mut part = vec![0; 100];
    copy.read(first.uid, 0, &mut part).expect("reads");
    assert!(!incoming.write(first.uid, 0, &part).expect("takes"), "a part of it");
    let wanted = incoming.wanted();
    drop((incoming, old));
    vfs.crash(CrashPolicy::KEEP_ALL, 1);
    let resumed = left(&vfs).expect("begun");
    assert_eq!((resumed.id(), resumed.wanted()), (copy.id(), wanted.clone()), "from there on");
    drop(resumed);
    // With the store open, the transfer resumes when the sender repeats the description.
    let old = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    let mut resumed = old.receive(copy.description()).expect("continues");
    assert_eq!(resumed.wanted(), wanted, "from there on");
    send(&copy, &mut resumed, 300).expect("the rest");
    resumed.finish().expect("complete").remove().expect("removes");
    assert!(left(&vfs).is_none() && received(&vfs) == 0, "nothing is left");
    // A partial transfer is removed when another one begins or when it is aborted.
    drop(old.receive(copy.description()).expect("begins"));
    fill(&store, Mode::External, 100, b'm');
    store.flush().expect("flushes");
    let next = store.checkpoint(Path::new("/copy2")).expect("copies");
    drop(old.receive(next.description()).expect("begins"));
    let resumed = left(&vfs).expect("begun");
    assert_eq!((resumed.id(), received(&vfs)), (next.id(), 1), "the new one alone");
    resumed.abort().expect("given up");
    assert!(left(&vfs).is_none() && received(&vfs) == 0, "nothing is left");
}

/// Without hard links, the receiver's existing tables are copied, which is not atomic.
#[test]
#[ignore = "slow"]
fn crash_during_local_copy_leaves_no_partial_table() {
    let vfs = MemVfs::new(1);
    let lazy = |store_id| Options { l0_trigger: 30, ..options(store_id, Mode::External) };
    let open = |vfs: &MemVfs, dir: &str, store_id| {
        let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
        Store::open(vfs, Path::new(dir), lazy(store_id), Executor::Inline).expect("opens")
    };
    let store = open(&vfs, "/leader", 1);
    fill(&store, Mode::External, 90, b'l');
    store.flush().expect("flushes");
    let copy = store.checkpoint(Path::new("/copy")).expect("copies");
    let old = open(&vfs, "/follower", 2);
    let mut incoming = old.receive(copy.description()).expect("begins");
    send(&copy, &mut incoming, 500).expect("sent");
    let adopted = old.adopt(incoming.finish().expect("complete")).expect("adopts");
    fill(&store, Mode::External, 91, b'l');
    store.flush().expect("flushes");
    let then = content(&store);
    let next = store.checkpoint(Path::new("/copy2")).expect("copies");
    let no_links = Fault {
        ops: OpSet::LINKS,
        when: FaultWhen::Always,
        kind: FaultKind::CrossesDevices,
        path_contains: String::new(),
    };
    vfs.add_fault(no_links);
    vfs.record();
    drop(adopted.receive(next.description()).expect("begins"));
    let worlds = vfs.take_recorded();
    assert!(worlds.len() > 10, "{} places to crash at", worlds.len());
    for (at, world) in worlds.iter().enumerate() {
        let policies = (0..).zip(CrashPolicy::ALL);
        // Without `LSM_STORE_EXHAUSTIVE`, rotate through the policies.
        let due = |(nth, _): &(usize, CrashPolicy)| exhaustive() || nth % 8 == at % 8;
        for (nth, policy) in policies.filter(due) {
            let context = format!("crash before call {at}, {policy:?}");
            let world = world.fork();
            world.crash(policy, nth as u64);
            let follower = open(&world, "/follower", 2);
            let mut incoming = follower.receive(next.description()).expect("continues");
            send(&next, &mut incoming, 500).unwrap_or_else(|e| panic!("{context}: {e}"));
            let staged = incoming.finish().unwrap_or_else(|e| panic!("{context}: {e}"));
            let adopted = follower.adopt(staged).unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(content(&adopted), then, "{context}");
        }
    }
}

/// Checks that after any crash, `discard` removes the copy in `dir` and the source store is intact.
fn check_discarded(worlds: &[MemVfs], dir: &str) {
    assert!(worlds.len() > 10, "{} places to crash at", worlds.len());
    for (at, world) in worlds.iter().enumerate() {
        for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
            let context = format!("crash before call {at}, {policy:?}");
            let world = world.fork();
            world.crash(policy, seed);
            let discarded = Checkpoint::discard(&world, Path::new(dir));
            discarded.unwrap_or_else(|e| panic!("{context}: {e}"));
            assert!(!world.exists(Path::new(dir)).expect("looks"), "{context}: removed");
            let original = open_at(&world, "/leader", 1, Mode::External);
            original
                .and_then(|store| store.verify())
                .unwrap_or_else(|e| panic!("{context}: the original: {e}"));
        }
    }
}

#[test]
fn discard_cleans_up_after_any_crash() {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    vfs.record();
    store.checkpoint(Path::new("/sent/1")).expect("copies");
    check_discarded(&vfs.take_recorded(), "/sent/1");
    vfs.record();
    copy.remove().expect("removed");
    check_discarded(&vfs.take_recorded(), "/copy");
    let range = KeyRange { partition: DATA, start: b"k03".to_vec(), end: Some(b"k12".to_vec()) };
    vfs.record();
    store.export_range(&range, SequenceNumber(90), Path::new("/sent/2")).expect("exports");
    check_discarded(&vfs.take_recorded(), "/sent/2");
}

#[test]
fn discard_removes_only_copies() {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    let discard = |dir: &str| Checkpoint::discard(&vfs, Path::new(dir));
    discard("/not-there").expect("nothing to do");
    let error = discard("/leader").expect_err("open");
    assert_matches!(error, Error::Locked { .. }, "{error}");
    store.close().expect("closes");
    let new = open_at(&vfs, "/new", 3, Mode::External).expect("opens");
    new.close().expect("closes");
    open_at(&vfs, copy.dir().to_str().expect("text"), 1, Mode::External)
        .and_then(Store::close)
        .expect("the copy is a store now");
    let foreign_file = Path::new("/strange/sst/notes");
    let strange = open_at(&vfs, "/leader", 1, Mode::External).expect("opens");
    strange.checkpoint(Path::new("/strange")).expect("copies");
    vfs.create_new(foreign_file).expect("created");
    strange.close().expect("closes");
    let files = || vfs.files().into_iter().filter(|f| !f.ends_with("LOCK")).collect::<Vec<_>>();
    let before = files();
    for dir in ["/leader", "/new", "/copy", "/strange"] {
        let error = discard(dir).expect_err(dir);
        assert_matches!(error, Error::InvalidArgument(_), "{dir}: {error}");
    }
    assert_eq!(files(), before, "nothing was removed");
    vfs.unlink(foreign_file).expect("removed");
    discard("/strange").expect("a copy");
    let store = open_at(&vfs, "/leader", 1, Mode::External).expect("opens");
    let rows = store.view().iter(DATA, Unbounded, Unbounded).and_then(|mut rows| rows.next());
    assert!(rows.expect("reads"), "verifies");
}
