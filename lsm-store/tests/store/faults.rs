//! Injects I/O errors: at each call in turn, at random, from a temporarily full disk, and in syncs that lose data.
//!
//! Every store call must return a correct result or an error. After an error the store is either usable or reports
//! itself as poisoned until it is reopened. No acknowledged write is lost, even if power fails after a failed sync was
//! followed by a successful one. An error is never reported as a missing key.
//!
//! By default two in nine calls fail, each with one kind of error; `LSM_STORE_EXHAUSTIVE=1` fails every call with both.
//! `LSM_STORE_SEEDS` sets the number of random runs.

use std::{assert_matches, ops::Bound::Unbounded};

use crate::common::{
    Acked, BATCHES, DATA, META, check, compare, exhaustive, model, open, run, work, write,
};
use crate::seeds::{index, replay, seeds};
use crate::survive::{FollowUp, no_orphans, survive};
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet};
use lsm_store::{Durability, Error, Mode, Position, Store};

/// Returns whether a failing disk may cause this error.
fn is_expected(error: &Error) -> bool {
    matches!(
        error,
        Error::Io { .. } | Error::NoSpace { .. } | Error::Poisoned { .. } | Error::Stalled { .. }
    )
}

/// The number of acknowledgements after a failure that are checked with an immediate crash.
const SUSPECT_ACKS: u64 = 2;

/// Runs the workload for as long as the store accepts writes, passing each error to `failed`.
///
/// Writes acknowledged right after a failure must survive a power loss: a failed sync drops data that can still be
/// read back, and a later successful sync does not restore it.
///
/// Returns whether the workload completed.
fn work_while_usable(
    vfs: &MemVfs,
    slot: &mut Option<Store>,
    mode: Mode,
    acked: &mut Acked,
    context: &str,
    failed: &mut dyn FnMut(&Error),
) -> bool {
    let mut suspect = 0;
    for _ in 0..50 {
        let mut ack = |newer| {
            *acked = acked.and(newer);
            if vfs.faults_fired() > 0 && suspect < SUSPECT_ACKS {
                suspect += 1;
                let vfs = vfs.fork();
                vfs.crash(CrashPolicy::LOSE_UNSYNCED, suspect);
                let context = format!("{context}, acknowledged {acked:?} and lost power");
                survive(&vfs, mode, *acked, FollowUp::OneBatch, &context);
            }
        };
        let Err(error) = work(vfs, slot, mode, BATCHES, &mut ack) else {
            return true;
        };
        assert!(is_expected(&error), "{context}: {error}");
        failed(&error);
        let Some(store) = slot.as_ref() else { return false };
        if store.metrics().poisoned.is_some() {
            check_poisoned(store, mode, context);
            return false;
        }
    }
    false
}

/// Checks that a poisoned store rejects writes and flushes.
fn check_poisoned(store: &Store, mode: Mode, context: &str) {
    let next = store.visible_position().index + 1;
    let refused = if mode == Mode::Wal {
        write(store, mode, next, Durability::Sync)
    } else {
        store.begin_run(Position { index: next, ..Position::default() }).map(drop)
    };
    assert_matches!(refused, Err(Error::Poisoned { .. }), "{context}: {refused:?}");
    assert_matches!(store.flush(), Err(Error::Poisoned { .. }), "{context}: no flush either");
}

fn fail_everywhere(mode: Mode) {
    let calls = {
        let vfs = MemVfs::new(1);
        run(&vfs, mode, BATCHES, &mut |_| {}).expect("no fault");
        vfs.calls()
    };
    let mut poisoned = 0;
    for call in 0..calls {
        for (nth, kind) in (0..).zip([FaultKind::Io, FaultKind::NoSpace]) {
            if !exhaustive() && call % 9 != nth {
                continue;
            }
            let context = format!("{mode:?}, {kind:?} at call {call} of {calls}");
            let vfs = MemVfs::new(call);
            vfs.add_fault(Fault::at_call(call, kind));
            let mut acked = Acked::default();
            let mut slot = match open(&vfs, mode) {
                Ok(store) => Some(store),
                Err(error) => {
                    assert!(is_expected(&error), "{context}: {error}");
                    None
                }
            };
            if slot.is_some()
                && !work_while_usable(&vfs, &mut slot, mode, &mut acked, &context, &mut |_| {})
            {
                poisoned += 1;
            }
            drop(slot);
            // Not every call is reached after an early failure.
            vfs.clear_faults();
            // Crash now: data dropped by a failed sync is not on disk.
            let crashed = vfs.fork();
            crashed.crash(CrashPolicy::LOSE_UNSYNCED, call);
            survive(&crashed, mode, acked, FollowUp::OneBatch, &format!("{context}, crash"));
            // Alternatively, finish the workload first and crash later.
            if exhaustive() || call % 3 == 0 {
                survive(&vfs, mode, acked, FollowUp::ToTheEnd, &format!("{context}, reopened"));
                vfs.crash(CrashPolicy::LOSE_UNSYNCED, call);
                let whole = Acked { batches: BATCHES, ..acked };
                survive(&vfs, mode, whole, FollowUp::OneBatch, &format!("{context}, late crash"));
            }
        }
    }
    assert!(poisoned > 10, "{mode:?}: {poisoned} of {calls} failures poisoned the store");
}

