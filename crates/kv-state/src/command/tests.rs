//! The encoding of every command, and validation before logging.

use kv_types::{Growing, OrderedOperation};

use super::*;
use crate::{
    command::growth::adds_data,
    limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX},
};

fn tagged(operation: WriteOperation) -> WriteRequest {
    let tag = SessionTag { session: 0x0102, sequence: 7, lowest_unacknowledged: 5 };
    WriteRequest { tag: Some(tag), operation }
}

fn put(condition: Condition) -> WriteRequest {
    tagged(WriteOperation::Put {
        key: Bytes::from_static(b"key"),
        value: Bytes::from_static(b"val"),
        condition,
        return_previous: true,
    })
}

const HEADER: [u8; 24] = [2, 1, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0];

fn golden(kind: u8, body: &[u8]) -> Vec<u8> {
    let version = match kind {
        ..6 => 1,
        6..=10 => 2,
        11 => 3,
        12..15 => 4,
        _ => 5,
    };
    [&[version, kind], &HEADER[..], body].concat()
}

#[test]
fn command_encoding_is_stable() {
    let key = b"\x03\0\0\0key";
    let value = b"\x03\0\0\0val";
    let delete = |condition| {
        let key = Bytes::from_static(b"key");
        tagged(WriteOperation::Delete { key, condition, return_previous: false })
    };
    let range = |end: Option<&'static [u8]>| {
        let (start, end) = (Bytes::from_static(b"a"), end.map(Bytes::from_static));
        tagged(WriteOperation::DeleteRange { range: KeyRange { start, end } })
    };
    let register = WriteRequest { tag: None, operation: WriteOperation::RegisterSession };
    let no_tag = |kind: u8| [&[1, kind][..], &[0; 24]].concat();
    let revision = [&[3, 9, 0, 0, 0, 0, 0, 0, 0][..], key, value].concat();
    let cases = [
        (encode(&register), no_tag(1)),
        (encode(&put(Condition::Always)), golden(2, &[&[0], &key[..], value].concat())),
        (encode(&put(Condition::Absent)), golden(2, &[&[1], &key[..], value].concat())),
        (
            encode(&put(Condition::Value(Bytes::from_static(b"val")))),
            golden(2, &[&[2], &value[..], key, value].concat()),
        ),
        (encode(&put(Condition::Revision(Revision(9)))), golden(2, &revision)),
        (encode(&delete(Condition::Absent)), golden(3, &[&[1], &key[..]].concat())),
        (encode(&range(None)), golden(4, b"\x01\0\0\0a\0")),
        (encode(&range(Some(b"b"))), golden(4, b"\x01\0\0\0a\x01\x01\0\0\0b")),
        (tick(), no_tag(5)),
        (
            encode(&tagged(WriteOperation::GrantLease { ttl_ms: 500 })),
            golden(7, &[0xf4, 1, 0, 0, 0, 0, 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::RevokeLease { lease: LeaseId(3) })),
            golden(8, &[3, 0, 0, 0, 0, 0, 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::Compact { revision: Revision(4) })),
            golden(10, &[4, 0, 0, 0, 0, 0, 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::RaiseRevision { revision: Revision(1 << 40) })),
            golden(11, &[0, 0, 0, 0, 0, 1, 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::Update(Growing(Update {
                key: Bytes::from_static(b"key"),
                value: Bytes::from_static(b"val"),
                condition: Condition::Revision(Revision(9)),
                return_previous: true,
                lease: LeaseId(5),
                keep_value: false,
                keep_lease: true,
            })))),
            golden(13, &[&[0, 1, 5, 0, 0, 0, 0, 0, 0, 0][..], &revision].concat()),
        ),
        (
            encode(&tagged(WriteOperation::GrantLeaseAs { lease: LeaseId(5), ttl_ms: 500 })),
            golden(19, &[5, 0, 0, 0, 0, 0, 0, 0, 0xf4, 1, 0, 0, 0, 0, 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::Ordered(OrderedTransaction {
                then: vec![OrderedOperation::Delete(KeyRange { start: "a".into(), end: None })],
                ..OrderedTransaction::default()
            }))),
            golden(18, &[0, 1, 1, 1, b'a', 0, 0]),
        ),
        (
            encode(&tagged(WriteOperation::Import(Import {
                after: Revision(1),
                changes: Vec::new(),
                revision: Revision(300),
                oldest: Revision(2),
            }))),
            golden(20, &[1, 0, 0xac, 2, 2]),
        ),
        (raise_level(Level::TWO), [&[4, 12][..], &[0; 24], b"\x02\0\x05\0\0\x000.2.0"].concat()),
        (
            end_leases(&[LeaseId(5)]),
            [&[2, 9][..], &[0; 24], &[1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]].concat(),
        ),
        (
            extend_leases(&[LeaseId(5)]),
            [&[4, 14][..], &[0; 24], &[1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]].concat(),
        ),
        (
            encode(&tagged(WriteOperation::Access(AccessChange::SignOut {
                user: "ci".to_owned(),
            }))),
            golden(15, b"\x03\x02ci"),
        ),
        (
            sign(&tick(), Author { user: 7, epoch: 9 }),
            [&[5, 16, 7, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0][..], &no_tag(5)].concat(),
        ),
    ];
    for (command, expected) in cases {
        assert_eq!(command, expected, "the bytes of a command changed");
        assert!(decode(command.clone()).is_ok(), "{command:?} does not decode");
        for cut in 0..command.len() {
            assert!(
                decode(command.slice(..cut)).is_err(),
                "{command:?} cut to {cut} bytes was taken for a command"
            );
        }
        let longer = [&command[..], &[0]].concat();
        assert!(decode(Bytes::from(longer)).is_err(), "a byte after {command:?} was ignored");
    }
}

