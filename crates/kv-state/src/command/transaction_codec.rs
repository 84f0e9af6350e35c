//! The encoding of a [`Transaction`] in a command, and the check for duplicate writes.
//!
//! ```text
//! transaction   comparisons u32 | comparison … | then u32 | operation … | otherwise u32 | operation …
//! comparison    0 | key   or   1 | range, then
//!               0 exists   1 absent   2 value: relation, bytes   3 version   4 create revision
//!               5 mod revision   6 lease: relation, number u64
//! relation      0 equal   1 not equal   2 less   3 greater
//! operation     0 put: returns previous u8, lease u64, key, value   1 delete: returns previous u8, key
//!               2 delete range: range   3 get: key
//!               4 range: range, reverse u8, projection u8, has limit u8, [limit u64]   5 transaction
//! ```
//!
//! Two operations that can both execute must not write the same key: they share a revision, so neither would be last.

use bytes::{BufMut as _, Bytes, BytesMut};
use kv_types::{
    Check, Compare, CompareKeys, LeaseId, NESTING_MAX, Nested, Projection, Relation, Revision,
    Transaction, TransactionOperation,
};

use crate::{
    command::{
        CommandError,
        fields::{
            get_bytes, get_flag, get_len, get_range, get_u8, get_u64, put_bytes, put_len, put_range,
        },
    },
    keys::successor,
};

pub(crate) fn put_transaction(out: &mut BytesMut, transaction: &Transaction) {
    put_len(out, transaction.when.len());
    for compare in &transaction.when {
        put_compare(out, compare);
    }
    for operations in [&transaction.then, &transaction.otherwise] {
        put_len(out, operations.len());
        for operation in operations {
            put_operation(out, operation);
        }
    }
}

fn put_compare(out: &mut BytesMut, compare: &Compare) {
    match &compare.keys {
        CompareKeys::One(key) => {
            out.put_u8(0);
            put_bytes(out, key);
        }
        CompareKeys::Range(range) => {
            out.put_u8(1);
            put_range(out, range);
        }
    }
    let mut number = |form: u8, relation: Relation, number: u64| {
        out.put_u8(form);
        out.put_u8(relation_code(relation));
        out.put_u64_le(number);
    };
    match &compare.check {
        Check::Version(relation, version) => number(3, *relation, *version),
        Check::CreateRevision(relation, revision) => number(4, *relation, revision.0),
        Check::ModRevision(relation, revision) => number(5, *relation, revision.0),
        Check::Lease(relation, lease) => number(6, *relation, lease.0),
        Check::Exists => out.put_u8(0),
        Check::Absent => out.put_u8(1),
        Check::Value(relation, value) => {
            out.put_u8(2);
            out.put_u8(relation_code(*relation));
            put_bytes(out, value);
        }
    }
}

const fn relation_code(relation: Relation) -> u8 {
    match relation {
        Relation::Equal => 0,
        Relation::NotEqual => 1,
        Relation::Less => 2,
        Relation::Greater => 3,
    }
}

fn put_operation(out: &mut BytesMut, operation: &TransactionOperation) {
    match operation {
        TransactionOperation::Put { key, value, lease, return_previous } => {
            out.put_u8(0);
            out.put_u8(u8::from(*return_previous));
            out.put_u64_le(lease.0);
            put_bytes(out, key);
            put_bytes(out, value);
        }
        TransactionOperation::Delete { key, return_previous } => {
            out.put_u8(1);
            out.put_u8(u8::from(*return_previous));
            put_bytes(out, key);
        }
        TransactionOperation::DeleteRange { range } => {
            out.put_u8(2);
            put_range(out, range);
        }
        TransactionOperation::Get { key } => {
            out.put_u8(3);
            put_bytes(out, key);
        }
        TransactionOperation::Range { range, limit, reverse, projection } => {
            out.put_u8(4);
            put_range(out, range);
            out.put_u8(u8::from(*reverse));
            out.put_u8(match projection {
                Projection::KeyValues => 0,
                Projection::KeysOnly => 1,
                Projection::Count => 2,
            });
            out.put_u8(u8::from(limit.is_some()));
            if let Some(limit) = limit {
                out.put_u64_le(*limit);
            }
        }
        TransactionOperation::Transaction(nested) => {
            out.put_u8(5);
            put_transaction(out, nested);
        }
    }
}