#[test]
#[ignore = "slow"]
fn survives_error_at_every_call_with_wal() {
    fail_everywhere(Mode::Wal);
}

#[test]
#[ignore = "slow"]
fn survives_error_at_every_call_without_wal() {
    fail_everywhere(Mode::External);
}

/// Fails one call in 64 throughout a store's life, across reopens, crashes and process kills.
fn fail_at_random(mode: Mode, test: &str) {
    let mut errors = 0;
    for seed in seeds(60) {
        let mut rng = SplitMix64::new(seed);
        let context = format!("{mode:?}, {}", replay(seed, "store", &format!("faults::{test}")));
        let vfs = MemVfs::new(seed);
        let kind = if rng.chance(1, 2) { FaultKind::Io } else { FaultKind::NoSpace };
        let mut acked = Acked::default();
        for life in 0.. {
            vfs.clear_faults();
            if life < 30 {
                let when = FaultWhen::Chance(1_000_000 / 64);
                vfs.add_fault(Fault { ops: OpSet::ALL, when, kind, path_contains: String::new() });
            }
            let opened = open(&vfs, mode)
                .and_then(|store| check(&store, mode, acked, &context).map(|_| store));
            let mut slot = match opened {
                Ok(store) => Some(store),
                Err(error) => {
                    assert!(is_expected(&error), "{context}: {error}");
                    errors += 1;
                    None
                }
            };
            let mut failed = |_: &Error| errors += 1;
            let done = slot.is_some()
                && work_while_usable(&vfs, &mut slot, mode, &mut acked, &context, &mut failed);
            drop(slot);
            match rng.below(3) {
                0 => vfs.kill(),
                1 => vfs.crash(CrashPolicy::ALL[index(&mut rng, 8)], rng.next_u64()),
                // Reopen without a crash, keeping the page cache.
                _ => {}
            }
            if done {
                break;
            }
            assert!(life < 40, "{context}: ends without faults");
        }
        vfs.clear_faults();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, seed);
        let whole = Acked { batches: BATCHES, ..acked };
        survive(&vfs, mode, whole, FollowUp::OneBatch, &context);
    }
    assert!(errors > 0, "{mode:?}: {errors} errors occurred");
}

#[test]
#[ignore = "slow"]
fn survives_random_errors_with_wal() {
    fail_at_random(Mode::Wal, "survives_random_errors_with_wal");
}

#[test]
fn survives_random_errors_without_wal() {
    fail_at_random(Mode::External, "survives_random_errors_without_wal");
}

/// Fills the disk at various capacities, then frees space again.
fn fill_up(mode: Mode) {
    let mut outcomes = [0, 0];
    for capacity in (0..40_000_u64).step_by(if exhaustive() { 97 } else { 997 }) {
        let context = format!("{mode:?}, a device of {capacity} bytes");
        let vfs = MemVfs::new(capacity);
        vfs.set_capacity(Some(capacity));
        let mut acked = Acked::default();
        let Ok(store) = open(&vfs, mode) else {
            vfs.set_capacity(None);
            survive(&vfs, mode, acked, FollowUp::ToTheEnd, &context);
            continue;
        };
        let mut slot = Some(store);
        let worked = work(&vfs, &mut slot, mode, BATCHES, &mut |newer| acked = acked.and(newer));
        if let Err(error) = worked {
            assert!(is_expected(&error), "{context}: {error}");
            let no_room = matches!(&error, Error::NoSpace { .. })
                || matches!(&error, Error::Io { source, .. } if source.kind() == std::io::ErrorKind::StorageFull);
            let said = no_room || error.to_string().contains("full");
            assert!(said, "{context}: the error names the cause: {error}");
            vfs.set_capacity(None);
            // The disk may have filled up while the workload was reopening the store.
            if let Some(store) = slot.as_ref() {
                let reason = store.metrics().poisoned;
                outcomes[usize::from(reason.is_none())] += 1;
                assert!(reason.is_none() || mode == Mode::Wal, "{context}: ends by {reason:?}");
            }
            if slot.as_ref().is_some_and(|store| store.metrics().poisoned.is_none()) {
                let done =
                    work_while_usable(&vfs, &mut slot, mode, &mut acked, &context, &mut |_| {});
                assert!(done, "{context}: resumes when space is available");
            }
        }
        drop(slot);
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, capacity);
        vfs.set_capacity(None);
        survive(&vfs, mode, acked, FollowUp::ToTheEnd, &context);
    }
    // Only a failed WAL append poisons the store.
    let [poisoned, continued] = outcomes;
    assert!(continued > 10, "{mode:?}: {poisoned} poisoned, {continued} continued");
}

