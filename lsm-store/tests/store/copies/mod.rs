//! Checkpoints open as independent stores, are received in chunks, and replace another store atomically, despite a
//! crash or failure at any call.

#![expect(clippy::panic, reason = "helpers of tests fail by panicking")]

mod leftovers;
mod replaced;

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet, Vfs};
use lsm_store::{
    Checkpoint, Error, Executor, IncomingSnapshot, Keep, Mode, Op, Options, PartitionId,
    PartitionOptions, Position, Result, Separation, SequenceNumber, StagedSnapshot, Store,
};

use crate::commit::commit;
use crate::stride;

const DATA: PartitionId = PartitionId(0);
const META: PartitionId = PartitionId(1);
const KEYS: u64 = 17;

fn options(store_id: u128, mode: Mode) -> Options {
    let partition = |name: &str, keep| PartitionOptions { name: name.to_owned(), keep };
    Options {
        mode,
        memtable_bytes: 1500,
        wal_segment_bytes: 4096,
        block_bytes: 100,
        index_partition_bytes: 64,
        restart_interval: 2,
        table_bytes: 700,
        base_level_bytes: 2000,
        level_ratio: 3,
        l0_trigger: 2,
        cache_bytes: 0,
        ..Options::new(
            store_id,
            vec![partition("data", Keep::All), partition("meta", Keep::NewestOnly)],
        )
    }
}

fn open_at(vfs: &MemVfs, dir: &str, store_id: u128, mode: Mode) -> Result<Store> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    Store::open(vfs, Path::new(dir), options(store_id, mode), Executor::Inline)
}

fn write(store: &Store, mode: Mode, n: u64, salt: u8) {
    // Longer histories end with blob files.
    if n == 25 {
        store.separate_values(Separation::new(20, 4)).expect("separates");
    }
    let (key, value) = (format!("k{:02}", n % KEYS).into_bytes(), [salt; 30]);
    let op = if n.is_multiple_of(7) {
        Op::Delete { key: &key }
    } else {
        Op::Put { key: &key, value: &value }
    };
    let applied = Op::Put { key: b"applied", value: &n.to_le_bytes() };
    let position = Position { index: n, term: 2, extra: vec![salt] };
    commit(store, mode, position, &[(DATA, op), (META, applied)]);
}

fn fill(store: &Store, mode: Mode, to: u64, salt: u8) {
    for n in store.visible_position().index + 1..=to {
        write(store, mode, n, salt);
    }
}

type Content = BTreeMap<(u8, Vec<u8>), (u64, Vec<u8>)>;

/// Returns all visible data, and the history of the data partition from its floor on.
fn content(store: &Store) -> (Position, Content, Vec<Content>) {
    let read = |view: &lsm_store::View, partition: PartitionId| -> Content {
        let mut iter = view.iter(partition, Unbounded, Unbounded).expect("opens");
        let mut rows = Content::new();
        while iter.next().expect("reads") {
            let row = (iter.sequence().0, iter.value().to_vec());
            rows.insert((partition.0, iter.key().to_vec()), row);
        }
        rows
    };
    let view = store.view();
    let mut all = read(&view, DATA);
    all.extend(read(&view, META));
    let (floor, last) = (store.floor(DATA).0, store.last_sequence(DATA).0);
    let history = (floor..=last)
        .map(|at| read(&store.view_at(DATA, SequenceNumber(at)).expect("in history"), DATA));
    (store.visible_position(), all, history.collect())
}

/// Sends the wanted tables in chunks of `piece` bytes.
fn send(from: &Checkpoint, to: &mut IncomingSnapshot, piece: usize) -> Result<u64> {
    let mut sent = 0;
    for wanted in to.wanted() {
        let mut offset = wanted.offset;
        let mut buf = vec![0; piece];
        loop {
            let len = from.read(wanted.uid, offset, &mut buf)?;
            sent += len as u64;
            let complete = to.write(wanted.uid, offset, &buf[..len])?;
            offset += len as u64;
            if complete {
                break;
            }
        }
    }
    Ok(sent)
}

