//! Receiving and adopting a copy of another store, with a crash or failure at every call.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, MemVfs, Vfs};
use lsm_store::{
    Checkpoint, Error, Executor, IncomingSnapshot, Mode, Options, Position, Result, StagedSnapshot,
};

use crate::stride;

use super::{Content, content, follower, leader, open_at, options, send, stage};

/// Returns a disk with a closed follower that has staged the leader's copy, and the content of both stores.
pub(crate) fn staged_world() -> (MemVfs, StagedContent) {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    let new = content(&store);
    let old_store = follower(&vfs);
    let old = content(&old_store);
    let _staged = stage(&vfs, &old_store, &copy);
    old_store.close().expect("closes");
    (vfs, StagedContent { old, new, description: copy.description().to_vec() })
}

pub(crate) struct StagedContent {
    pub(crate) old: (Position, Content, Vec<Content>),
    pub(crate) new: (Position, Content, Vec<Content>),
    description: Vec<u8>,
}

fn staged_again(vfs: &MemVfs, description: &[u8]) -> Result<StagedSnapshot> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    IncomingSnapshot::begin(vfs, Path::new("/follower"), description)?.finish()
}

pub(crate) fn check_old_or_new(world: &MemVfs, staged: &StagedContent, context: &str) -> bool {
    let store = open_at(world, "/follower", 2, Mode::External);
    let store = store.unwrap_or_else(|e| panic!("{context}: {e}"));
    let found = content(&store);
    let is_new = found.0 == staged.new.0;
    assert_eq!(found, *if is_new { &staged.new } else { &staged.old }, "{context}: intact");
    store.verify().unwrap_or_else(|e| panic!("{context}: {e}"));
    let tables: usize =
        store.metrics().partitions.iter().flat_map(|p| &p.levels).map(|l| l.tables).sum();
    let tables = tables + store.metrics().blobs.files;
    let files = world.files();
    let count = files.iter().filter(|p| p.starts_with("/follower/sst")).count();
    assert_eq!(count, tables, "{context}: no table file without a table");
    if is_new {
        let left = files.iter().any(|f| f.starts_with("/follower/incoming"));
        assert!(!left, "{context}: incoming files are removed");
    }
    store.close().unwrap_or_else(|e| panic!("{context}: {e}"));
    is_new
}

#[test]
#[ignore = "slow"]
fn adopt_is_atomic_across_crashes() {
    let (vfs, staged) = staged_world();
    vfs.record();
    let ready = staged_again(&vfs, &staged.description).expect("complete");
    ready.adopt(&options(2, Mode::External), Executor::Inline).expect("adopts");
    let worlds = vfs.take_recorded();
    assert!(worlds.len() > 30, "{} places to crash at", worlds.len());
    let mut outcomes = [0, 0];
    for (at, world) in worlds.iter().enumerate() {
        for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
            let context = format!("crash before call {at}, {policy:?}");
            let world = world.fork();
            world.crash(policy, seed);
            if at % 2 == 0 {
                // Crash during recovery too.
                world.crash_at(world.mutating_calls() + (at as u64 * 5 + seed) % 14);
                let _stopped = open_at(&world, "/follower", 2, Mode::External).is_err();
                world.crash(policy, seed + 1);
            }
            let is_new = check_old_or_new(&world, &staged, &context);
            outcomes[usize::from(is_new)] += 1;
            if !is_new {
                // The staged copy survives and can still be adopted.
                let ready = staged_again(&world, &staged.description);
                let ready = ready.unwrap_or_else(|e| panic!("{context}: {e}"));
                let adopted = ready.adopt(&options(2, Mode::External), Executor::Inline);
                adopted.unwrap_or_else(|e| panic!("{context}: {e}"));
                assert!(check_old_or_new(&world, &staged, &context), "{context}: adopted");
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 20), "old and new: {outcomes:?}");
}

#[test]
fn adopt_is_atomic_across_failures() {
    let (good, staged) = staged_world();
    let calls = {
        let vfs = good.fork();
        let ready = staged_again(&vfs, &staged.description).expect("complete");
        let before = vfs.calls();
        ready.adopt(&options(2, Mode::External), Executor::Inline).expect("adopts");
        vfs.calls() - before
    };
    for call in (0..calls).step_by(stride()) {
        let context = format!("call {call} of {calls} fails");
        let vfs = good.fork();
        let ready = staged_again(&vfs, &staged.description).expect("complete");
        vfs.add_fault(Fault::at_call(vfs.calls() + call, FaultKind::Io));
        let adopted = ready.adopt(&options(2, Mode::External), Executor::Inline);
        vfs.clear_faults();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, call);
        let is_new = check_old_or_new(&vfs, &staged, &context);
        assert!(is_new || adopted.is_err(), "{context}: done is done");
    }
}

