//! Watch events are the same from the cache and from history, and survive a compaction.

use std::{assert_matches, cell::Cell};

use kv_types::Revision;
use lsm_store::{Store, perf};

use super::*;
use crate::{ResponseAccount, read::events::HistoryPin, response_size::memory_bytes};

fn request(after: Revision) -> WatchRequest {
    let ranges = vec![KeyRange { start: Bytes::new(), end: None }];
    WatchRequest { ranges, after, previous: true, wait_ms: 0 }
}

/// Reads all events after a revision, page by page.
fn events(
    reader: &StateReader,
    mut after: Revision,
    pin: Option<&HistoryPin>,
) -> Result<Vec<Change>, Fault> {
    let mut all = Vec::new();
    while after < reader.applied().revision {
        let Response::Changes { revision, changes } =
            reader.changes_until(&request(after), pin, None)?
        else {
            unreachable!("a watch returns changes")
        };
        all.extend(changes);
        after = revision;
    }
    Ok(all)
}

fn untagged(operation: WriteOperation) -> Logged {
    Logged { stamp_ms: 0, request: Some(WriteRequest { tag: None, operation }) }
}

fn put(key: &'static str) -> Logged {
    let (key, value, condition) = (key.into(), "v".into(), Condition::Always);
    untagged(WriteOperation::Put { key, value, condition, return_previous: false })
}

/// Deletes `z`, puts `m`, deletes `a` and puts `b`.
fn mixed_transaction() -> Logged {
    let delete = |key: &'static str| TransactionOperation::Delete {
        key: key.into(),
        return_previous: false,
    };
    let put = |key: &'static str| TransactionOperation::Put {
        key: key.into(),
        value: "new".into(),
        lease: LeaseId::NONE,
        return_previous: false,
    };
    let then = vec![delete("z"), put("m"), delete("a"), put("b")];
    untagged(WriteOperation::Transaction(Transaction {
        when: Vec::new(),
        then,
        otherwise: Vec::new(),
    }))
}

fn keys(changes: &[Change]) -> String {
    changes.iter().map(|change| String::from_utf8_lossy(&change.key)).collect()
}

fn with_pages_of_several_events(applier: &Applier) -> StateReader {
    let mut reader = applier.reader();
    reader.page_bytes_max = 2_000;
    reader
}

fn drop_compacted_versions(applier: &mut Applier, store: &Store) {
    applier.handle::<()>(ApplyJob::Flush);
    store.compact_all().unwrap();
}

#[test]
fn cache_and_history_return_the_same_events_in_the_same_order() {
    let mut mixed_revisions = 0;
    for seed in (0..40).step_by(2) {
        let mut generator = Generator::new(seed);
        let log: Vec<Logged> = (1..=300).map(|index| generator.next(index).0).collect();
        let [mut watched, mut idle_runs] = [0, 1].map(|_| open(&MemVfs::new(seed), 1, 3000));
        watched.reader().changes_until(&request(Revision(1)), None, None).unwrap();
        apply(&mut watched, &log, 1, 300).unwrap();
        apply(&mut idle_runs, &log, 1, 300).unwrap();
        assert!(watched.reader().recent_changes(&request(Revision(1))).is_some(), "seed {seed}");
        assert!(idle_runs.reader().recent_changes(&request(Revision(1))).is_none(), "seed {seed}");

        let cached = events(&watched.reader(), Revision(1), None).unwrap();
        assert_eq!(events(&idle_runs.reader(), Revision(1), None).unwrap(), cached, "seed {seed}");
        let revisions = cached.chunk_by(|a, b| a.revision == b.revision);
        mixed_revisions += revisions.filter(|it| !it.is_sorted_by_key(|it| &it.key)).count();
    }
    assert!(mixed_revisions > 10, "only {mixed_revisions} revisions are not in key order");
}

