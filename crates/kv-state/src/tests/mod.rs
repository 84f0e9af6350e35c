//! The state machine against a model, and across crashes at every point of apply.

mod access;
mod audit;
mod cost;
mod count;
mod damage;
mod digest;
mod envelope;
mod events;
mod export;
mod generator;
mod implicit_leases;
mod limits;
mod log;
mod model;
mod quick;
mod release_0_3;
mod timeline;
mod withheld;

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use kv_types::{
    Change, Check, Compare, CompareKeys, Condition, Consistency, Fault, GetRequest, Growing,
    Import, KeyRange, KeyValue, LeaseId, Nested, OrderedOperation, OrderedRead, OrderedTransaction,
    Outcome, Projection, RangeRequest, Relation, Response, Revision, SessionTag, Transaction,
    TransactionOperation, TransactionResult, Update, WatchRequest, WriteOperation, WriteRequest,
    only,
};
use lsm_store::{
    Executor, Options,
    rng::SplitMix64,
    vfs::{CrashPolicy, MemVfs, Vfs},
};
use raft_core::{Body, Entry, LogIndex, LogPos, NodeId, Term};

use self::{generator::Generator, model::Model};
use super::{
    Applier, IDLE_MAX_MS, LEASES_MAX, LONG_TTL_MS_MAX, StateReader, StoreHome, command, partitions,
};
use crate::{
    compressed,
    identity::IdentityFile,
    jobs::{ApplyDone, ApplyJob, ApplyWaiter},
    limits::Limits,
};

const NODE: NodeId = NodeId::new(7).unwrap();

fn open(vfs: &MemVfs, boot: u64, memtable_bytes: usize) -> Applier {
    open_with(vfs, boot, memtable_bytes, &Limits { page_bytes: 400, ..Limits::default() })
}

/// Like [`open`], but about half of the generated rows go to blob files.
fn open_separated(vfs: &MemVfs, boot: u64, memtable_bytes: usize) -> Applier {
    let applier = open(vfs, boot, memtable_bytes);
    let head = crate::model::row::HEADER_BYTES_MAX;
    applier.store.separate_values(lsm_store::Separation::new(head + 1, head)).unwrap();
    applier
}

fn open_with(vfs: &MemVfs, boot: u64, memtable_bytes: usize, limits: &Limits) -> Applier {
    open_on(Executor::Inline, vfs, boot, memtable_bytes, limits)
}

fn open_on(
    executor: Executor,
    vfs: &MemVfs,
    boot: u64,
    memtable_bytes: usize,
    limits: &Limits,
) -> Applier {
    let options = Options {
        uid_seed: boot,
        memtable_bytes,
        cache_bytes: 1 << 20,
        ..Options::new(11, partitions())
    };
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let identity = IdentityFile::for_tests(Arc::clone(&vfs), Path::new("/data"));
    let home = StoreHome::new(vfs, Path::new("/data/store"));
    let store = home.open(options, executor, LogPos::default()).unwrap();
    Applier::open(NODE, store, limits, identity).unwrap()
}

/// A client's request, or a tick for `None`, with its timestamp.
#[derive(Clone, Debug)]
struct Logged {
    stamp_ms: u64,
    request: Option<WriteRequest>,
}

impl Logged {
    fn entry(&self, index: u64) -> Entry {
        // Two of every three single puts are compressed, however small their values are.
        let compress =
            |value: &[u8]| (!index.is_multiple_of(3)).then(|| compressed::compress(value));
        let encode = |request| command::encode_compressed_by(request, compress);
        let command = self.request.as_ref().map_or_else(command::tick, encode);
        let body = command::stamped(self.stamp_ms, &command);
        let pos = LogPos { term: Term(1 + index / 50), index: LogIndex(index) };
        Entry { pos, body: Body::Command(body) }
    }

    fn wants_previous(&self) -> bool {
        self.request.as_ref().is_some_and(command::returns_previous)
    }
}

