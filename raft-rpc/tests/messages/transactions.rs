//! Transactions with every kind of comparison and operation.

use super::*;

pub(super) fn transaction() -> Transaction {
    let one = |check| Compare { keys: CompareKeys::One(bytes("key")), check };
    let all = || KeyRange { start: bytes("a"), end: None };
    let put = TransactionOperation::Put {
        key: bytes("key"),
        value: bytes("value"),
        lease: LeaseId(300),
        return_previous: true,
    };
    Transaction {
        when: vec![
            one(Check::Exists),
            one(Check::Absent),
            one(Check::Value(Relation::Equal, bytes("value"))),
            one(Check::Version(Relation::NotEqual, 2)),
            one(Check::CreateRevision(Relation::Less, Revision(3))),
            one(Check::ModRevision(Relation::Greater, Revision(4))),
            Compare {
                keys: CompareKeys::Range(all()),
                check: Check::Lease(Relation::Equal, LeaseId::NONE),
            },
        ],
        then: vec![
            put,
            TransactionOperation::Delete { key: bytes("old"), return_previous: false },
            TransactionOperation::DeleteRange { range: all() },
        ],
        otherwise: vec![
            TransactionOperation::Get { key: bytes("key") },
            TransactionOperation::Range {
                range: all(),
                limit: Some(9),
                reverse: true,
                projection: Projection::KeysOnly,
            },
            TransactionOperation::Transaction(Nested::new(Transaction::default())),
        ],
    }
}

pub(super) fn ordered() -> OrderedTransaction {
    let all = || KeyRange { start: bytes("a"), end: None };
    let put = Update {
        key: bytes("key"),
        value: bytes("value"),
        return_previous: true,
        lease: LeaseId(300),
        ..Update::default()
    };
    let read = OrderedRead {
        range: all(),
        revision: Some(Revision(7)),
        limit: Some(9),
        reverse: true,
        projection: Projection::KeysOnly,
    };
    OrderedTransaction {
        when: transaction().when,
        then: vec![OrderedOperation::Put(put), OrderedOperation::Delete(all())],
        otherwise: vec![
            OrderedOperation::Read(read),
            OrderedOperation::Transaction(Nested::new(OrderedTransaction::default())),
        ],
    }
}