#[test]
#[ignore = "slow"]
fn adopt_replaces_an_unreadable_store() {
    let (good, staged) = staged_world();
    for harm in ["MANIFEST", "CURRENT"] {
        let vfs = good.fork();
        let harmed = |p: &PathBuf| p.starts_with("/follower") && p.to_string_lossy().contains(harm);
        for file in vfs.files().into_iter().filter(harmed).collect::<Vec<_>>() {
            if harm == "CURRENT" {
                vfs.unlink(&file).expect("removed");
            } else {
                vfs.replace(&file, b"nonsense").expect("replaced");
            }
        }
        open_at(&vfs, "/follower", 2, Mode::External).expect_err("cannot be read");
        vfs.record();
        let ready = staged_again(&vfs, &staged.description).expect("complete");
        ready.adopt(&options(2, Mode::External), Executor::Inline).expect("adopts");
        let worlds = vfs.take_recorded();
        assert!(check_old_or_new(&vfs, &staged, harm), "{harm}: the new one");
        for (at, world) in worlds.iter().enumerate() {
            for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
                let context = format!("{harm}: crash before call {at}, {policy:?}");
                world.fork().crash(policy, seed);
                let world = world.fork();
                world.crash(policy, seed);
                if open_at(&world, "/follower", 2, Mode::External).is_err() {
                    let ready = staged_again(&world, &staged.description);
                    let ready = ready.unwrap_or_else(|e| panic!("{context}: {e}"));
                    let adopted = ready.adopt(&options(2, Mode::External), Executor::Inline);
                    adopted.unwrap_or_else(|e| panic!("{context}: {e}"));
                }
                assert!(check_old_or_new(&world, &staged, &context), "{context}: adopted");
            }
        }
    }
}

#[test]
fn adopt_rejects_a_mismatched_or_open_store() {
    let (vfs, staged) = staged_world();
    let ready = || staged_again(&vfs, &staged.description).expect("complete");
    let other = Options {
        partitions: options(2, Mode::External).partitions[..1].to_vec(),
        ..options(2, Mode::External)
    };
    let error = ready().adopt(&other, Executor::Inline).expect_err("other partitions");
    assert_matches!(error, Error::InvalidArgument(_), "{error}");
    let error =
        ready().adopt(&options(3, Mode::External), Executor::Inline).expect_err("another store");
    assert_matches!(error, Error::WrongStore { .. }, "{error}");
    let open = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    let error = ready().adopt(&options(2, Mode::External), Executor::Inline).expect_err("open");
    assert_matches!(error, Error::Locked { .. }, "{error}");
    drop(open);
    assert!(!check_old_or_new(&vfs, &staged, "refused"), "nothing was changed");
}

/// Receives the copy in `/copy` for the follower, resuming any earlier transfer.
fn receive_all(vfs: &MemVfs) -> Result<StagedSnapshot> {
    let shared: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let copy = Checkpoint::open(Arc::clone(&shared), Path::new("/copy"))?;
    let mut incoming = IncomingSnapshot::begin(shared, Path::new("/follower"), copy.description())?;
    send(&copy, &mut incoming, 400)?;
    incoming.finish()
}

/// Returns a disk with a leader, its copy and a closed follower.
fn ready_to_receive() -> (MemVfs, StagedContent) {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    let new = content(&store);
    let old_store = follower(&vfs);
    let old = content(&old_store);
    old_store.close().expect("closes");
    store.close().expect("closes");
    (vfs, StagedContent { old, new, description: copy.description().to_vec() })
}

#[test]
#[ignore = "slow"]
fn crash_during_transfer_loses_only_unsynced_data() {
    let (vfs, staged) = ready_to_receive();
    vfs.record();
    receive_all(&vfs).expect("received");
    let worlds = vfs.take_recorded();
    assert!(worlds.len() > 30, "{} places to crash at", worlds.len());
    for (at, world) in worlds.iter().enumerate() {
        for (seed, policy) in (0..).zip(CrashPolicy::ALL).skip(at % stride()).step_by(stride()) {
            let context = format!("crash before call {at}, {policy:?}");
            let world = world.fork();
            world.crash(policy, seed);
            if at % 4 == 0 {
                assert!(!check_old_or_new(&world, &staged, &context), "{context}: not adopted");
            }
            // Unsynced bytes may be corrupt after the crash, which is detected when the table is complete.
            let mut received = receive_all(&world);
            for _ in 0..staged.new.1.len() {
                if !matches!(received, Err(Error::Corruption { .. })) {
                    break;
                }
                received = receive_all(&world);
            }
            let ready = received.unwrap_or_else(|e| panic!("{context}: {e}"));
            let adopted = ready.adopt(&options(2, Mode::External), Executor::Inline);
            adopted.unwrap_or_else(|e| panic!("{context}: {e}"));
            assert!(check_old_or_new(&world, &staged, &context), "{context}: adopted");
        }
    }
}

#[test]
fn failed_transfer_can_be_resumed() {
    let (good, staged) = ready_to_receive();
    let calls = {
        let vfs = good.fork();
        let before = vfs.calls();
        receive_all(&vfs).expect("received");
        vfs.calls() - before
    };
    for kind in [FaultKind::Io, FaultKind::NoSpace] {
        for call in (0..calls).step_by(stride()) {
            let context = format!("call {call} of {calls} fails with {kind:?}");
            let vfs = good.fork();
            vfs.add_fault(Fault::at_call(vfs.calls() + call, kind));
            let received = receive_all(&vfs);
            vfs.clear_faults();
            let ready = received.or_else(|_| receive_all(&vfs));
            ready.unwrap_or_else(|e| panic!("{context}: {e}"));
            // Tables that count as received are durable.
            vfs.crash(CrashPolicy::LOSE_UNSYNCED, call);
            let ready = staged_again(&vfs, &staged.description);
            let ready = ready.unwrap_or_else(|e| panic!("{context}: {e}"));
            let adopted = ready.adopt(&options(2, Mode::External), Executor::Inline);
            adopted.unwrap_or_else(|e| panic!("{context}: {e}"));
            assert!(check_old_or_new(&vfs, &staged, &context), "{context}: adopted");
        }
    }
}