/// Applies `count` entries from index `first`, and returns the responses by index.
fn apply(
    applier: &mut Applier,
    log: &[Logged],
    first: u64,
    count: u64,
) -> Result<Vec<(u64, Outcome<Response>)>, String> {
    let indexes = first..first + count;
    let logged = |index: u64| &log[usize::try_from(index - 1).unwrap()];
    let entries: Vec<Entry> = indexes.clone().map(|index| logged(index).entry(index)).collect();
    let waiters = indexes.map(|index| ApplyWaiter {
        index: LogIndex(index),
        return_previous: logged(index).wants_previous(),
        waiter: index,
    });
    let job = ApplyJob::Entries { entries: entries.into(), waiters: waiters.collect() };
    let (done, responses) = applier.handle(job);
    match done {
        ApplyDone::Applied(applied) => {
            assert_eq!(applied.index, LogIndex(first + count - 1), "everything is applied");
            assert_eq!(responses.len() as u64, count, "every waiter gets a response");
            Ok(responses)
        }
        ApplyDone::Failed { reason } | ApplyDone::Damaged { reason } => {
            let all_failed = responses.iter().all(|(_, a)| matches!(a, Err(Fault::Storage { .. })));
            assert!(all_failed && responses.len() as u64 == count, "every waiter gets the failure");
            Err(reason)
        }
    }
}

fn same(found: &Outcome<Response>, expected: &Outcome<Response>) -> bool {
    match (found, expected) {
        (
            Err(Fault::BadSequence { session, sequence, .. }),
            Err(Fault::BadSequence { session: s, sequence: q, .. }),
        ) => (session, sequence) == (s, q),
        _ => found == expected,
    }
}

fn check_reads(generator: &mut Generator, reader: &StateReader, context: &str) {
    let (oldest, revision) = (generator.model.oldest, generator.model.revision());
    for _ in 0..10 {
        let span = (revision + 1).since(oldest);
        let at = generator.rng.chance(2, 3).then(|| oldest + generator.rng.below(span));
        let key = generator.key();
        let request =
            GetRequest { key, revision: at, consistency: Consistency::Stale { max_age_ms: None } };
        let read_at = at.unwrap_or(revision);
        let found = generator.model.at(read_at).get(&request.key).cloned();
        let expected = Ok(Response::Value { revision: read_at, found });
        assert_eq!(reader.get(&request), expected, "{request:?}, {context}");

        let projection = match generator.rng.below(3) {
            0 => Projection::Count,
            1 => Projection::KeysOnly,
            _ => Projection::KeyValues,
        };
        let request = RangeRequest {
            range: generator.range(),
            limit: generator.rng.chance(1, 2).then(|| generator.rng.below(6)),
            reverse: generator.rng.chance(1, 2),
            projection,
            revision: at,
            consistency: Consistency::Stale { max_age_ms: None },
        };
        let expected = Ok(generator.model.page(&request));
        assert_eq!(reader.range_until(&request, None), expected, "{request:?}, {context}");
    }
    let get_at = |revision| {
        reader.get(&GetRequest {
            key: Bytes::from_static(b"a"),
            revision: Some(revision),
            consistency: Consistency::Stale { max_age_ms: None },
        })
    };
    let expected =
        Err(Fault::FutureRevision { node: NODE, requested: revision + 1, current: revision });
    assert_eq!(get_at(revision + 1), expected, "{context}");
    if oldest > Revision(1) {
        let expected = Err(Fault::Compacted { requested: oldest - 1, oldest });
        assert_eq!(get_at(oldest - 1), expected, "{context}");
        let everything = KeyRange { start: Bytes::new(), end: None };
        for after in [Revision(1), Revision(812), oldest - 20_000, oldest - 2] {
            let (ranges, wait_ms) = (vec![everything.clone()], 0);
            let found = reader.changes_until(
                &WatchRequest { ranges, after, previous: false, wait_ms },
                None,
                None,
            );
            assert_matches!(
                found,
                Err(Fault::Compacted { .. }),
                "an older watch fails, {context}: {found:?}"
            );
        }
    }
}

