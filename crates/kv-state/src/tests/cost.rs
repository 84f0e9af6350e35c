//! Limits on the work and the response of one command.

use std::{assert_matches, cell::Cell};

use super::*;
use crate::{
    ResponseAccount,
    level::Level,
    read::cost::{Budget, Footprint},
    read_on_account,
    response_size::memory_bytes,
};
use kv_types::{Fault, LeaseId};

const BUDGET: Budget = Budget {
    read_entries: 100,
    read_bytes: 1 << 20,
    deleted_keys: 50,
    deleted_key_bytes: 1 << 20,
    unlisted_bytes: 1 << 10,
};

struct Node(Applier);

impl Node {
    fn at(level: Level) -> Self {
        let mut node = Self(open(&MemVfs::new(1), 1, 64 << 20));
        while node.0.state.level < level {
            node.apply(&command::raise_level(node.0.state.level.next())).unwrap();
        }
        node
    }

    fn apply(&mut self, command: &[u8]) -> Outcome<Response> {
        let body = command::stamped(0, command);
        let pos = LogPos { term: Term(1), index: self.0.state.pos.index.next() };
        let entries = [Entry { pos, body: Body::Command(body) }];
        let waiter = ApplyWaiter { index: pos.index, return_previous: false, waiter: () };
        self.0.apply(&entries, &[waiter]).unwrap().remove(0)
    }

    fn write(&mut self, operation: WriteOperation) -> Outcome<Response> {
        self.apply(&encode(operation))
    }

    fn fill(&mut self, keys: usize, value_bytes: usize, lease: LeaseId) {
        let value = Bytes::from(vec![7; value_bytes]);
        let put = |key| Update { key, value: value.clone(), lease, ..Update::default() };
        self.write(ordered((0..keys).map(key).map(put).map(OrderedOperation::Put))).unwrap();
    }

    fn check(&self, operation: WriteOperation, budget: Budget) -> Result<(), Fault> {
        Footprint::of(&encode(operation))
            .unwrap()
            .check(&self.0.reader(), budget, &|_entries| false)
            .map(drop)
    }

    fn admits(&self, operation: WriteOperation) -> bool {
        let verdict = self.check(operation, BUDGET);
        assert_matches!(verdict, Ok(()) | Err(Fault::BadInput { .. }));
        verdict.is_ok()
    }
}

fn encode(operation: WriteOperation) -> Bytes {
    command::encode(&WriteRequest { tag: None, operation })
}

fn key(number: usize) -> Bytes {
    format!("k/{number:03}").into()
}

fn all() -> KeyRange {
    KeyRange { start: Bytes::new(), end: None }
}

fn ordered(then: impl IntoIterator<Item = OrderedOperation>) -> WriteOperation {
    let then = then.into_iter().collect();
    WriteOperation::Ordered(OrderedTransaction { then, ..OrderedTransaction::default() })
}

fn plain(then: impl IntoIterator<Item = TransactionOperation>) -> WriteOperation {
    let then = then.into_iter().collect();
    WriteOperation::Transaction(Transaction { then, ..Transaction::default() })
}

fn read(range: KeyRange, projection: Projection, limit: Option<u64>) -> OrderedOperation {
    OrderedOperation::Read(OrderedRead { range, revision: None, limit, reverse: false, projection })
}

fn comparisons(check: Check, count: usize) -> WriteOperation {
    let when = vec![Compare { keys: CompareKeys::Range(all()), check }; count];
    WriteOperation::Transaction(Transaction { when, ..Transaction::default() })
}

/// Returns transactions of each shape that scan all keys `times` times.
fn scans(times: usize) -> [WriteOperation; 4] {
    let projection = Projection::Count;
    let counts = vec![read(all(), projection, None); times];
    let inner = OrderedTransaction { otherwise: counts.clone(), ..OrderedTransaction::default() };
    let count =
        TransactionOperation::Range { range: all(), limit: None, reverse: false, projection };
    [
        ordered(counts),
        ordered([OrderedOperation::Transaction(Nested::new(inner))]),
        plain(vec![count; times]),
        comparisons(Check::Exists, times),
    ]
}