#[test]
fn survives_full_disk_with_wal() {
    fill_up(Mode::Wal);
}

#[test]
fn survives_full_disk_without_wal() {
    fill_up(Mode::External);
}

#[test]
fn failing_flushes_stall_writers() {
    let vfs = MemVfs::new(1);
    let store = open(&vfs, Mode::External).expect("a new store");
    vfs.add_fault(Fault {
        ops: OpSet::WRITES,
        when: FaultWhen::Always,
        kind: FaultKind::NoSpace,
        path_contains: "sst".to_owned(),
    });
    let mut number = 0;
    let stalled = loop {
        number += 1;
        match write(&store, Mode::External, number, Durability::Sync) {
            Ok(()) => assert!(number < BATCHES, "memory is bounded"),
            Err(error) => break error,
        }
    };
    assert_matches!(&stalled, Error::Stalled { frozen: 2, last, .. } if last.contains("write"), "{stalled}");
    assert!(store.flush().is_err(), "flushes fail");
    compare(&store, number - 1, "while nothing can be written").expect("reads still work");
    vfs.clear_faults();
    let mut slot = Some(store);
    work(&vfs, &mut slot, Mode::External, BATCHES, &mut |_| {}).expect("continues");
    no_orphans(&vfs, slot.as_ref().expect("open"), "half-written tables are removed");
    drop(slot);
    let whole = Acked { batches: BATCHES, floor: 0 };
    survive(&vfs, Mode::External, whole, FollowUp::OneBatch, "after the disk has room again");
}

#[test]
fn read_error_is_never_a_missing_key() {
    for mode in [Mode::Wal, Mode::External] {
        let vfs = MemVfs::new(1);
        run(&vfs, mode, BATCHES, &mut |_| {}).expect("no fault");
        let state = model(BATCHES);
        let mut errors = 0;
        for turn in 0..60_u64 {
            // Reopen to start with an empty cache.
            let store = open(&vfs, mode).expect("intact");
            vfs.add_fault(Fault {
                ops: OpSet::READS,
                when: FaultWhen::Chance(200_000),
                kind: FaultKind::Io,
                path_contains: "sst".to_owned(),
            });
            let view = store.view();
            for (partition, content) in [DATA, META].into_iter().zip(&state.maps) {
                let keys: Vec<&[u8]> = content.keys().map(Vec::as_slice).collect();
                for (key, (sequence, value)) in content {
                    match view.get(partition, key) {
                        Ok(found) => {
                            let found = found.map(|f| (f.sequence.0, f.value.to_vec()));
                            assert_eq!(found, Some((*sequence, value.clone())), "key {key:?}");
                        }
                        Err(error) => {
                            assert_matches!(error, Error::Io { op: "read", .. }, "{error}");
                            errors += 1;
                        }
                    }
                }
                match view.multi_get(partition, &keys) {
                    Ok(found) => assert!(found.iter().all(Option::is_some), "all keys are there"),
                    Err(_) => errors += 1,
                }
                let mut iter = view.iter(partition, Unbounded, Unbounded).expect("opens");
                let mut rows = 0;
                loop {
                    match if turn % 2 == 0 { iter.next() } else { iter.prev() } {
                        Ok(true) => rows += 1,
                        Ok(false) => {
                            assert_eq!(rows, content.len(), "an end that is one");
                            break;
                        }
                        Err(_) => {
                            errors += 1;
                            assert!(!iter.valid(), "invalid after an error");
                            assert!(iter.next().is_err(), "goes nowhere without a seek");
                            break;
                        }
                    }
                }
            }
            vfs.clear_faults();
        }
        assert!(errors > 50, "{mode:?}: {errors} errors occurred");
    }
}
