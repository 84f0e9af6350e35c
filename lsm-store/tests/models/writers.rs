//! Checks the commit queue under many random schedules of a few writers.
//!
//! `LSM_STORE_SCHEDULES` sets the number of schedules. A failing one is printed for use with `shuttle::replay`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use shuttle::thread;

use crate::queue::{Answers, CommitQueue, Items, Stages};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Item {
    id: usize,
    sync: bool,
    /// True if the log rejects the item for lack of space.
    refused: bool,
}

/// An item's index in the log, or `None` if it was rejected.
type Outcome = Option<usize>;

/// A model log. It relies on the queue for mutual exclusion within each stage, and asserts it.
#[derive(Debug, Default)]
struct Model {
    log: parking_lot::Mutex<Vec<Item>>,
    synced: AtomicUsize,
    applied: AtomicUsize,
    in_log: AtomicBool,
    in_sync: AtomicBool,
    in_apply: AtomicBool,
    /// A sync completes only after this many items have been applied.
    sync_ends_at: usize,
    syncs: AtomicUsize,
}

/// Runs a stage with yields around it, asserting that no other thread is in the same stage.
fn alone<T>(stage: &AtomicBool, name: &str, work: impl FnOnce() -> T) -> T {
    assert!(!stage.swap(true, SeqCst), "two at once {name}");
    thread::yield_now();
    let done = work();
    thread::yield_now();
    stage.store(false, SeqCst);
    done
}

impl Model {
    fn append(&self, items: &Items<'_, Item, Outcome>) -> Result<usize, Answers<Outcome>> {
        alone(&self.in_log, "log", || {
            if items.iter().any(|item| item.refused) {
                return Err(items.answer(|| None));
            }
            let mut log = self.log.lock();
            let first = log.len();
            log.extend(items.iter());
            Ok(first)
        })
    }
}

impl Stages for Model {
    type Item = Item;
    type Outcome = Outcome;
    /// The index of the first item and the number of items.
    type Logged = (usize, usize);

    fn bytes(&self, _: &Item) -> usize {
        60 << 10
    }

    fn wants_sync(&self, item: &Item) -> bool {
        item.sync
    }

    fn log(&self, items: Items<'_, Item, Outcome>) -> Result<(usize, usize), Answers<Outcome>> {
        self.append(&items).map(|first| (first, items.iter().count()))
    }

    fn log_more(
        &self,
        logged: &mut (usize, usize),
        items: Items<'_, Item, Outcome>,
    ) -> Result<(), Answers<Outcome>> {
        let first = self.append(&items)?;
        assert_eq!(first, logged.0 + logged.1, "the group is contiguous");
        logged.1 += items.iter().count();
        Ok(())
    }

    fn sync(&self, logged: &mut (usize, usize)) {
        alone(&self.in_sync, "sync", || {
            let end = self.log.lock().len();
            assert!(end >= logged.0 + logged.1, "logged before the sync");
            let mut turns = 0;
            while self.applied.load(SeqCst) < self.sync_ends_at {
                turns += 1;
                assert!(turns < 10_000, "a writer waits for an unrelated sync");
                thread::yield_now();
            }
            self.synced.store(end, SeqCst);
            self.syncs.fetch_add(1, SeqCst);
        });
    }

    fn apply(&self, logged: (usize, usize), items: Items<'_, Item, Outcome>) -> Answers<Outcome> {
        alone(&self.in_apply, "apply", || {
            let (first, count) = logged;
            assert_eq!(self.applied.load(SeqCst), first, "in the order of the log");
            assert_eq!(items.iter().count(), count, "all that were logged");
            let log = self.log.lock().clone();
            for (place, item) in (first..).zip(items.iter()) {
                assert_eq!(log.get(place), Some(item), "each at its place");
                assert!(!item.sync || self.synced.load(SeqCst) > place, "{item:?} is not synced");
            }
            self.applied.store(first + count, SeqCst);
            let mut place = first..;
            items.answer(|| place.next())
        })
    }

    fn broken(&self) -> Outcome {
        unreachable!("no stage panics")
    }
}

fn schedules() -> usize {
    let asked = std::env::var("LSM_STORE_SCHEDULES");
    asked.ok().and_then(|count| count.parse().ok()).unwrap_or(5_000)
}

/// Commits an item and checks the outcome.
fn commit(queue: &CommitQueue<Item, Outcome>, model: &Model, item: Item) {
    let outcome = queue.commit(model, item);
    let Some(place) = outcome else {
        // An item in a rejected group must not be in the log.
        assert!(!model.log.lock().contains(&item), "{item:?} was refused but logged");
        return;
    };
    assert_eq!(model.log.lock().get(place), Some(&item), "{item:?} is at the returned index");
    assert!(model.applied.load(SeqCst) > place, "{item:?} returned before it was applied");
    assert!(!item.sync || model.synced.load(SeqCst) > place, "{item:?} returned before its sync");
}

/// Runs one thread per writer. Each flag is an item to commit, and says whether it requests a sync.
fn write_all(writers: &'static [&'static [bool]], refused: Option<usize>) {
    let queue = Arc::new(CommitQueue::default());
    let model = Arc::new(Model::default());
    let mut next = 0;
    let threads: Vec<_> = writers
        .iter()
        .map(|items| {
            let (queue, model) = (Arc::clone(&queue), Arc::clone(&model));
            let first = next;
            next += items.len();
            thread::spawn(move || {
                for (id, sync) in (first..).zip(*items) {
                    let refused = refused == Some(id);
                    commit(&queue, &model, Item { id, sync: *sync, refused });
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("a writer ends well");
    }
    let log = model.log.lock();
    assert_eq!(model.applied.load(SeqCst), log.len(), "all that was logged is applied");
    assert!(refused.is_some() || log.len() == next, "all were logged");
    let syncs = log.iter().filter(|item| item.sync).count();
    assert!(model.syncs.load(SeqCst) <= syncs, "no sync without need");
}

#[test]
fn synced_writers_commit_in_order() {
    shuttle::check_random(
        || write_all(&[&[true, true], &[true, true], &[true, true]], None),
        schedules(),
    );
}

#[test]
#[ignore = "slow"]
fn mixed_writers_commit_in_order() {
    shuttle::check_random(
        || write_all(&[&[true, false], &[false, true, false], &[false, false]], None),
        schedules(),
    );
    shuttle::check_pct(
        || write_all(&[&[true, false], &[false, true], &[false, false], &[true]], None),
        schedules(),
        3,
    );
}

#[test]
fn rejected_item_blocks_no_writer() {
    shuttle::check_random(
        || write_all(&[&[true, true], &[false, true], &[true, false]], Some(2)),
        schedules(),
    );
}

#[test]
fn buffered_write_does_not_wait_for_a_later_sync() {
    shuttle::check_random(
        || {
            let queue = Arc::new(CommitQueue::default());
            // The sync completes only after both buffered items are applied, so waiting for it would deadlock.
            let model = Arc::new(Model { sync_ends_at: 2, ..Model::default() });
            let item = |id, sync| Item { id, sync, refused: false };
            let spawn = |item| {
                let (queue, model) = (Arc::clone(&queue), Arc::clone(&model));
                thread::spawn(move || commit(&queue, &model, item))
            };
            let first = spawn(item(0, false));
            let second = spawn(item(1, false));
            while model.log.lock().len() < 2 {
                thread::yield_now();
            }
            let last = spawn(item(2, true));
            for thread in [first, second, last] {
                thread.join().expect("a writer ends well");
            }
        },
        schedules(),
    );
}