/// Returns a leader and its checkpoint in `/copy`.
fn leader(vfs: &MemVfs) -> (Store, Checkpoint) {
    let store = open_at(vfs, "/leader", 1, Mode::External).expect("opens");
    fill(&store, Mode::External, 60, b'l');
    store.set_floor(DATA, SequenceNumber(31)).expect("raises");
    fill(&store, Mode::External, 90, b'l');
    store.flush().expect("flushes");
    let copy = store.checkpoint(Path::new("/copy")).expect("copies");
    (store, copy)
}

/// Returns a follower with different content.
fn follower(vfs: &MemVfs) -> Store {
    let store = open_at(vfs, "/follower", 2, Mode::External).expect("opens");
    fill(&store, Mode::External, 40, b'f');
    store.flush().expect("flushes");
    store
}

fn stage(vfs: &MemVfs, store: &Store, copy: &Checkpoint) -> StagedSnapshot {
    let mut incoming = store.receive(copy.description()).expect("begins");
    send(copy, &mut incoming, 500).unwrap_or_else(|e| panic!("{vfs:?}: {e}"));
    incoming.finish().expect("complete")
}

#[test]
fn checkpoint_opens_as_an_independent_store() {
    for mode in [Mode::External, Mode::Wal] {
        let vfs = MemVfs::new(1);
        let store = open_at(&vfs, "/db", 1, mode).expect("opens");
        fill(&store, mode, 70, b'a');
        if mode == Mode::External {
            store.flush().expect("flushes");
        }
        let then = content(&store);
        let copy = store.checkpoint(Path::new("/copies/one")).expect("copies");
        copy.verify().expect("intact");
        assert_eq!(copy.position().index, 70, "{mode:?}: where it was");
        assert_eq!(copy.last_sequence(DATA), store.last_sequence(DATA), "{mode:?}");
        assert!(vfs.files().iter().all(|f| !f.starts_with("/copies/one/wal")), "no log");
        fill(&store, mode, 200, b'b');
        store.flush().expect("flushes");
        // The copy is durable independently of the original.
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        for table in copy.tables() {
            let count = copy.tables().iter().filter(|t| t.uid == table.uid).count();
            assert_eq!(count, 1, "{mode:?}: listed once");
        }
        let copied = open_at(&vfs, "/copies/one", 1, mode).expect("opens");
        assert_eq!(content(&copied), then, "{mode:?}: content at the checkpoint");
        copied.verify().expect("verifies");
        fill(&copied, mode, 300, b'c');
        copied.flush().expect("flushes");
        copied.verify().expect("verifies");
        if mode == Mode::Wal {
            // Once the copy has a WAL, losing it must be detected as corruption.
            let world = vfs.fork();
            let inside = |p: &PathBuf| p.starts_with("/copies/one/wal");
            for segment in vfs.files().into_iter().filter(inside) {
                world.unlink(&segment).expect("unlinks");
            }
            let lost = open_at(&world, "/copies/one", 1, mode).expect_err("the log is lost");
            assert_matches!(lost, Error::Corruption { .. }, "{lost}");
        }
        let original = open_at(&vfs, "/db", 1, mode).expect("opens");
        assert_eq!(original.visible_position().index, 200, "{mode:?}: the original advanced");
        original.verify().expect("verifies");
        let used = Checkpoint::open(Arc::new(vfs.clone()), Path::new("/copies/one"));
        assert_matches!(used, Err(Error::InvalidArgument(_)), "a store lives in it now: {used:?}");
        let refused = copy.remove().expect_err("a store is open in it");
        assert_matches!(refused, Error::Locked { .. }, "{refused}");
        let copy = original.checkpoint(Path::new("/copies/two")).expect("copies");
        copy.remove().expect("removed");
        assert!(vfs.files().iter().all(|f| !f.starts_with("/copies/two")), "nothing is left");
    }
}