pub(crate) fn get_transaction(input: &mut Bytes) -> Result<Transaction, CommandError> {
    get_nested(input, NESTING_MAX)
}

fn get_nested(input: &mut Bytes, levels: u32) -> Result<Transaction, CommandError> {
    let Some(levels) = levels.checked_sub(1) else {
        return Err(CommandError::Malformed {
            field: "transaction: nested more than 8 levels deep",
        });
    };
    let count = get_len(input, "number of comparisons")?;
    let when = (0..count).map(|_| get_compare(input)).collect::<Result<_, _>>()?;
    let mut operations = || {
        let count = get_len(input, "number of operations")?;
        (0..count).map(|_| get_operation(input, levels)).collect::<Result<Vec<_>, _>>()
    };
    Ok(Transaction { when, then: operations()?, otherwise: operations()? })
}

fn get_compare(input: &mut Bytes) -> Result<Compare, CommandError> {
    let keys = match get_u8(input, "comparison")? {
        0 => CompareKeys::One(get_bytes(input, "key of a comparison")?),
        1 => CompareKeys::Range(get_range(input)?),
        _ => return Err(CommandError::Malformed { field: "comparison" }),
    };
    let form = get_u8(input, "comparison")?;
    let check = match form {
        0 => Check::Exists,
        1 => Check::Absent,
        2 => Check::Value(get_relation(input)?, get_bytes(input, "value of a comparison")?),
        3..=6 => {
            let (relation, number) = (get_relation(input)?, get_u64(input, "comparison")?);
            match form {
                3 => Check::Version(relation, number),
                4 => Check::CreateRevision(relation, Revision(number)),
                5 => Check::ModRevision(relation, Revision(number)),
                _ => Check::Lease(relation, LeaseId(number)),
            }
        }
        _ => return Err(CommandError::Malformed { field: "comparison" }),
    };
    Ok(Compare { keys, check })
}

fn get_relation(input: &mut Bytes) -> Result<Relation, CommandError> {
    match get_u8(input, "relation")? {
        0 => Ok(Relation::Equal),
        1 => Ok(Relation::NotEqual),
        2 => Ok(Relation::Less),
        3 => Ok(Relation::Greater),
        _ => Err(CommandError::Malformed { field: "relation" }),
    }
}

fn get_operation(input: &mut Bytes, levels: u32) -> Result<TransactionOperation, CommandError> {
    Ok(match get_u8(input, "operation")? {
        0 => TransactionOperation::Put {
            return_previous: get_flag(input)?,
            lease: LeaseId(get_u64(input, "lease")?),
            key: get_bytes(input, "key")?,
            value: get_bytes(input, "value")?,
        },
        1 => TransactionOperation::Delete {
            return_previous: get_flag(input)?,
            key: get_bytes(input, "key")?,
        },
        2 => TransactionOperation::DeleteRange { range: get_range(input)? },
        3 => TransactionOperation::Get { key: get_bytes(input, "key")? },
        4 => {
            let (range, reverse) = (get_range(input)?, get_flag(input)?);
            let projection = match get_u8(input, "projection")? {
                0 => Projection::KeyValues,
                1 => Projection::KeysOnly,
                2 => Projection::Count,
                _ => return Err(CommandError::Malformed { field: "projection" }),
            };
            let limit = if get_flag(input)? { Some(get_u64(input, "limit")?) } else { None };
            TransactionOperation::Range { range, limit, reverse, projection }
        }
        5 => TransactionOperation::Transaction(Nested::new(get_nested(input, levels)?)),
        _ => return Err(CommandError::Malformed { field: "operation" }),
    })
}