#[test]
fn compressed_put_is_validated_and_requires_level_four() {
    let request = put(Condition::Absent);
    assert_eq!(encode_compressed(&request), encode(&request), "the value is too small");

    let command = encode_compressed_by(&request, |value| Some(compressed::compress(value)));
    let body = b"\x01\x03\0\0\0key\x08\0\0\0\x03\0\0\0\x30val";
    assert_eq!(command, [&[6, 27][..], &HEADER, &[0; 10], body].concat());
    let (key, value) = ("key".into(), "val".into());
    let update = Update { key, value, condition: Condition::Absent, ..Update::default() };
    assert_eq!(decode(command.clone()).unwrap().operation, Operation::Update(update));
    assert_eq!((command[0], validate(command.clone())), (Level::FOUR.command_version(), Ok(())));

    let garbled = encode_compressed_by(&request, |value| Some(value.repeat(3)));
    assert_eq!(validate(garbled), Err(CommandError::Malformed { field: "compressed value" }));
}

#[test]
fn stamped_command_round_trips() {
    let command = encode(&put(Condition::Absent));
    let body = stamped(1234, &command);
    let body = body;
    assert_eq!(body[..8], 1234_u64.to_le_bytes(), "the timestamp comes first");
    assert_eq!(stamp_of(&body), Some(1234), "the stamp can be read alone");
    let (stamp, read) = decode_stamped(body).unwrap();
    assert_eq!((stamp, read), (1234, decode(command).unwrap()), "nothing is lost");
}

#[test]
fn validation_enforces_fixed_limits() {
    let put = |key: usize, value: usize| {
        let operation = WriteOperation::Put {
            key: Bytes::from(vec![0; key]),
            value: Bytes::from(vec![0; value]),
            condition: Condition::Always,
            return_previous: false,
        };
        validate(encode(&WriteRequest { tag: None, operation }))
    };
    assert_eq!(put(KEY_BYTES_MAX, VALUE_BYTES_MAX), Ok(()), "the largest");
    assert!(put(0, 0).is_err(), "an empty key");
    assert!(put(KEY_BYTES_MAX + 1, 0).is_err(), "a key too long");
    assert!(put(1, VALUE_BYTES_MAX + 1).is_err(), "a value too long");
    let raise = |revision| {
        let operation = WriteOperation::RaiseRevision { revision };
        validate(encode(&WriteRequest { tag: None, operation }))
    };
    assert_eq!(raise(REVISION_RAISED_MAX), Ok(()), "the highest");
    assert!(raise(REVISION_RAISED_MAX + 1).is_err(), "too high for JSON soon");
    assert!(validate(raise_level(Level::TWO)).is_err(), "only the leader raises the level");
}

#[test]
fn newer_commands_require_a_feature_level() {
    let update = Update { key: Bytes::from_static(b"key"), ..Update::default() };
    let operation = WriteOperation::Update(Growing(update));
    let command = encode(&WriteRequest { tag: None, operation });
    assert_eq!((command[0], validate(command.clone())), (Level::TWO.command_version(), Ok(())));
    let author = Author { user: 7, epoch: 9 };
    let signed = sign(&encode(&put(Condition::Always)), author);
    assert_eq!(decode(signed.clone()).unwrap().author, Some(author));
    assert_eq!((signed[0], validate(signed.clone())), (Level::THREE.command_version(), Ok(())));
    assert!(decode(sign(&signed, author)).is_err(), "one signature is enough");
    let delete = encode(&tagged(WriteOperation::Compact { revision: Revision(4) }));
    assert!(!adds_data(&sign(&delete, author)));
    assert!(adds_data(&sign(&encode(&put(Condition::Always)), author)));
}

#[test]
fn unknown_version_is_rejected() {
    let mut bytes = encode(&put(Condition::Always)).to_vec();
    bytes[0] = COMMAND_VERSION + 1;
    let error = decode(Bytes::from(bytes)).unwrap_err();
    assert_eq!(error, CommandError::UnknownVersion { found: 10, supported: 9 }, "named");
    assert!(error.to_string().contains("newer program"), "says what to do: {error}");
}
