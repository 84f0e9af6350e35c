//! Replays a log that release 0.3.0 applied: every entry must have the same response, events and state hash today.
//! `tests/data/README.md` describes the recording.

use super::*;
use crate::{command::STAMP_BYTES, jobs::Applied};

const LOG: &[u8] = include_bytes!("../../tests/data/log-0.3.0.txt.zst");

/// The state after an entry: its index, the hash and the revision.
type State = (u64, u64, u64);

const fn state(applied: &Applied) -> State {
    (applied.index.0, applied.state_hash, applied.revision.0)
}

fn open() -> Applier {
    open_with(&MemVfs::new(1), 1, 1 << 20, &Limits::default())
}

/// A log entry and its effects in release 0.3.0.
struct Record {
    state: State,
    body: Bytes,
    /// `None` for the leader's own commands, which have no caller. Of an error, only the variant counts.
    response: Option<Result<Response, &'static str>>,
    events: Vec<Change>,
}

impl Record {
    fn parse(line: &str) -> Self {
        let fields: Vec<&str> = line.split(' ').collect();
        let [index, hash, revision, body, response, events] = fields.try_into().unwrap();
        let hash = u64::from_str_radix(hash, 16).unwrap();
        Self {
            state: (index.parse().unwrap(), hash, revision.parse().unwrap()),
            body: from_hex(body).into(),
            response: parse_response(&from_hex(response)),
            events: postcard::from_bytes(&from_hex(events)).unwrap(),
        }
    }

    fn entry(&self) -> Entry {
        let pos = LogPos { term: Term(1), index: LogIndex(self.state.0) };
        Entry { pos, body: Body::Command(self.body.clone()) }
    }
}

/// That release numbered its errors differently.
fn parse_response(bytes: &[u8]) -> Option<Result<Response, &'static str>> {
    let [1, 1, error, ..] = bytes else {
        let response: Option<Outcome<Response>> = postcard::from_bytes(bytes).unwrap();
        return response.map(|it| Ok(it.unwrap()));
    };
    Some(Err(match error {
        7 => "Compacted",
        8 => "FutureRevision",
        9 => "SessionExpired",
        14 => "ChangeRefused",
        16 => "LeaseNotFound",
        18 => "Denied",
        _ => panic!("the log has no error {error}"),
    }))
}

fn from_hex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

fn records() -> Vec<Record> {
    let text = String::from_utf8(zstd::decode_all(LOG).unwrap()).unwrap();
    text.lines().map(Record::parse).collect()
}

/// Sorts the events of each revision, whose order in release 0.3.0 differed between watchers.
fn sorted(mut events: Vec<Change>) -> Vec<Change> {
    events.sort_by_key(|event| (event.revision, event.key.clone()));
    events
}

#[test]
fn the_log_has_every_command_kind() {
    let kinds: BTreeSet<u8> = records().iter().map(|it| it.body[STAMP_BYTES + 1]).collect();
    assert_eq!(kinds, (1..=20).collect());
}

#[test]
fn every_entry_has_the_same_response_events_and_state_hash() {
    let mut applier = open();
    for record in records() {
        let (entry, before) = (record.entry(), applier.applied().revision);
        let index = entry.pos.index;
        let context = format!("{index:?}: {:?}", command::decode_stamped(record.body));
        let waiter = |_| ApplyWaiter { index, return_previous: true, waiter: () };
        let waiters = record.response.iter().map(waiter).collect();
        let (done, mut responses) =
            applier.handle(ApplyJob::Entries { entries: [entry].into(), waiters });
        let ApplyDone::Applied(applied) = done else { panic!("{context}: {done:?}") };
        assert_eq!(state(&applied), record.state, "{context}");

        match (responses.pop().map(|((), response)| response), record.response) {
            (Some(Err(found)), Some(Err(old))) if format!("{found:?}").starts_with(old) => {}
            (Some(Ok(found)), Some(Ok(old))) => assert_eq!(found, old, "{context}"),
            (None, None) => {}
            (found, old) => panic!("{context}: {found:?} instead of {old:?}"),
        }

        let watched = applier.reader().changes_until(
            &WatchRequest {
                ranges: vec![KeyRange { start: Bytes::new(), end: None }],
                after: before.max(applied.oldest_revision),
                previous: true,
                wait_ms: 0,
            },
            None,
            None,
        );
        let Ok(Response::Changes { changes, .. }) = watched else {
            panic!("{context}: {watched:?}")
        };
        assert_eq!(sorted(changes), sorted(record.events), "{context}");
    }
}

#[test]
fn the_state_hash_does_not_depend_on_batching() {
    let records = records();
    for length in [7, records.len()] {
        let mut applier = open();
        for batch in records.chunks(length) {
            let entries = batch.iter().map(Record::entry).collect();
            let (done, _) =
                applier.handle(ApplyJob::<()>::Entries { entries, waiters: Vec::new() });
            let ApplyDone::Applied(applied) = done else { panic!("{done:?}") };
            assert_eq!(state(&applied), batch.last().unwrap().state, "in batches of {length}");
        }
    }
}

/// The recorded log does not cover the delete order. These hashes were computed before the two executors were merged.
#[test]
fn each_kind_of_transaction_keeps_its_delete_order() {
    let put =
        |key: &'static str| OrderedOperation::Put(Update { key: key.into(), ..Update::default() });
    let ordered = |then| {
        WriteOperation::Ordered(OrderedTransaction { then, ..OrderedTransaction::default() })
    };
    let delete = |key: &'static str| TransactionOperation::Delete {
        key: key.into(),
        return_previous: false,
    };
    let range = KeyRange::prefix("m");
    let then =
        vec![delete("z"), TransactionOperation::DeleteRange { range: range.clone() }, delete("a")];
    let plain = WriteOperation::Transaction(Transaction { then, ..Transaction::default() });
    let ranges = [only(&"z".into()), range, only(&"a".into()), only(&"m2".into())];
    let hashes = [plain, ordered(ranges.map(OrderedOperation::Delete).into())].map(|deletes| {
        let fill = ordered(["a", "m1", "m2", "m3", "z"].map(put).into());
        let log = [fill, deletes].map(|operation| Logged {
            stamp_ms: 0,
            request: Some(WriteRequest { tag: None, operation }),
        });
        let mut applier = open();
        apply(&mut applier, &log, 1, 2).unwrap();
        applier.applied().state_hash
    });
    assert_eq!(hashes, [17_369_462_461_493_241_015, 2_082_119_187_135_989_557]);
}