/// Returns a key that one execution of the transaction could write twice.
#[must_use]
pub fn written_twice(transaction: &Transaction) -> Option<Bytes> {
    written(transaction).err()
}

/// A half-open key range, as a tuple for sorting.
type Span = (Bytes, Option<Bytes>);

/// Returns the keys that a transaction may write as disjoint spans, or fails with a key that one branch writes twice.
fn written(transaction: &Transaction) -> Result<Vec<Span>, Bytes> {
    let mut either = Vec::new();
    for operations in [&transaction.then, &transaction.otherwise] {
        let mut list = Vec::new();
        for operation in operations {
            match operation {
                TransactionOperation::Put { key, .. }
                | TransactionOperation::Delete { key, .. } => {
                    list.push((key.clone(), Some(successor(key))));
                }
                TransactionOperation::DeleteRange { range } => {
                    list.push((range.start.clone(), range.end.clone()));
                }
                TransactionOperation::Transaction(nested) => list.append(&mut written(nested)?),
                TransactionOperation::Get { .. } | TransactionOperation::Range { .. } => {}
            }
        }
        list.retain(|(start, end)| end.as_ref().is_none_or(|end| start < end));
        list.sort_unstable();
        if let Some((_first, second)) =
            list.iter().zip(list.iter().skip(1)).find(|(first, second)| reaches(first, &second.0))
        {
            return Err(second.0.clone());
        }
        either.append(&mut list);
    }
    // Only one branch executes, so the two may overlap. Merge them for the enclosing transaction.
    either.sort_unstable();
    let mut spans: Vec<Span> = Vec::with_capacity(either.len());
    for (start, end) in either {
        match spans.last_mut().filter(|last| reaches(last, &start)) {
            Some(last) if end.is_none() || last.1.is_none() => last.1 = None,
            Some(last) => last.1 = last.1.take().max(end),
            None => spans.push((start, end)),
        }
    }
    Ok(spans)
}

fn reaches(span: &Span, key: &Bytes) -> bool {
    span.1.as_ref().is_none_or(|end| key < end)
}

#[cfg(test)]
mod tests {
    use kv_types::{KeyRange, LeaseId, Revision, WriteOperation, WriteRequest};

    use super::*;
    use crate::{command, limits::OPERATIONS_MAX};

    fn put(key: &'static str) -> TransactionOperation {
        let (key, value) = (Bytes::from(key), Bytes::from_static(b"v"));
        TransactionOperation::Put { key, value, lease: LeaseId(7), return_previous: true }
    }

    fn delete(key: &'static str) -> TransactionOperation {
        TransactionOperation::Delete { key: Bytes::from(key), return_previous: false }
    }

    fn range(start: &'static str, end: Option<&'static str>) -> KeyRange {
        KeyRange { start: Bytes::from(start), end: end.map(Bytes::from) }
    }

    fn delete_range(start: &'static str, end: Option<&'static str>) -> TransactionOperation {
        TransactionOperation::DeleteRange { range: range(start, end) }
    }

    fn nested(
        then: Vec<TransactionOperation>,
        otherwise: Vec<TransactionOperation>,
    ) -> TransactionOperation {
        let inner = Transaction { when: Vec::new(), then, otherwise };
        TransactionOperation::Transaction(Nested::new(inner))
    }

    fn check(then: Vec<TransactionOperation>) -> Result<(), CommandError> {
        let transaction = Transaction { then, ..Transaction::default() };
        let operation = WriteOperation::Transaction(transaction);
        command::validate(command::encode(&WriteRequest { tag: None, operation }))
    }

