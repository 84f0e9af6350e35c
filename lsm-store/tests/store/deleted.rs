//! Reads skip runs of deleted keys, and never a key that has a value.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lsm_store::rng::SplitMix64;
use lsm_store::vfs::MemVfs;
use lsm_store::{
    Executor, Iter, Keep, KeyRange, Op, Options, PartitionId, PartitionOptions, Position, Run,
    SequenceNumber, Store, View, perf,
};

use crate::seeds::{index, replay, seeds};

const DATA: PartitionId = PartitionId(0);

fn open() -> Store {
    open_with_id(3)
}

fn open_with_id(store_id: u128) -> Store {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options { memtable_bytes: 64 << 10, ..Options::new(store_id, partitions) };
    Store::open(Arc::new(MemVfs::new(1)), Path::new("/db"), options, Executor::Inline)
        .expect("opens")
}

fn begin(store: &Store) -> Run {
    let index = store.visible_position().index + 1;
    let mut run = store.begin_run(Position { index, ..Position::default() }).expect("begins");
    run.apply(DATA, SequenceNumber(index), &[]).expect("applies");
    run
}

fn apply(run: &mut Run, n: u64, is_put: bool) {
    let key = &n.to_be_bytes();
    let op = if is_put { Op::Put { key, value: b"v" } } else { Op::Delete { key } };
    run.apply_more(DATA, &[op]).expect("applies");
}

fn write(store: &Store, keys: impl IntoIterator<Item = u64>, is_put: bool) {
    let mut run = begin(store);
    keys.into_iter().for_each(|n| apply(&mut run, n, is_put));
    run.publish().expect("publishes");
}

fn keys(mut iter: Iter, backward: bool) -> Vec<u64> {
    let mut keys = Vec::new();
    while if backward { iter.prev() } else { iter.next() }.expect("moves") {
        keys.push(u64::from_be_bytes(iter.key().try_into().expect("8 bytes")));
    }
    keys.sort_unstable();
    keys
}

fn all(view: &View) -> Iter {
    view.iter(DATA, Unbounded, Unbounded).expect("opens")
}

/// Returns a store with this many tombstones, whose range has been recorded as empty.
fn emptied(count: u64) -> Store {
    let store = open();
    write(&store, 0..count, false);
    let skipped = |_| perf::measure(|| keys(all(&store.view()), false)).1.deletes_skipped;
    let skipped = [0, 1, 2].map(skipped);
    assert_matches!(skipped, [first, _, ..=32] if first == count);
    store
}

#[test]
fn cost_of_a_queue_or_lock_is_independent_of_its_history() {
    for (is_random, backward) in [(false, false), (false, true), (true, false), (true, true)] {
        let (store, mut rng) = (open(), SplitMix64::new(1));
        let mut skipped = 0;
        for round in 0..3000 {
            let n = if is_random { rng.next_u64() } else { round };
            write(&store, [n], true);
            let (found, cost) = perf::measure(|| keys(all(&store.view()), backward));
            assert_eq!(found, [n], "round {round}");
            skipped += cost.deletes_skipped;
            write(&store, [n], false);
        }
        // Without skipping, the average is 1500.
        assert!(skipped / 3000 < 150, "random: {is_random}, backward: {backward}: {skipped}");
    }
}

#[test]
fn put_that_a_reader_cannot_see_is_not_skipped_later() {
    let store = open();
    write(&store, 0..200, false);
    let old = store.view();
    write(&store, [100], true);
    for _ in 0..3 {
        assert_eq!(keys(all(&old), false), [0; 0], "before the put");
    }
    assert_eq!(keys(all(&store.view()), false), [100]);
}

#[test]
fn put_behind_an_iterator_of_its_own_run_is_not_skipped_later() {
    let store = open();
    write(&store, 0..200, false);
    // The memtable is empty when the iterators are created, so they never see the put.
    store.flush().expect("flushes");
    let mut run = begin(&store);
    let early = [0, 1].map(|_| run.iter(DATA, Unbounded, Unbounded).expect("opens"));
    apply(&mut run, 100, true);
    early.into_iter().for_each(|iter| assert_eq!(keys(iter, false), [0; 0]));
    run.publish().expect("publishes");
    assert_eq!(keys(all(&store.view()), false), [100]);
}

