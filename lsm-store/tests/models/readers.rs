//! Checks visibility for one writer and one reader, under every schedule and every reordering that the memory model
//! allows.

use loom::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use loom::sync::{Arc, Mutex};
use loom::thread;
use lsm_store::Position;

use crate::options::Keep;
use crate::retention::Retention;
use crate::visible::{Visible, VisibleCell};

/// Returns the state of publish `n`. Every field is derived from `n`, so torn reads are detectable.
fn publish(n: u64) -> Visible {
    let position = Position { index: n, term: n + 10, extra: n.to_le_bytes().to_vec() };
    Visible { position, sequences: vec![n, n + 100] }
}

fn check(model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(model);
}

#[test]
fn loads_are_atomic_and_monotonic() {
    check(|| {
        let cell = Arc::new(VisibleCell::new(&publish(0)));
        let writer = {
            let cell = Arc::clone(&cell);
            thread::spawn(move || {
                for n in 1..=2 {
                    let Visible { position, sequences } = publish(n);
                    cell.publish(&position, &sequences);
                }
            })
        };
        let first = cell.load();
        assert_eq!(first, publish(first.position.index), "of one publish");
        let second = cell.sequence(1);
        assert!(second >= first.sequence(1), "{second} after {}", first.sequence(1));
        writer.join().expect("no panic");
        assert_eq!(cell.load(), publish(2), "the last");
    });
}

#[test]
fn publish_makes_earlier_writes_visible() {
    check(|| {
        let cell = Arc::new(VisibleCell::new(&publish(0)));
        let memtable = Arc::new(AtomicU64::new(0));
        let writer = {
            let (cell, memtable) = (Arc::clone(&cell), Arc::clone(&memtable));
            thread::spawn(move || {
                for n in 1..=2 {
                    memtable.store(n, Ordering::Relaxed);
                    let Visible { position, sequences } = publish(n);
                    cell.publish(&position, &sequences);
                }
            })
        };
        let seen = cell.sequence(0);
        let found = memtable.load(Ordering::Relaxed);
        assert!(found >= seen, "number {seen} is visible, its write is not: {found}");
        let index = cell.index();
        assert!(index >= seen, "position {index} after number {seen}");
        writer.join().expect("no panic");
    });
}

/// A model store with one key that retains only its newest version. Sets of versions are bitmasks.
struct Store {
    visible: VisibleCell,
    retention: Mutex<Retention>,
    /// 0: the first memtable. 1: the frozen first memtable and the second. 2: the table merged from both.
    superversion: AtomicUsize,
    memtables: [AtomicU64; 2],
    table: AtomicU64,
}

impl Store {
    fn new() -> Self {
        Self {
            visible: VisibleCell::new(&publish(0)),
            retention: Mutex::new(Retention::new(std::iter::once((Keep::NewestOnly, 0)))),
            superversion: AtomicUsize::new(0),
            memtables: [AtomicU64::new(0), AtomicU64::new(0)],
            table: AtomicU64::new(0),
        }
    }

    fn write(&self, memtable: usize, version: u64) {
        let before = self.memtables[memtable].load(Ordering::Relaxed);
        self.memtables[memtable].store(before | 1 << version, Ordering::Relaxed);
        let Visible { position, sequences } = publish(version);
        self.visible.publish(&position, &sequences);
    }

    /// Writes a version to each memtable, then merges both and drops the invisible versions.
    fn live(&self) {
        self.write(0, 1);
        self.superversion.store(1, Ordering::Release);
        self.write(1, 2);
        let bound = self.retention.lock().expect("no panic").bound_now(0, &self.visible);
        let all = self.versions(1);
        let hidden = (1_u64 << newest(all, bound)) - 1;
        self.table.store(all & !hidden, Ordering::Relaxed);
        self.superversion.store(2, Ordering::Release);
    }

    fn load(&self) -> usize {
        self.superversion.load(Ordering::Acquire)
    }

    fn versions(&self, superversion: usize) -> u64 {
        let [first, second] = self.memtables.each_ref().map(|m| m.load(Ordering::Relaxed));
        match superversion {
            0 => first,
            1 => first | second,
            _ => self.table.load(Ordering::Relaxed),
        }
    }
}

/// Returns the newest version at or below `at`, or 0 if there is none.
fn newest(versions: u64, at: u64) -> u64 {
    (1..=at).rev().find(|version| versions & 1 << version != 0).unwrap_or(0)
}

/// Runs `read` concurrently with the store's writes and merge.
fn beside_a_job(read: fn(&Store)) {
    check(move || {
        let store = Arc::new(Store::new());
        let writer = {
            let store = Arc::clone(&store);
            thread::spawn(move || store.live())
        };
        read(&store);
        writer.join().expect("no panic");
    });
}

#[test]
fn read_survives_concurrent_freeze_and_merge() {
    beside_a_job(|store| {
        let (superversion, at) = store.visible.newest(0, || store.load(), |a, b| a == b);
        assert_eq!(newest(store.versions(superversion), at), at, "in superversion {superversion}");
    });
}

#[test]
fn view_survives_concurrent_freeze_and_merge() {
    beside_a_job(|store| {
        let pinned = store.retention.lock().expect("no panic").pin_visible(&store.visible);
        let (at, superversion) = (pinned.sequence(0), store.load());
        assert_eq!(newest(store.versions(superversion), at), at, "in superversion {superversion}");
    });
}