#[test]
fn checkpoint_copies_across_file_systems() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", 1, Mode::External).expect("opens");
    fill(&store, Mode::External, 70, b'a');
    store.flush().expect("flushes");
    let far = Fault {
        ops: OpSet::LINKS,
        when: FaultWhen::Always,
        kind: FaultKind::CrossesDevices,
        path_contains: String::new(),
    };
    vfs.add_fault(far);
    let copy = store.checkpoint(Path::new("/far")).expect("copies");
    // A manifest's final note is not synced, since losing it is harmless.
    let far = |p: &&PathBuf| p.starts_with("/far") && !p.to_string_lossy().contains("MANIFEST");
    for path in vfs.files().iter().filter(far) {
        assert!(vfs.is_durable(path).expect("there"), "{}", path.display());
    }
    let table = vfs.files().into_iter().find(|p| p.starts_with("/db/sst")).expect("a table");
    vfs.flip(&table, 9, 1).expect("flips");
    copy.verify().expect("shares nothing");
    // A damaged table is not copied.
    let error = store.checkpoint(Path::new("/far2")).expect_err("damaged");
    assert_matches!(&error, Error::Corruption { file, .. } if *file == table, "{error}");
    assert!(vfs.files().iter().all(|p| !p.starts_with("/far2")), "nothing is left of it");
}

#[test]
fn checkpoint_rejects_a_damaged_store() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", 1, Mode::External).expect("opens");
    fill(&store, Mode::External, 70, b'a');
    store.flush().expect("flushes");
    let table = vfs.files().into_iter().find(|p| p.starts_with("/db/sst")).expect("a table");
    vfs.flip(&table, 9, 1).expect("flips");
    store.verify().expect_err("damaged");
    let error = store.checkpoint(Path::new("/copy")).expect_err("refused");
    assert_matches!(&error, Error::Corruption { file, .. } if *file == table, "{error}");
}

#[test]
fn transfer_resumes_after_crashes() {
    let vfs = MemVfs::new(1);
    let (store, copy) = leader(&vfs);
    let then = content(&store);
    let old = follower(&vfs);
    let (old_view, old_rows) = (old.view(), content(&old).1);
    let total: u64 = copy.tables().iter().map(|t| t.len).sum();
    // Send chunks of varying size from the requested offset, crashing after every third.
    let mut follower = Some(old);
    let mut sent = 0;
    for round in 0.. {
        let store = follower
            .take()
            .unwrap_or_else(|| open_at(&vfs, "/follower", 2, Mode::External).expect("opens"));
        let mut incoming = store.receive(copy.description()).expect("begins or resumes");
        let Some(wanted) = incoming.wanted().first().copied() else { break };
        let mut buf = vec![0; 300 + 50 * round];
        let len = copy.read(wanted.uid, wanted.offset, &mut buf).expect("reads");
        incoming.write(wanted.uid, wanted.offset, &buf[..len]).expect("takes");
        sent += len as u64;
        let again = incoming.write(wanted.uid, wanted.offset + 1_000_000, b"x");
        assert_matches!(again, Err(Error::InvalidArgument(_)), "out of order: {again:?}");
        if round % 3 == 2 {
            drop((incoming, store));
            vfs.crash(CrashPolicy::KEEP_ALL, round as u64);
        } else {
            drop(incoming);
            follower = Some(store);
        }
    }
    assert_eq!(sent, total, "nothing was sent twice");
    let _pinned = (old_view, old_rows);
    let store = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    let incoming = store.receive(copy.description()).expect("continues");
    let staged = incoming.finish().expect("complete");
    assert_eq!(staged.position().index, 90, "where the leader was");
    let view = store.view();
    let before = content(&store).1;
    let adopted = store.adopt(staged).expect("adopts");
    assert_eq!(content(&adopted), then, "the leader's content");
    assert_eq!(adopted.floor(DATA), SequenceNumber(31), "its floor");
    adopted.verify().expect("verifies");
    // A view of the old store remains readable and unchanged.
    let mut iter = view.iter(DATA, Unbounded, Unbounded).expect("opens");
    let mut rows = 0;
    while iter.next().expect("reads") {
        rows += 1;
    }
    assert_eq!(rows, before.keys().filter(|(p, _)| *p == DATA.0).count(), "the old view");
    assert!(vfs.files().iter().all(|f| !f.starts_with("/follower/incoming")), "nothing is left");
    fill(&adopted, Mode::External, 150, b'n');
    adopted.flush().expect("flushes");
    adopted.verify().expect("verifies");
    let last = content(&adopted);
    adopted.close().expect("closes");
    let again = open_at(&vfs, "/follower", 2, Mode::External).expect("opens");
    assert_eq!(content(&again), last, "after opening again");
}