#[test]
fn scans_are_charged_for_keys_bytes_and_tombstones() {
    // The engine would remember a longer run of tombstones, and skip it.
    for (keys, value_bytes, are_deleted) in [(40, 1, false), (4, 100 << 10, false), (30, 1, true)] {
        let mut node = Node::at(Level::FOUR);
        node.fill(keys, value_bytes, LeaseId::NONE);
        if are_deleted {
            node.write(WriteOperation::DeleteRange { range: all() }).unwrap();
        }
        assert_eq!(scans(1).map(|it| node.admits(it)), [true; 4]);
        assert_eq!(scans(4).map(|it| node.admits(it)), [false; 4]);
    }
}

#[test]
fn count_after_writes_comes_from_the_census_and_still_counts_against_the_limit() {
    let mut node = Node::at(Level::FIVE);
    node.fill(90, 1, LeaseId::NONE);
    let put = |key| OrderedOperation::Put(Update { key, ..Update::default() });
    let keys = |from, to| KeyRange { start: key(from), end: Some(key(to)) };
    let count = |limit| read(all(), Projection::Count, limit);
    let counting = || ordered([put(key(0)), count(None)]);
    let scanned = |node: &Node| {
        let footprint = Footprint::of(&encode(counting())).unwrap();
        footprint.check(&node.0.reader(), BUDGET, &|_entries| false).unwrap()
    };
    assert_eq!(scanned(&node), 91);
    node.write(counting()).unwrap();
    assert_eq!(scanned(&node), 1, "only the key of the put is read");
    assert!(!node.admits(ordered([put(key(0)), count(None), count(None)])));

    let steps = [
        (put(key(100)), 91),
        (put(key(5)), 91),
        (OrderedOperation::Delete(keys(3, 13)), 81),
        (put(key(7)), 82),
        (OrderedOperation::Delete(keys(80, 200)), 71),
        (put(key(20)), 71),
    ];
    let expected = Vec::from_iter(steps.iter().flat_map(|it| [it.1, it.1.min(75)]));
    let operations = steps.into_iter().flat_map(|it| [it.0, count(None), count(Some(75))]);
    let Ok(Response::Transaction { result, .. }) = node.write(ordered(operations)) else {
        panic!("not a transaction")
    };
    let counts = result.results.iter().filter_map(|it| {
        let Response::Count { count, .. } = it else { return None };
        Some(*count)
    });
    assert_eq!(Vec::from_iter(counts), expected);
}

#[test]
fn with_key_blocks_counts_are_not_charged_for_values() {
    let mut node = Node::at(Level::FIVE);
    node.fill(4, 100 << 10, LeaseId::NONE);
    assert_eq!(scans(4).map(|it| node.admits(it)), [true; 4]);
    assert!(!node.admits(ordered(vec![read(all(), Projection::KeyValues, None); 4])));
}

#[test]
fn a_scan_that_ends_early_is_charged_only_for_what_it_reads() {
    let mut node = Node::at(Level::FOUR);
    node.fill(200, 1, LeaseId::NONE);
    assert!(node.admits(comparisons(Check::Absent, 10)));
    assert!(node.admits(ordered([read(all(), Projection::KeyValues, Some(5))])));
}

#[test]
fn deletes_are_limited_by_their_keys_and_not_by_their_values() {
    let mut node = Node::at(Level::FOUR);
    node.write(WriteOperation::GrantLeaseAs { lease: LeaseId(9), ttl_ms: 1_000 }).unwrap();
    for (keys, is_admitted) in [(50, true), (51, false)] {
        node.fill(keys, 100 << 10, LeaseId(9));
        for delete in [
            WriteOperation::DeleteRange { range: all() },
            ordered([OrderedOperation::Delete(all())]),
            plain([TransactionOperation::DeleteRange { range: all() }]),
        ] {
            assert_eq!(node.admits(delete), is_admitted);
            assert_eq!(node.0.listings.take(&all()).is_some(), is_admitted);
        }
        assert_eq!(node.admits(WriteOperation::RevokeLease { lease: LeaseId(9) }), is_admitted);
    }
}

#[test]
fn transactions_on_a_few_keys_are_not_measured() {
    let put = OrderedOperation::Put(Update { key: key(1), ..Update::default() });
    let get = read(only(&key(1)), Projection::KeyValues, None);
    let update = ordered([put, get, OrderedOperation::Delete(only(&key(2)))]);
    assert!(Footprint::of(&encode(update)).is_none());
}