#[test]
fn responses_and_reads_match_the_model() {
    for seed in 0..30 {
        let vfs = MemVfs::new(seed);
        let mut applier = if seed % 3 == 0 { open } else { open_separated }(&vfs, 1, 3000);
        let reader = applier.reader();
        let mut generator = Generator::new(seed);
        let mut log = Vec::new();
        let mut expected = Vec::new();
        let mut next = 1;
        while next <= 300 {
            let count = 1 + generator.rng.below(12);
            for index in next..next + count {
                let (logged, response) = generator.next(index);
                log.push(logged);
                expected.push(response);
            }
            let context = format!("seed {seed}, entries {next}.. {count}");
            for (index, response) in apply(&mut applier, &log, next, count).unwrap() {
                let at = usize::try_from(index - 1).unwrap();
                assert!(
                    same(&response, &expected[at]),
                    "entry {index} {:?}: got {response:?}, model {:?}, {context}",
                    log[at],
                    expected[at]
                );
            }
            next += count;
            check_reads(&mut generator, &reader, &context);
            let applied = reader.applied();
            assert_eq!(applied, applier.applied(), "readers see the applied state, {context}");
            assert_eq!(applied.sessions, generator.model.sessions.len() as u64, "{context}");
        }
    }
}

#[test]
fn listings_do_not_change_the_result() {
    let mut removed = 0;
    for seed in 0..60 {
        // Nor do blob files.
        let mut plain = open(&MemVfs::new(seed), 1, 3000);
        let mut listed = open_separated(&MemVfs::new(seed), 1, 3000);
        let reader = listed.reader();
        let mut generator = Generator::new(seed);
        let (log, _) = generator.log(200);
        let mut next = 1;
        while next <= 200 {
            let count = (1 + generator.rng.below(12)).min(201 - next);
            // List the range of an upcoming command. Its keys may change, and history may be compacted, before it is applied.
            let ahead = usize::try_from(next + generator.rng.below(20)).unwrap().min(log.len());
            if let Some(WriteRequest { operation: WriteOperation::DeleteRange { range }, .. }) =
                log.get(ahead - 1).and_then(|logged| logged.request.as_ref())
            {
                let listing =
                    crate::read::delete_prefetch::Listing::of(&reader.newest().0, range, |_, _| {
                        true
                    });
                reader.listings().insert(listing.unwrap().unwrap());
                removed += 1;
            }
            let context = format!("seed {seed}, entries {next}.. {count}");
            let responses = apply(&mut listed, &log, next, count).unwrap();
            assert_eq!(responses, apply(&mut plain, &log, next, count).unwrap(), "{context}");
            let hashes = [&listed, &plain].map(|applier| applier.applied().state_hash);
            assert_eq!(hashes[0], hashes[1], "{context}");
            next += count;
        }
    }
    assert!(removed > 50, "{removed} ranges were listed");
}