#[test]
fn transfer_reuses_intact_local_tables() {
    let vfs = MemVfs::new(1);
    // Avoid compactions, so that the earlier tables stay.
    let lazy = Options { l0_trigger: 30, ..options(1, Mode::External) };
    let store = Store::open(Arc::new(vfs.clone()), Path::new("/leader"), lazy, Executor::Inline);
    let store = store.expect("opens");
    fill(&store, Mode::External, 90, b'l');
    store.flush().expect("flushes");
    let copy = store.checkpoint(Path::new("/copy")).expect("copies");
    let lazy = Options { l0_trigger: 30, ..options(2, Mode::External) };
    let first = Store::open(Arc::new(vfs.clone()), Path::new("/follower"), lazy, Executor::Inline);
    let first = first.expect("opens");
    let staged = stage(&vfs, &first, &copy);
    let adopted = first.adopt(staged).expect("adopts");
    write(&store, Mode::External, 91, b'l');
    store.flush().expect("flushes");
    let next = store.checkpoint(Path::new("/copy2")).expect("copies");
    let had = |uid| copy.tables().iter().any(|t| t.uid == uid);
    let new: Vec<_> = next.tables().iter().map(|t| t.uid).filter(|uid| !had(*uid)).collect();
    assert!(!new.is_empty() && new.len() < next.tables().len(), "some old, some new");
    let incoming = adopted.receive(next.description()).expect("begins");
    let wanted: Vec<_> = incoming.wanted().iter().map(|w| w.uid).collect();
    assert_eq!(wanted.len(), new.len(), "only the new ones: {wanted:?}");
    incoming.abort().expect("given up");
    let table = vfs
        .files()
        .into_iter()
        .filter(|p| p.starts_with("/follower/sst"))
        .find(|p| {
            let digest = lsm_store::checksum::digest(&vfs.content(p).expect("there"));
            next.tables().iter().any(|t| t.digest == digest)
        })
        .expect("a table of both");
    // The hard link also damages the leader's table; this only checks that the damage is detected.
    vfs.flip(&table, 7, 1).expect("flips");
    let incoming = adopted.receive(next.description()).expect("begins");
    assert_eq!(incoming.wanted().len(), new.len() + 1, "the damaged one is wanted, too");
}

#[test]
fn verify_table_detects_later_damage() {
    let vfs = MemVfs::new(1);
    let (_store, copy) = leader(&vfs);
    let tables = copy.tables();
    let sound = |copy: &Checkpoint| {
        tables.iter().filter(|table| copy.verify_table(table.uid).is_ok()).count()
    };
    assert_eq!(sound(&copy), tables.len(), "as it was made");
    let file = vfs.files().into_iter().find(|p| p.starts_with("/copy/sst")).expect("a table");
    vfs.flip(&file, 9, 1).expect("flips");
    assert_eq!(sound(&copy), tables.len() - 1, "one is damaged");
    let error = tables.iter().find_map(|table| copy.verify_table(table.uid).err());
    assert_matches!(&error, Some(Error::Corruption { file: named, .. }) if *named == file);
    let error = copy.verify_table(77).expect_err("no such table");
    assert_matches!(error, Error::InvalidArgument(_), "{error}");
}

