//! Everything that inspects encoded commands must see through their wrappers.

use kv_types::{AccessChange, Redacted, ttl::Ttls};

use super::*;
use crate::{
    command::{
        Annex, Origin, RowScan, StateCheck, first_key::first_key, growth::adds_data, set_tag, sign,
        with_origin,
    },
    level::Level,
    read::cost::Footprint,
    user::Author,
};

const TAG: SessionTag = SessionTag { session: 3, sequence: 2, lowest_unacknowledged: 1 };
const AUTHOR: Author = Author { user: 7, epoch: 9 };

pub(super) fn origin() -> Origin {
    Origin { node: 2, protocol: "grpc".to_owned(), address: "127.0.0.1:5000".to_owned() }
}

/// Returns one operation of each kind that can have a session tag.
fn writes() -> Vec<WriteOperation> {
    let (key, range) = (Bytes::from("k"), KeyRange { start: "a".into(), end: None });
    let update = Update { key: key.clone(), ..Update::default() };
    vec![
        access::put("k"),
        WriteOperation::Delete { key, condition: Condition::Always, return_previous: false },
        WriteOperation::DeleteRange { range: range.clone() },
        WriteOperation::Transaction(Transaction {
            then: vec![TransactionOperation::DeleteRange { range: range.clone() }],
            ..Transaction::default()
        }),
        WriteOperation::GrantLease { ttl_ms: 500 },
        WriteOperation::RevokeLease { lease: LeaseId(1) },
        WriteOperation::Compact { revision: Revision(1) },
        WriteOperation::RaiseRevision { revision: Revision(9) },
        WriteOperation::Update(Growing(update.clone())),
        WriteOperation::Access(AccessChange::Disable),
        WriteOperation::Access(AccessChange::InitTokenKey {
            token_key: Redacted::new(vec![1; 32]),
        }),
        WriteOperation::Access(AccessChange::EndToken {
            token: kv_types::TokenId { user: 1, expires: 2 },
            now_ms: 3,
            until_ms: 4,
        }),
        WriteOperation::Ordered(OrderedTransaction {
            then: vec![OrderedOperation::Put(update), OrderedOperation::Delete(range)],
            ..OrderedTransaction::default()
        }),
        WriteOperation::GrantLeaseAs { lease: LeaseId(1), ttl_ms: 500 },
        WriteOperation::Import(Import::default()),
    ]
}

fn encode(tag: Option<SessionTag>, operation: WriteOperation) -> Bytes {
    command::encode(&WriteRequest { tag, operation })
}

fn with_ttl(tag: Option<SessionTag>) -> Bytes {
    let update = WriteOperation::Update(Growing(Update { key: "k".into(), ..Update::default() }));
    command::with_annex(&encode(tag, update), &Annex::Ttls(Ttls(vec![("k".into(), 500)])))
}

fn all_kinds() -> Vec<Bytes> {
    let mut commands = vec![
        encode(None, WriteOperation::RegisterSession),
        command::tick(),
        command::set_clock(1),
        command::record_backup(1),
        command::change_backups(&kv_types::BackupChange::Release { upto: Revision(1) }),
        command::end_leases(&[LeaseId(1)]),
        command::extend_leases(&[LeaseId(1)]),
        command::raise_level(Level::TWO),
        command::check_state(StateCheck { node: 1, index: 2, hash: 3 }),
        command::scan_rows(&RowScan { node: 1, start: Bytes::new() }),
    ];
    for tag in [None, Some(TAG)] {
        commands.push(with_ttl(tag));
        commands.extend(writes().into_iter().map(|operation| encode(tag, operation)));
        let put = WriteRequest { tag, operation: access::put("k") };
        commands.push(command::encode_compressed_by(&put, |it| Some(compressed::compress(it))));
    }
    commands
}

/// Returns the results of all functions that inspect a command.
fn inspect(command: &Bytes) -> String {
    let body = command::stamped(5, command);
    let body = body;
    let entry = Entry { pos: LogPos::default(), body: Body::Command(body.clone()) };
    let decoded = command::decode(command.clone()).unwrap();
    let flags = [
        command::is_retry_safe(command),
        command::may_delete_ranges(command),
        command::changes_leases(&body),
        command::is_tick(&body),
        command::validate(command.clone()).is_ok(),
        adds_data(command),
    ];
    let parts = (first_key(command.clone()), Footprint::of(command), command::row_scan_of(&entry));
    format!("{:?} {:?} {flags:?} {parts:?}", decoded.tag, decoded.operation)
}

#[test]
fn the_test_covers_every_kind() {
    let covered: BTreeSet<u8> = all_kinds().iter().map(|command| command[1]).collect();
    let unknown = Err(command::CommandError::Malformed { field: "kind" });
    let is_known = |kind: &u8| {
        command::decode([&[command::COMMAND_VERSION, *kind], &[0; 24][..]].concat().into())
            != unknown
    };
    let as_etcd = command::sign_under(crate::access::Rules::Etcd, &[], AUTHOR);
    let wrappers = [sign(&[], AUTHOR)[1], as_etcd[1], with_origin(&[], &origin())[1]];
    let known = (0..=u8::MAX).filter(is_known).filter(|kind| !wrappers.contains(kind));
    assert_eq!(covered, known.collect());
}

#[test]
fn wrappers_are_transparent() {
    for plain in all_kinds() {
        for (inner, author) in [(plain.clone(), None), (sign(&plain, AUTHOR), Some(AUTHOR))] {
            let wrapped = with_origin(&inner, &origin());
            assert_eq!(inspect(&inner), inspect(&plain));
            assert_eq!(inspect(&wrapped), inspect(&plain));
            assert_eq!(command::decode(wrapped.clone()).unwrap().author, author);
            assert_eq!(command::origin_of(&wrapped), Some(origin()));
            assert_eq!(wrapped[0], plain[0].max(Level::FOUR.command_version()));
            for len in 0..wrapped.len() {
                assert!(command::decode(wrapped.slice(..len)).is_err(), "truncated to {len}");
            }
        }
    }
}

#[test]
fn the_origin_is_outermost_and_bounded() {
    let wrapped = with_origin(&command::tick(), &origin());
    assert_eq!(wrapped[..30], *b"\x06\x1a\x02\0\0\0\0\0\0\0\x04grpc\x0e127.0.0.1:5000");
    assert!(command::decode(with_origin(&wrapped, &origin())).is_err());
    assert!(command::decode(sign(&wrapped, AUTHOR)).is_err());
    assert!(command::decode([&[5], &wrapped[1..]].concat().into()).is_err(), "below level 4");
    let long = with_origin(&command::tick(), &Origin { address: "é".repeat(200), ..origin() });
    assert_eq!(command::origin_of(&long).unwrap().address, "é".repeat(127));
}

#[test]
fn set_tag_equals_encoding_with_the_tag() {
    for operation in writes() {
        let (plain, tagged) = (encode(None, operation.clone()), encode(Some(TAG), operation));
        assert_eq!(set_tag(plain.clone(), TAG), tagged);
        assert_ne!(plain, tagged, "a shared buffer is copied");
        assert_eq!(set_tag(sign(&plain, AUTHOR), TAG), sign(&tagged, AUTHOR));
        let address = plain.as_ptr();
        assert_eq!(set_tag(plain, TAG).as_ptr(), address, "a unique buffer is reused");
    }
    assert_eq!(set_tag(sign(&with_ttl(None), AUTHOR), TAG), sign(&with_ttl(Some(TAG)), AUTHOR));
    assert_eq!(set_tag("short".into(), TAG), "short");
}