#[test]
fn history_is_not_skipped() {
    let store = open();
    write(&store, [100], true);
    let old = store.view();
    write(&store, (0..200).filter(|n| *n != 100), false);
    let later = store.view();
    write(&store, [100], false);
    (0..3).for_each(|_| assert_eq!(keys(all(&store.view()), false), [0; 0]));
    assert_eq!([old, later].map(|view| keys(all(&view), false)), [[100], [100]]);
}

#[test]
fn ingested_keys_are_not_skipped() {
    let (store, other) = (emptied(200), open_with_id(4));
    write(&other, [100], true);
    let bound = |n: u64| n.to_be_bytes().to_vec();
    let range = KeyRange { partition: DATA, start: bound(100), end: Some(bound(101)) };
    let export =
        other.export_range(&range, SequenceNumber(1), Path::new("/export")).expect("exports");
    let mut incoming = store.receive(export.description()).expect("begins");
    for wanted in incoming.wanted() {
        let mut bytes = vec![0; usize::try_from(wanted.len).expect("small")];
        export.read(wanted.uid, 0, &mut bytes).expect("reads");
        incoming.write(wanted.uid, 0, &bytes).expect("takes");
    }
    store.excise_and_ingest(&incoming.finish().expect("complete")).expect("ingests");
    assert_eq!(keys(all(&store.view()), false), [100]);
}

#[test]
fn matches_model() {
    const KEYS: u64 = 600;
    for seed in seeds(20) {
        let (store, mut rng) = (emptied(KEYS), SplitMix64::new(seed));
        let (mut live, mut views) = (BTreeSet::new(), vec![(store.view(), BTreeSet::new())]);
        for step in 0..400 {
            let context =
                format!("step {step}: {}", replay(seed, "store", "deleted::matches_model"));
            let check = |rng: &mut SplitMix64,
                         live: &BTreeSet<u64>,
                         open: &dyn Fn(Bounds<'_>) -> Iter| {
                let (low, high) = (rng.below(KEYS), KEYS - rng.below(KEYS / 4));
                let (low, high) = if rng.chance(1, 2) { (low.min(high), high) } else { (0, KEYS) };
                let iter = open((Included(&low.to_be_bytes()), Excluded(&high.to_be_bytes())));
                let expected: Vec<u64> = live.range(low..high).copied().collect();
                assert_eq!(keys(iter, rng.chance(1, 2)), expected, "{context}");
            };
            let mut run = begin(&store);
            for _ in 0..rng.below(4) {
                let doomed = live.iter().nth(index(&mut rng, 6)).copied();
                let n = doomed.unwrap_or_else(|| rng.below(KEYS));
                apply(&mut run, n, doomed.is_none());
                if doomed.is_none() {
                    live.insert(n);
                } else {
                    live.remove(&n);
                }
                check(&mut rng, &live, &|(low, high)| run.iter(DATA, low, high).expect("opens"));
                let (view, then) = &views[views.len() - 1 - index(&mut rng, views.len().min(4))];
                check(&mut rng, then, &|(low, high)| view.iter(DATA, low, high).expect("opens"));
            }
            run.publish().expect("publishes");
            views.push((store.view(), live.clone()));
            if rng.chance(1, 50) {
                store.flush().expect("flushes");
            }
        }
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

#[test]
fn concurrent_readers_miss_no_key() {
    const KEYS: u64 = 400;
    // Each batch after the first moves the only live key.
    let live_at: BTreeMap<u64, u64> = (2..4000).map(|at| (at, at * 7919 % KEYS)).collect();
    let (store, is_done) = (emptied(KEYS), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for backward in [false, true] {
            let (store, is_done, live_at) = (&store, &is_done, &live_at);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let view = store.view();
                    let expected = Vec::from_iter(live_at.get(&view.sequence(DATA).0).copied());
                    assert_eq!(keys(all(&view), backward), expected, "{:?}", view.position());
                }
            });
        }
        for (at, n) in &live_at {
            let mut run = begin(&store);
            live_at.get(&(at - 1)).into_iter().for_each(|before| apply(&mut run, *before, false));
            apply(&mut run, *n, true);
            run.publish().expect("publishes");
        }
        is_done.store(true, Ordering::Relaxed);
    });
}