#[test]
fn watch_far_behind_in_the_cache_gets_its_events_without_a_long_inline_scan() {
    let other = |n| TransactionOperation::Put {
        key: format!("other/{n}").into(),
        value: Bytes::new(),
        lease: LeaseId::NONE,
        return_previous: false,
    };
    let others = || {
        let then = (0..100).map(other).collect();
        untagged(WriteOperation::Transaction(Transaction { then, ..Transaction::default() }))
    };
    let mut log = vec![put("a/1")];
    log.extend(std::iter::repeat_with(others).take(10));
    log.extend([
        put("b"),
        put("a/1"),
        untagged(WriteOperation::Compact { revision: Revision(14) }),
    ]);
    let mut applier = open(&MemVfs::new(1), 1, 1 << 20);
    let reader = with_pages_of_several_events(&applier);
    reader.changes_until(&request(Revision(1)), None, None).unwrap();
    apply(&mut applier, &log[..13], 1, 13).unwrap();

    let narrow = WatchRequest { ranges: vec![KeyRange::prefix("a/")], ..request(Revision(1)) };
    assert!(reader.recent_changes(&narrow).is_none());
    let (mut changes, revision) = (events(&reader, Revision(1), None).unwrap(), 14);
    changes.retain(|change| change.key.starts_with(b"a/"));
    assert_eq!(keys(&changes), "a/1a/1");
    let expected = Ok(Response::Changes { revision: Revision(revision), changes });
    assert_eq!(reader.changes_until(&narrow, None, None), expected, "from history");
    apply(&mut applier, &log, 14, 1).unwrap();
    assert_eq!(
        reader.changes_until(&narrow, None, None),
        expected,
        "from the cache, after a compaction"
    );
}

#[test]
fn changes_from_the_memtables_equal_those_of_a_blocking_read_and_need_no_io() {
    let (mut served, mut declined) = (0, 0);
    for seed in (0..20).step_by(2) {
        let mut generator = Generator::new(seed);
        let (log, _responses) = generator.log(200);
        let has_blobs = seed % 4 == 0;
        let mut applier =
            if has_blobs { open_separated } else { open }(&MemVfs::new(seed), 1, 1 << 20);
        let reader = with_pages_of_several_events(&applier);
        for logged in &log {
            let (index, revision) = (applier.applied().index.0, applier.applied().revision);
            let revision = (revision - generator.rng.below(8)).max(Revision(1));
            let compact = untagged(WriteOperation::Compact { revision });
            let logged = if generator.rng.chance(1, 10) { &compact } else { logged };
            applier.apply::<()>(&[logged.entry(index + 1)], &[]).unwrap();
            if generator.rng.chance(1, 20) {
                drop_compacted_versions(&mut applier, &reader.engine());
            }
            reader.event_cache.clear();
            let request = WatchRequest {
                ranges: vec![only(&generator.key())],
                previous: generator.rng.chance(1, 2),
                ..request(applier.applied().revision - (1 + generator.rng.below(12)))
            };
            let (found, cost) = perf::measure(|| reader.changes_in_memory(&request));
            // A previous value in a blob file may come from the page cache, which does not block either.
            assert!(cost.blocks_read <= u64::from(has_blobs), "seed {seed}: {request:?}");
            let Some((changes, revision)) = found else {
                declined += 1;
                continue;
            };
            served += changes.len();
            let found = Ok(Response::Changes { revision, changes });
            assert_eq!(
                found,
                reader.changes_until(&request, None, None),
                "seed {seed}: {request:?}"
            );
        }
    }
    assert!(served > 200 && declined > 200, "{served} events, {declined} requests declined");
}

#[test]
fn event_at_the_compaction_revision_is_left_to_the_read_with_the_pin() {
    let mut applier = open(&MemVfs::new(1), 1, 1 << 20);
    let log = [put("a"), put("a"), untagged(WriteOperation::Compact { revision: Revision(3) })];
    apply(&mut applier, &log, 1, 1).unwrap();
    let reader = applier.reader();
    let pin = reader.pin_history();
    apply(&mut applier, &log, 2, 2).unwrap();
    let request = WatchRequest { ranges: vec![only(&"a".into())], ..request(Revision(2)) };
    assert_eq!(reader.changes_in_memory(&request), None);
    assert!(events(&reader, Revision(2), Some(&pin)).unwrap()[0].previous.is_some());
}