#[test]
fn replay_after_any_crash_gives_the_same_state() {
    const COUNT: u64 = 120;
    for seed in 0..3 {
        let mut generator = Generator::new(seed);
        let (log, expected) = generator.log(COUNT);
        let vfs = MemVfs::new(seed);
        let mut whole = open(&vfs, 1, 700);
        let calls_at_open = vfs.mutating_calls();
        for index in 1..=COUNT {
            apply(&mut whole, &log, index, 1).unwrap();
        }
        let reference = whole.applied();
        let calls = vfs.mutating_calls() - calls_at_open;
        assert!(calls > 20, "seed {seed}: only {calls} places to crash at: nothing is flushed");

        for call in 0..calls {
            let context = format!("seed {seed}, crash at call {call} of {calls}");
            let mut rng = SplitMix64::new(seed ^ (call << 8));
            let vfs = MemVfs::new(call);
            let mut applier = open(&vfs, 2, 700);
            vfs.crash_at(vfs.mutating_calls() + call);
            let mut next = 1;
            let mut boots = 2;
            while next <= COUNT {
                let count = (1 + rng.below(7)).min(COUNT + 1 - next);
                match apply(&mut applier, &log, next, count) {
                    Ok(responses) => {
                        for (index, response) in responses {
                            let model = &expected[usize::try_from(index - 1).unwrap()];
                            // The crash may have hit a flush, and the response is read from the engine afterwards.
                            let is_lost =
                                vfs.has_stopped() && matches!(response, Err(Fault::Storage { .. }));
                            assert!(
                                is_lost || same(&response, model),
                                "entry {index}: {response:?}, {context}"
                            );
                        }
                        next += count;
                    }
                    Err(reason) => {
                        assert!(vfs.has_stopped(), "{reason}, {context}");
                        let policy = CrashPolicy::ALL[usize::try_from(rng.below(8)).unwrap()];
                        drop(applier);
                        vfs.crash(policy, rng.next_u64());
                        boots += 1;
                        applier = open(&vfs, boots, 700);
                        let durable = applier.applied();
                        assert_eq!(durable.index, durable.durable, "starts from tables, {context}");
                        next = durable.index.0 + 1;
                    }
                }
            }
            let mut applied = applier.applied();
            applied.durable = reference.durable;
            assert_eq!(applied, reference, "{context}");
            if vfs.has_stopped() {
                // The crash hit a flush after the last response, so the disk is gone.
                continue;
            }
            check_reads(&mut generator, &applier.reader(), &context);
        }
    }
}

#[test]
fn unknown_command_version_stops_the_applier() {
    let vfs = MemVfs::new(1);
    let mut applier = open(&vfs, 1, 1 << 20);
    let mut body = BytesMut::new();
    let mut newer = command::tick().to_vec();
    newer[0] = command::COMMAND_VERSION + 1;
    command::stamp_into(0, &newer, &mut body);
    let pos = LogPos { term: Term(1), index: LogIndex(1) };
    let entry = Entry { pos, body: Body::Command(body.freeze()) };
    let job = || ApplyJob::Entries {
        entries: Arc::from([entry.clone()]),
        waiters: vec![ApplyWaiter { index: LogIndex(1), return_previous: false, waiter: () }],
    };
    let expected = "entry 1 of the log: a command of version 10, this program applies up to 9: start the newer program";
    for _ in 0..2 {
        let (done, responses) = applier.handle(job());
        assert_eq!(
            done,
            ApplyDone::Failed { reason: expected.to_owned() },
            "the failure is permanent"
        );
        assert_matches!(responses[..], [((), Err(Fault::Storage { .. }))], "{responses:?}");
    }
    assert_eq!(applier.reader().applied().index, LogIndex(0), "nothing was applied");
}

#[test]
fn compacted_read_names_the_oldest_revision() {
    let mut applier = open(&MemVfs::new(1), 1, 4 << 20);
    let write =
        |tag, operation| Logged { stamp_ms: 0, request: Some(WriteRequest { tag, operation }) };
    let put = |tag| {
        let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"v"));
        let condition = Condition::Always;
        write(tag, WriteOperation::Put { key, value, condition, return_previous: true })
    };
    let first = Some(SessionTag { session: 1, sequence: 1, lowest_unacknowledged: 1 });
    let log = [
        write(None, WriteOperation::RegisterSession),
        put(first),
        put(None),
        put(None),
        write(None, WriteOperation::Compact { revision: Revision(3) }),
        put(first),
    ];
    let get = |reader: &StateReader, revision| {
        reader.get(&GetRequest {
            key: Bytes::from_static(b"k"),
            revision: Some(revision),
            consistency: Consistency::Stale { max_age_ms: None },
        })
    };
    apply(&mut applier, &log, 1, 4).unwrap();
    let reader = applier.reader();
    assert_eq!(reader.applied().oldest_revision, Revision(1));
    assert!(get(&reader, Revision(1)).is_ok(), "everything can be read");
    apply(&mut applier, &log, 5, 1).unwrap();
    assert_eq!(reader.applied().oldest_revision, Revision(3));
    let refused = Err(Fault::Compacted { requested: Revision(2), oldest: Revision(3) });
    assert_eq!(get(&reader, Revision(2)), refused, "below the floor");
    assert!(get(&reader, Revision(3)).is_ok(), "at the floor");

    // Retry the first write, whose previous value has been compacted.
    let (_, response) = apply(&mut applier, &log, 6, 1).unwrap().remove(0);
    assert_matches!(response, Err(Fault::ResponseLost { revision: Revision(2), .. }));
    assert_eq!(reader.applied().revision, Revision(4), "the retry is not applied");
}