#[test]
fn a_transaction_whose_response_is_too_large_has_no_effect() {
    let mut node = Node::at(Level::FOUR);
    node.fill(17, 1 << 20, LeaseId::NONE);
    let revision = node.0.state.revision;
    let keys = || (0..17).map(key);
    let replace = |key| Update { key, return_previous: true, ..Update::default() };
    for drain in [
        ordered([read(all(), Projection::KeyValues, None), OrderedOperation::Delete(all())]),
        ordered(keys().map(replace).map(OrderedOperation::Put)),
        plain(keys().map(|key| TransactionOperation::Delete { key, return_previous: true })),
    ] {
        let verdict = node.check(drain.clone(), Budget::default());
        assert_matches!(verdict, Err(Fault::ResponseTooLarge { .. }));
        // As if the keys had been written after the leader's check.
        let applied = node.write(drain).map(drop);
        assert_matches!(applied, Err(Fault::ResponseTooLarge { .. }));
        assert_eq!(node.0.state.revision, revision);
    }
}

#[test]
fn below_level_4_a_logged_transaction_is_applied_whatever_its_response() {
    let mut node = Node::at(Level::THREE);
    node.fill(17, 1 << 20, LeaseId::NONE);
    let drain = [read(all(), Projection::KeyValues, None), OrderedOperation::Delete(all())];
    let error = node.write(ordered(drain)).map(drop).unwrap_err();
    assert_matches!(error.clone(), Fault::ResponseLost { revision: Revision(3), .. }, "{error}");
    assert_eq!(node.0.state.revision, Revision(3));
}

#[test]
fn values_are_separated_from_level_4_on() {
    let vfs = MemVfs::new(1);
    let mut node = Node(open(&vfs, 1, 64 << 20));
    for level in [Level::TWO, Level::THREE, Level::FOUR] {
        node.fill(3, 2000, LeaseId::NONE);
        node.0.store.flush().unwrap();
        assert_eq!(node.0.store.formats(), Level::ONE.formats(), "below level {level}");
        node.apply(&command::raise_level(level)).unwrap();
    }
    node.0.store.flush().unwrap();
    let blobs = node.0.store.metrics().blobs;
    assert!(blobs.files > 0 && blobs.tables_to_convert == 0, "{blobs:?}");
}

#[test]
fn a_store_that_missed_the_raise_is_separated_at_startup() {
    let vfs = MemVfs::new(1);
    let mut node = Node(open(&vfs, 1, 64 << 20));
    // As if the engine had been told already.
    node.0.formats = Level::FOUR.formats();
    for level in [Level::TWO, Level::THREE, Level::FOUR] {
        node.apply(&command::raise_level(level)).unwrap();
    }
    assert_eq!(node.0.store.separation(), None);
    node.0.close().unwrap();
    let store = open(&vfs, 2, 64 << 20).store;
    assert_eq!((store.formats(), store.separation().is_some()), (Level::FOUR.formats(), true));
}