#[test]
fn long_history_of_a_key_is_left_to_a_reader_thread() {
    let mut applier = open_with(&MemVfs::new(1), 1, 1 << 20, &Limits::default());
    apply(&mut applier, &vec![put("a"); 1_000], 1, 1_000).unwrap();
    let events = |after| {
        let request = WatchRequest { ranges: vec![only(&"a".into())], ..request(after) };
        applier.reader().changes_in_memory(&request).map(|(changes, _)| changes.len())
    };
    assert_eq!((events(Revision(1)), events(Revision(901))), (None, Some(100)));
}

#[test]
fn a_watch_can_start_at_the_compaction_revision_even_after_a_restart() {
    let vfs = MemVfs::new(1);
    let mut applier = open(&vfs, 1, 1 << 20);
    let compact = untagged(WriteOperation::Compact { revision: Revision(5) });
    let log = [put("a"), put("m"), put("z"), mixed_transaction(), put("m"), compact];
    apply(&mut applier, &log, 1, 6).unwrap();
    let store = applier.reader().engine();
    drop_compacted_versions(&mut applier, &store);
    drop((applier, store));

    let reader = open(&vfs, 2, 1 << 20).reader();
    let changes = events(&reader, Revision(4), None).unwrap();
    assert_eq!(keys(&changes), "azmbm");
    let has_previous: Vec<bool> = changes.iter().map(|it| it.previous.is_some()).collect();
    assert_eq!(has_previous, [false, false, false, false, true]);
    assert_eq!(
        events(&reader, Revision(3), None),
        Err(Fault::Compacted { requested: Revision(3), oldest: Revision(5) })
    );
}

#[test]
fn a_pin_keeps_compacted_events_readable() {
    let mut applier = open(&MemVfs::new(1), 1, 1 << 20);
    let compact = untagged(WriteOperation::Compact { revision: Revision(6) });
    let log = [put("a"), put("m"), put("z"), mixed_transaction(), put("m"), compact];
    apply(&mut applier, &log, 1, 3).unwrap();
    let reader = applier.reader();
    let pin = reader.pin_history();
    apply(&mut applier, &log, 4, 3).unwrap();
    drop_compacted_versions(&mut applier, &reader.engine());

    let changes = events(&reader, Revision(4), Some(&pin)).unwrap();
    assert_eq!(keys(&changes), "azmbm");
    assert_eq!(changes.iter().filter(|it| it.previous.is_some()).count(), 4);
    assert_matches!(events(&reader, Revision(3), Some(&pin)), Err(Fault::Compacted { .. }));
    assert_matches!(events(&reader, Revision(4), None), Err(Fault::Compacted { .. }));
}

#[test]
fn previous_values_beyond_the_cache_of_the_write_set_reach_watchers() {
    let value = Bytes::from(vec![7; 600 << 10]);
    let put = |key: &'static str| TransactionOperation::Put {
        key: key.into(),
        value: value.clone(),
        lease: LeaseId::NONE,
        return_previous: false,
    };
    let delete = TransactionOperation::Delete { key: "c".into(), return_previous: false };
    let log = [vec![put("a"), put("b"), put("c")], vec![put("b"), put("a"), delete]].map(|then| {
        let operation = WriteOperation::Transaction(Transaction { then, ..Transaction::default() });
        Logged { stamp_ms: 0, request: Some(WriteRequest { tag: None, operation }) }
    });
    let mut applier = open(&MemVfs::new(1), 1, 64 << 20);
    let reader = applier.reader();
    assert!(reader.visit_recent_changes(Revision(1), |_| {}), "this enables the cache");
    apply(&mut applier, &log, 1, 2).unwrap();
    let mut events = Vec::new();
    assert!(reader.visit_recent_changes(Revision(2), |it| events.push(it.clone())));
    assert_eq!(events.iter().map(|it| &it.key).collect::<Vec<_>>(), ["c", "b", "a"]);
    assert!(
        events.iter().all(|it| it.previous.as_ref().is_some_and(|it| it.value == value)),
        "a value is missing"
    );
}