#[test]
fn raised_revision_of_empty_store_is_flushed() {
    let vfs = MemVfs::new(1);
    let mut applier = open(&vfs, 1, 1 << 20);
    let raise = |revision| Logged {
        stamp_ms: 0,
        request: Some(WriteRequest {
            tag: None,
            operation: WriteOperation::RaiseRevision { revision },
        }),
    };
    let changes = |reader: &StateReader| {
        let ranges = vec![KeyRange { start: Bytes::new(), end: None }];
        reader.changes_until(
            &WatchRequest { ranges, after: Revision(5), previous: false, wait_ms: 0 },
            None,
            None,
        )
    };
    let reader = applier.reader();
    assert!(changes(&reader).is_ok(), "a watch at a revision of the other store");
    let responses =
        apply(&mut applier, &[raise(Revision(812)), raise(Revision(812))], 1, 2).unwrap();
    let compacted = Err(Fault::Compacted { requested: Revision(5), oldest: Revision(812) });
    assert_eq!(changes(&reader), compacted, "the watch fails instead of reporting no changes");
    let refused = Response::Refused { revision: Revision(812), current: None };
    assert_eq!(responses[0].1, Ok(Response::Written { revision: Revision(812), previous: None }));
    assert_eq!(responses[1].1, Ok(refused), "it is not above the store's");
    applier.handle::<()>(ApplyJob::Flush);
    drop((applier, reader));
    let applied = open(&vfs, 2, 1 << 20).applied();
    assert_eq!(
        (applied.revision, applied.durable),
        (Revision(812), LogIndex(2)),
        "nothing is replayed"
    );
}

#[test]
fn transaction_response_survives_compaction_in_same_run() {
    let mut applier = open(&MemVfs::new(1), 1, 1 << 20);
    let key = Bytes::from_static(b"k");
    let then = vec![
        TransactionOperation::Get { key: key.clone() },
        TransactionOperation::Put {
            key: key.clone(),
            value: key,
            lease: LeaseId::NONE,
            return_previous: true,
        },
    ];
    let transaction = Transaction { then, ..Transaction::default() };
    let requests = [
        WriteOperation::Transaction(transaction.clone()),
        WriteOperation::Transaction(transaction),
        WriteOperation::Compact { revision: Revision(3) },
    ];
    let log = requests.map(|operation| Logged {
        stamp_ms: 0,
        request: Some(WriteRequest { tag: None, operation }),
    });
    let responses = apply(&mut applier, &log, 1, 3).unwrap();
    assert_eq!(applier.reader().applied().oldest_revision, Revision(3));
    let Ok(Response::Transaction { revision: Revision(3), result }) = &responses[1].1 else {
        panic!("{responses:?}")
    };
    assert_matches!(result.results[0], Response::Value { revision: Revision(2), found: Some(_) });
}