#[test]
fn only_requests_that_need_a_value_read_it() {
    const VALUE_BYTES: usize = 64 << 10;
    let put = |update| OrderedOperation::Put(Update { key: key(1), ..update });
    let compare = |keys, check| {
        let when = vec![Compare { keys, check }];
        WriteOperation::Transaction(Transaction { when, ..Transaction::default() })
    };
    let one = || CompareKeys::One(key(1));
    let put_if = |condition| {
        WriteOperation::Update(Growing(Update { key: key(1), condition, ..Update::default() }))
    };
    let range = |projection| TransactionOperation::Range {
        range: all(),
        limit: None,
        reverse: true,
        projection,
    };
    let delete = |return_previous| TransactionOperation::Delete { key: key(1), return_previous };
    let equal = Relation::Equal;
    for (operation, needs_value) in [
        (ordered([read(all(), Projection::Count, None)]), false),
        (ordered([read(all(), Projection::KeysOnly, None)]), false),
        (ordered([read(all(), Projection::KeyValues, None)]), true),
        (plain([range(Projection::Count), range(Projection::KeysOnly)]), false),
        (plain([range(Projection::KeyValues)]), true),
        (compare(one(), Check::ModRevision(equal, Revision(2))), false),
        (compare(CompareKeys::Range(all()), Check::Lease(equal, LeaseId(9))), false),
        (compare(one(), Check::Value(equal, Bytes::new())), true),
        (ordered([put(Update::default())]), false),
        (ordered([put(Update { keep_lease: true, ..Update::default() })]), false),
        (ordered([put(Update { keep_value: true, ..Update::default() })]), true),
        (ordered([put(Update { return_previous: true, ..Update::default() })]), true),
        (put_if(Condition::Revision(Revision(2))), false),
        // A refusal returns the current value.
        (put_if(Condition::Absent), true),
        (plain([delete(false)]), false),
        (plain([delete(true)]), true),
        (WriteOperation::DeleteRange { range: all() }, false),
        (WriteOperation::RevokeLease { lease: LeaseId(9) }, false),
    ] {
        let mut node = Node::at(Level::FOUR);
        node.write(WriteOperation::GrantLeaseAs { lease: LeaseId(9), ttl_ms: 1_000 }).unwrap();
        let mut rng = SplitMix64::new(1);
        let value: Bytes =
            (0..VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let fill = |n| Update {
            key: key(n),
            value: value.clone(),
            lease: LeaseId(9),
            ..Update::default()
        };
        node.write(ordered((0..3).map(fill).map(OrderedOperation::Put))).unwrap();
        node.0.store.flush().unwrap();
        let (answer, cost) = lsm_store::perf::measure(|| node.write(operation.clone()));
        answer.unwrap();
        assert_eq!(cost.bytes_read >= VALUE_BYTES as u64, needs_value, "{operation:?}: {cost:?}");
    }
}

#[derive(Default)]
struct Account {
    free: usize,
    reserved: Cell<usize>,
    deferred: Cell<usize>,
}

impl ResponseAccount for Account {
    fn reserve(&self, bytes: usize) -> bool {
        self.reserved.set(bytes);
        bytes <= self.free
    }

    fn defer(&self, bytes: usize) {
        self.deferred.set(bytes);
    }
}

#[test]
fn response_is_charged_while_it_is_built() {
    let mut node = Node::at(Level::NEWEST);
    node.fill(30, 100_000, LeaseId::NONE);
    let (reader, projection) = (node.0.reader(), Projection::KeyValues);
    let last =
        OrderedRead { range: all(), revision: None, limit: Some(20), reverse: true, projection };
    for (then, items) in [
        (vec![read(all(), projection, None); 2], 60),
        (vec![read(all(), projection, Some(1)); 40], 40),
        (vec![read(all(), projection, Some(15)), OrderedOperation::Read(last)], 35),
    ] {
        let txn = OrderedTransaction { then, ..OrderedTransaction::default() };
        let short = Account { free: 2 << 20, ..Account::default() };
        assert_matches!(read_on_account(&reader, &txn, &short), Err(Fault::Overloaded { .. }));

        let enough = Account { free: short.deferred.get(), ..Account::default() };
        let bytes = memory_bytes(&read_on_account(&reader, &txn, &enough).unwrap());
        assert_eq!((bytes, bytes / 100_000), (enough.free, items));
        assert!(bytes - enough.reserved.get() <= 1 << 20);
    }
}

#[test]
fn many_small_operations_are_applied_in_parts_and_their_results_are_charged() {
    let put = |n| OrderedOperation::Put(Update { key: key(n), ..Update::default() });
    let transaction = ordered((0..10_000).map(put));
    let response = Node::at(Level::FIVE).write(transaction.clone()).unwrap();
    assert!(memory_bytes(&response) > 9_000 * size_of::<Response>());

    let (mut log, large) = (log::Log::new(), encode(transaction));
    let plain = Update { key: key(0), value: vec![7; 1 << 20].into(), ..Update::default() };
    let plain = encode(WriteOperation::Update(Growing(plain)));
    let each = (256_usize << 10).div_ceil(large.len());
    (0..4).for_each(|_| log.push(0, &plain));
    (0..2 * each).for_each(|_| log.push(0, &large));
    let job = ApplyJob::<()>::Entries { entries: log.entries.into(), waiters: Vec::new() };
    let mut queue = [job].into();
    let sizes = std::iter::from_fn(|| log.applier.next_job(&mut queue)).map(|job| {
        let ApplyJob::Entries { entries, .. } = job else { panic!("not entries") };
        entries.len()
    });
    assert_eq!(Vec::from_iter(sizes), [4 + each, each]);
}