    #[test]
    fn transaction_encoding_is_stable() {
        let compare = |keys, check| Compare { keys, check };
        let key = || CompareKeys::One(Bytes::from_static(b"k"));
        let page = |limit, projection| TransactionOperation::Range {
            range: range("a", None),
            limit,
            reverse: limit.is_some(),
            projection,
        };
        let transaction = Transaction {
            when: vec![
                compare(key(), Check::Exists),
                compare(CompareKeys::Range(range("a", Some("b"))), Check::Absent),
                compare(key(), Check::Value(Relation::Equal, Bytes::from_static(b"v"))),
                compare(key(), Check::Version(Relation::NotEqual, 1)),
                compare(key(), Check::CreateRevision(Relation::Less, Revision(2))),
                compare(key(), Check::ModRevision(Relation::Greater, Revision(3))),
                compare(key(), Check::Lease(Relation::Equal, LeaseId(4))),
            ],
            then: vec![put("p"), delete("d"), delete_range("r", None)],
            otherwise: vec![
                TransactionOperation::Get { key: Bytes::from_static(b"g") },
                page(Some(5), Projection::KeyValues),
                page(None, Projection::KeysOnly),
                page(None, Projection::Count),
                nested(vec![put("n")], Vec::new()),
            ],
        };
        let mut bytes = BytesMut::new();
        put_transaction(&mut bytes, &transaction);
        let bytes = bytes.freeze();
        let expected = concat!(
            "07000000",
            "00010000006b00",
            "0101000000610101000000",
            "6201",
            "00010000006b020001000000",
            "76",
            "00010000006b03010100000000000000",
            "00010000006b04020200000000000000",
            "00010000006b05030300000000000000",
            "00010000006b06000400000000000000",
            "03000000",
            "000107000000000000000100000070010000007601000100000064",
            "02010000007200",
            "05000000",
            "030100000067",
            "04010000006100010001",
            "0500000000000000",
            "0401000000610000",
            "0100",
            "0401000000610000",
            "0200",
            "05000000000100000000010700000000000000010000006e010000007600000000",
        );
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected);
        let mut input = bytes.clone();
        assert_eq!(get_transaction(&mut input), Ok(transaction));
        assert!(input.is_empty(), "all of it is read");
        for cut in 0..bytes.len() {
            assert!(get_transaction(&mut bytes.slice(..cut)).is_err(), "cut to {cut}");
        }
    }

    #[test]
    fn duplicate_writes_are_rejected() {
        let clash = [
            vec![put("a"), put("a")],
            vec![put("a"), delete("a")],
            vec![delete_range("a", Some("c")), put("b")],
            vec![put("z"), delete_range("a", None)],
            vec![put("a"), nested(vec![put("a")], Vec::new())],
            vec![put("a"), nested(Vec::new(), vec![put("a")])],
            vec![nested(vec![put("a")], vec![delete_range("", None)]), put("b")],
        ];
        for operations in clash {
            assert!(check(operations.clone()).is_err(), "{operations:?}");
        }
        let fine = [
            vec![put("a"), put("b"), delete("c"), delete_range("d", None)],
            vec![delete_range("a", Some("b")), put("b")],
            vec![nested(vec![put("a")], vec![put("a")]), put("b")],
            vec![delete_range("b", Some("a")), put("a")],
        ];
        for operations in fine {
            assert_eq!(check(operations.clone()), Ok(()), "{operations:?}");
        }
    }

    #[test]
    fn depth_count_and_keys_are_validated() {
        let deep = |levels: u32| {
            (1..levels).fold(vec![put("a")], |inner, _| vec![nested(inner, Vec::new())])
        };
        assert_eq!(check(deep(NESTING_MAX)), Ok(()));
        assert!(check(deep(NESTING_MAX + 1)).is_err());
        let get = TransactionOperation::Get { key: Bytes::from_static(b"k") };
        assert_eq!(check(vec![get.clone(); OPERATIONS_MAX]), Ok(()));
        assert!(check(vec![get; OPERATIONS_MAX + 1]).is_err());
        assert!(check(vec![put("")]).is_err());
    }
}