#[test]
fn watch_starts_at_an_unreplayed_compaction() {
    let vfs = MemVfs::new(1);
    let mut applier = open(&vfs, 1, 1 << 20);
    let compact = untagged(WriteOperation::Compact { revision: Revision(5) });
    let log = [put("a"), put("m"), put("z"), mixed_transaction(), compact];
    apply(&mut applier, &log, 1, 4).unwrap();
    applier.reader().engine().flush().unwrap();
    apply(&mut applier, &log, 5, 1).unwrap();
    drop(applier);

    let reader = open(&vfs, 2, 1 << 20).reader();
    assert_eq!(reader.applied().oldest_revision, Revision(1));
    assert_eq!(keys(&events(&reader, Revision(4), None).unwrap()), "azmb");
}

#[test]
fn historical_read_in_a_write_survives_compaction_in_its_batch() {
    let read = OrderedRead {
        range: only(&"a".into()),
        revision: Some(Revision(2)),
        limit: None,
        reverse: false,
        projection: Projection::KeyValues,
    };
    let then = vec![OrderedOperation::Read(read), OrderedOperation::Delete(only(&"a".into()))];
    let transaction = OrderedTransaction { when: Vec::new(), then, otherwise: Vec::new() };
    let compact = untagged(WriteOperation::Compact { revision: Revision(4) });
    let log = [put("a"), put("a"), untagged(WriteOperation::Ordered(transaction)), compact];
    let responses = apply(&mut open(&MemVfs::new(1), 1, 1 << 20), &log, 1, 4).unwrap();
    assert_matches!(
        responses[2].1,
        Ok(Response::Transaction { revision: Revision(4), .. }),
        "{responses:?}"
    );
}