#[test]
fn retried_grant_at_lease_limit_fails_again() {
    let mut applier = open(&MemVfs::new(1), 1, 1 << 20);
    for lease in 0..LEASES_MAX as u64 {
        applier.leases.begin(LeaseId(1_000 + lease), 500, 0);
    }
    let grant = SessionTag { session: 1, sequence: 1, lowest_unacknowledged: 1 };
    let requests = [
        (None, WriteOperation::RegisterSession),
        (Some(grant), WriteOperation::GrantLease { ttl_ms: 500 }),
        (Some(grant), WriteOperation::GrantLease { ttl_ms: 500 }),
    ];
    let log = requests.map(|(tag, operation)| Logged {
        stamp_ms: 0,
        request: Some(WriteRequest { tag, operation }),
    });
    let responses = apply(&mut applier, &log, 1, 3).unwrap();
    assert!(responses[1].1.is_err(), "{responses:?}");
    assert_eq!(responses[1].1, responses[2].1, "the retry gets the original response");
}

#[test]
fn an_import_keeps_revisions_versions_and_leases() {
    let vfs = MemVfs::new(1);
    let mut applier = open(&vfs, 1, 3000);
    let item = |revision, version, lease| KeyValue {
        key: "a".into(),
        value: "v".into(),
        create_revision: Revision(5),
        mod_revision: revision,
        version,
        lease,
    };
    let change = |key: &'static str, revision, now: Option<KeyValue>| {
        let key = Bytes::from(key);
        let now = now.map(|now| KeyValue { key: key.clone(), ..now });
        Change { revision, key, now, previous: None }
    };
    let changes = vec![
        change("a", Revision(5), Some(item(Revision(5), 1, LeaseId::NONE))),
        change("b", Revision(5), Some(item(Revision(5), 1, LeaseId(3)))),
        change("a", Revision(9), Some(item(Revision(9), 2, LeaseId(7)))),
        change("b", Revision(9), None),
    ];
    let import =
        Import { after: Revision(1), changes, revision: Revision(12), oldest: Revision(4) };
    let put = WriteOperation::Put {
        key: "c".into(),
        value: Bytes::new(),
        condition: Condition::Always,
        return_previous: false,
    };
    let log = [
        WriteOperation::GrantLeaseAs { lease: LeaseId(7), ttl_ms: 500 },
        WriteOperation::Import(import.clone()),
        WriteOperation::Import(import),
        put,
        WriteOperation::RevokeLease { lease: LeaseId(7) },
    ];
    let log = log.map(|operation| Logged {
        stamp_ms: 0,
        request: Some(WriteRequest { tag: None, operation }),
    });
    let responses = apply(&mut applier, &log, 1, 4).unwrap();
    let responses: Vec<Outcome<Response>> =
        responses.into_iter().map(|(_index, response)| response).collect();
    assert_eq!(responses[1], Ok(Response::Written { revision: Revision(12), previous: None }));
    assert_eq!(
        responses[2],
        Ok(Response::Refused { revision: Revision(12), current: None }),
        "the import is not applied twice"
    );
    assert_eq!(
        responses[3],
        Ok(Response::Written { revision: Revision(13), previous: None }),
        "revisions continue after the import"
    );

    let reader = applier.reader();
    let get = |key: &'static str, revision| {
        let consistency = Consistency::Linearizable;
        reader.get(&GetRequest { key: key.into(), revision, consistency })
    };
    let value = |revision, found| Ok(Response::Value { revision, found });
    assert_eq!(
        get("a", Some(Revision(8))),
        value(Revision(8), Some(item(Revision(5), 1, LeaseId::NONE)))
    );
    assert_eq!(get("a", None), value(Revision(13), Some(item(Revision(9), 2, LeaseId(7)))));
    assert_eq!(get("b", Some(Revision(9))), value(Revision(9), None));
    assert_matches!(get("a", Some(Revision(3))), Err(Fault::Compacted { oldest: Revision(4), .. }));

    let revoked = apply(&mut applier, &log, 5, 1).unwrap();
    let expected = Response::Deleted { revision: Revision(14), count: 1, previous: None };
    assert_eq!(revoked[0].1, Ok(expected), "the key is attached to its lease");
}