#[test]
fn corrupt_table_is_requested_again() {
    let vfs = MemVfs::new(1);
    let (_store, copy) = leader(&vfs);
    let store = follower(&vfs);
    let mut incoming = store.receive(copy.description()).expect("begins");
    let wanted = incoming.wanted()[0];
    let mut bytes = vec![0; usize::try_from(wanted.len).expect("small")];
    copy.read(wanted.uid, 0, &mut bytes).expect("reads");
    bytes[5] ^= 1;
    let error = incoming.write(wanted.uid, 0, &bytes).expect_err("one bit");
    assert_matches!(error, Error::Corruption { .. }, "{error}");
    assert_eq!(incoming.wanted()[0], wanted, "from its beginning");
    bytes[5] ^= 1;
    assert!(incoming.write(wanted.uid, 0, &bytes).expect("right"), "complete");
    let error = incoming.finish().expect_err("not all is here");
    assert_matches!(error, Error::InvalidArgument(_), "{error}");
    for bit in (0..copy.description().len() * 8).step_by(5) {
        let mut bad = copy.description().to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        let refused = store.receive(&bad).expect_err("flipped bit");
        assert_matches!(refused, Error::Corruption { .. }, "bit {bit}: {refused}");
    }
}

#[test]
#[ignore = "slow"]
fn checkpoint_is_atomic_across_crashes() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", 1, Mode::External).expect("opens");
    fill(&store, Mode::External, 70, b'a');
    store.flush().expect("flushes");
    let then = content(&store);
    vfs.record();
    store.checkpoint(Path::new("/copies/one")).expect("copies");
    let worlds = vfs.take_recorded();
    assert!(worlds.len() > 20, "{} places to crash at", worlds.len());
    let mut complete = 0;
    for (at, world) in worlds.iter().enumerate() {
        for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
            let context = format!("crash before call {at}, {policy:?}");
            let world = world.fork();
            world.crash(policy, seed);
            let copy = Checkpoint::open(Arc::new(world.clone()), Path::new("/copies/one"));
            if let Ok(copy) = copy {
                complete += 1;
                copy.verify().unwrap_or_else(|e| panic!("{context}: {e}"));
                let copied = open_at(&world, "/copies/one", 1, Mode::External);
                let copied = copied.unwrap_or_else(|e| panic!("{context}: {e}"));
                assert_eq!(content(&copied), then, "{context}");
            }
            let original = open_at(&world, "/db", 1, Mode::External);
            let original = original.unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(content(&original), then, "{context}: the original");
            original.verify().unwrap_or_else(|e| panic!("{context}: {e}"));
        }
    }
    assert!(complete > 0, "some crash comes after the marker");
}

#[test]
fn failed_checkpoint_can_be_retried() {
    let good = MemVfs::new(1);
    let store = open_at(&good, "/db", 1, Mode::External).expect("opens");
    fill(&store, Mode::External, 70, b'a');
    store.flush().expect("flushes");
    let then = content(&store);
    store.close().expect("closes");
    let calls = {
        let vfs = good.fork();
        let store = open_at(&vfs, "/db", 1, Mode::External).expect("opens");
        let before = vfs.calls();
        store.checkpoint(Path::new("/copy")).expect("copies");
        vfs.calls() - before
    };
    for kind in [FaultKind::Io, FaultKind::NoSpace] {
        for call in (0..calls).step_by(stride()) {
            let context = format!("call {call} of {calls} fails with {kind:?}");
            let vfs = good.fork();
            let store = open_at(&vfs, "/db", 1, Mode::External).expect("opens");
            vfs.add_fault(Fault::at_call(vfs.calls() + call, kind));
            let made = store.checkpoint(Path::new("/copy"));
            vfs.clear_faults();
            let made = match made {
                Ok(copy) => copy,
                Err(_) => match store.checkpoint(Path::new("/copy-2")) {
                    Ok(copy) => copy,
                    // The snapshot ID is reserved in the store's manifest, and a failure there poisons the store.
                    Err(Error::Poisoned { .. }) => continue,
                    Err(e) => panic!("{context}: again: {e}"),
                },
            };
            made.verify().unwrap_or_else(|e| panic!("{context}: {e}"));
            let copied = open_at(&vfs, &made.dir().to_string_lossy(), 1, Mode::External);
            let copied = copied.unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(content(&copied), then, "{context}");
            assert_eq!(content(&store), then, "{context}: the original");
        }
    }
}