#[test]
fn catching_up_scans_the_history_once() {
    const COUNT: u64 = 2_000;
    let put = |number: u64| {
        let key = format!("k{}", number * 7919 % (COUNT / 2)).into();
        let value = vec![b'v'; usize::try_from(number % 16).unwrap()].into();
        let condition = Condition::Always;
        untagged(WriteOperation::Put { key, value, condition, return_previous: false })
    };
    let (vfs, log) = (MemVfs::new(1), Vec::from_iter((0..COUNT).map(put)));
    let mut applier = open(&vfs, 1, 1 << 20);
    apply(&mut applier, &log, 1, COUNT).unwrap();
    let reader = applier.reader();
    drop_compacted_versions(&mut applier, &reader.engine());
    let catch_up = |ranges: &[Vec<KeyRange>], pages: usize, after_two_pages: &dyn Fn()| {
        let mut readers = vec![(Vec::<Change>::new(), Revision(1)); ranges.len()];
        for page in 0..pages {
            for (ranges, (all, after)) in ranges.iter().zip(&mut readers) {
                let request =
                    WatchRequest { ranges: ranges.clone(), previous: false, ..request(*after) };
                let Ok(Response::Changes { changes, revision }) =
                    reader.changes_until(&request, None, None)
                else {
                    panic!("page {page} of {ranges:?}")
                };
                all.extend(changes);
                *after = revision;
            }
            if page == 1 {
                after_two_pages();
            }
        }
        Vec::from_iter(readers.into_iter().map(|(all, _)| all))
    };
    let prefixes =
        |all: &[&'static str]| Vec::from_iter(all.iter().map(|it| KeyRange::prefix(*it)));
    let ranges = [prefixes(&[""]), prefixes(&["k"]), prefixes(&["k1", "k12", "k7"])];
    reader.set_disk_reserve(u64::MAX);
    let scanned = catch_up(&ranges, 2_000, &|| ());
    assert_eq!(Vec::from_iter(scanned.iter().map(Vec::len)), [2_000, 2_000, 444]);

    reader.set_disk_reserve(0);
    reader.forget_backlog();
    // More readers than get a sort, which leave early. They must not keep later ones from getting theirs.
    let many = (0..20).map(|it| vec![KeyRange { start: format!("a{it}").into(), end: None }]);
    assert!(catch_up(&Vec::from_iter(many), 3, &|| ()).iter().all(|it| scanned[0].starts_with(it)));
    for _ in 0..64 {
        catch_up(&ranges[..1], 1, &|| ());
    }
    let destroy_the_history = || {
        let tables = vfs.files().into_iter().filter(|it| it.extension() == Some("sst".as_ref()));
        let (len, table) = tables.map(|it| (vfs.content(&it).unwrap().len(), it)).max().unwrap();
        vfs.replace(&table, &vec![0xff; len]).unwrap();
        assert!(
            reader.changes_until(&request(Revision(1)), None, None).is_err(),
            "a scan needs the table"
        );
    };
    assert_eq!(catch_up(&ranges, 2_000, &destroy_the_history), scanned);
}

/// Grants up to `free` bytes.
#[derive(Default)]
struct FixedAccount {
    free: usize,
    deferred: Cell<usize>,
}

impl ResponseAccount for FixedAccount {
    fn reserve(&self, bytes: usize) -> bool {
        bytes <= self.free
    }

    fn defer(&self, bytes: usize) {
        self.deferred.set(bytes);
    }
}

/// Returns an applier whose revisions from 2 on each put `keys` new keys.
fn with_tiny_keys(revisions: u64, keys: usize) -> (Applier, Vec<Logged>) {
    let log = Vec::from_iter((0..revisions).map(|revision| {
        let put = |number| TransactionOperation::Put {
            key: format!("{revision}/{number}").into(),
            value: "v".into(),
            lease: LeaseId::NONE,
            return_previous: false,
        };
        let then = (0..keys).map(put).collect();
        untagged(WriteOperation::Transaction(Transaction { then, ..Transaction::default() }))
    }));
    let mut applier = open_with(&MemVfs::new(1), 1, 16 << 20, &Limits::default());
    apply(&mut applier, &log, 1, revisions).unwrap();
    (applier, log)
}

#[test]
fn page_of_tiny_events_counts_their_fixed_cost() {
    let reader = with_tiny_keys(130, 100).0.reader();
    let page = reader.changes_until(&request(Revision(1)), None, None).unwrap();
    assert!((3_000_000..=3 << 20).contains(&memory_bytes(&page)), "{}", memory_bytes(&page));
    assert_eq!(events(&reader, Revision(1), None).unwrap().len(), 13_000);
}

#[test]
fn large_revision_is_reserved_before_it_is_built() {
    let (mut applier, mut log) = with_tiny_keys(4, 5_000);
    let (reader, range) = (applier.reader(), KeyRange::prefix(""));
    log.push(untagged(WriteOperation::DeleteRange { range }));
    apply(&mut applier, &log, 5, 1).unwrap();
    drop_compacted_versions(&mut applier, &reader.engine());
    let read = |free| {
        let budget = FixedAccount { free, ..FixedAccount::default() };
        reader.clear_caches();
        let (result, cost) = perf::measure(|| {
            reader.changes_on_account(&request(Revision(5)), None, None, &budget, usize::MAX)
        });
        (result, budget.deferred.get(), cost.blocks_read)
    };
    let (Err(_), without_values, 1..) = read(0) else { panic!("there is no memory") };
    assert!(without_values > 20_000 * size_of::<Change>());
    let (Err(_), all, _) = read(without_values) else { panic!("the previous values need more") };
    assert!(matches!(read(all - 1), (Err(_), needed, 0) if needed == all), "the size is known");
    let (Ok(response), 0, _) = read(all) else { panic!("it has what it asked for") };
    assert_eq!(memory_bytes(&response), all);
    let Response::Changes { revision: Revision(6), changes } = response else {
        panic!("another revision")
    };
    assert_eq!(changes.iter().filter(|it| it.previous.is_some()).count(), 20_000);
    assert!(changes.is_sorted_by_key(|it| &it.key));
}
