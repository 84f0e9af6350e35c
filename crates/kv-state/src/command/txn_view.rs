//! [`Txn`]: one borrowed view over both wire types of transactions.
//!
//! Validation, permissions, cost, execution and responses are all written against this view. Where the two types differ, the
//! code checks the [`Mode`].

use std::{iter, mem};

use bytes::Bytes;
use kv_types::{
    Compare, Condition, KeyRange, LeaseId, OrderedOperation, OrderedRead, OrderedTransaction,
    Projection, Revision, Transaction, TransactionOperation, Update,
};

use crate::command::Operation;

/// The state that the operations of a transaction see. Comparisons always see the state before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// The state before the transaction. No key is written twice, and a range read returns one page.
    Snapshot,
    /// The writes of earlier operations too, as in etcd. A range read returns all its keys.
    Ordered,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Txn<'a> {
    Snapshot(&'a Transaction),
    Ordered(&'a OrderedTransaction),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TxnOp<'a> {
    Put(PutOp<'a>),
    Delete { key: &'a Bytes, return_previous: bool },
    DeleteRange(&'a KeyRange),
    Get(&'a Bytes),
    Range(RangeOp<'a>),
    Nested(Txn<'a>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PutOp<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) value: &'a Bytes,
    pub(crate) lease: LeaseId,
    pub(crate) keep_value: bool,
    pub(crate) keep_lease: bool,
    pub(crate) return_previous: bool,
    /// The wire type allows a condition, but validation rejects it inside a transaction.
    pub(crate) has_condition: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeOp<'a> {
    pub(crate) range: &'a KeyRange,
    /// A revision before the transaction, or `None` for the state that the mode prescribes.
    pub(crate) revision: Option<Revision>,
    pub(crate) limit: Option<u64>,
    pub(crate) reverse: bool,
    pub(crate) projection: Projection,
}

/// A comparison or an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part<'a> {
    Compare(&'a Compare),
    Op(TxnOp<'a>),
}

impl<'a> Txn<'a> {
    /// Returns the transaction of a command, if it is one.
    #[expect(clippy::wildcard_enum_match_arm, reason = "there are two wire types")]
    pub(crate) const fn of(operation: &'a Operation) -> Option<Self> {
        match operation {
            Operation::Transaction(txn) => Some(Self::Snapshot(txn)),
            Operation::Ordered(txn) => Some(Self::Ordered(txn)),
            _ => None,
        }
    }

    pub(crate) const fn mode(self) -> Mode {
        match self {
            Self::Snapshot(_) => Mode::Snapshot,
            Self::Ordered(_) => Mode::Ordered,
        }
    }

    pub(crate) fn comparisons(self) -> &'a [Compare] {
        match self {
            Self::Snapshot(txn) => &txn.when,
            Self::Ordered(txn) => &txn.when,
        }
    }

    /// Returns the operations of one branch, without descending into nested transactions.
    pub(crate) fn branch(self, succeeded: bool) -> impl Iterator<Item = TxnOp<'a>> {
        (0..).map_while(move |index: usize| match self {
            Self::Snapshot(Transaction { then, otherwise, .. }) => {
                if succeeded { then } else { otherwise }.get(index).map(TxnOp::from)
            }
            Self::Ordered(OrderedTransaction { then, otherwise, .. }) => {
                if succeeded { then } else { otherwise }.get(index).map(TxnOp::from)
            }
        })
    }

    /// Returns all comparisons and the operations of both branches, depth first.
    pub(crate) fn parts(self) -> impl Iterator<Item = Part<'a>> {
        let (mut current, mut outer) = (self.own_parts(), Vec::new());
        iter::from_fn(move || {
            loop {
                let Some(part) = current.next() else {
                    current = outer.pop()?;
                    continue;
                };
                if let Part::Op(TxnOp::Nested(nested)) = part {
                    outer.push(mem::replace(&mut current, nested.own_parts()));
                }
                return Some(part);
            }
        })
    }

    /// Returns the operations of both branches, depth first.
    pub(crate) fn all_ops(self) -> impl Iterator<Item = TxnOp<'a>> {
        self.parts().filter_map(|part| match part {
            Part::Op(op) => Some(op),
            Part::Compare(_) => None,
        })
    }

    /// Returns the puts of both branches, depth first.
    pub(crate) fn all_puts(self) -> impl Iterator<Item = PutOp<'a>> {
        self.all_ops().filter_map(|op| if let TxnOp::Put(put) = op { Some(put) } else { None })
    }

    fn own_parts(self) -> impl Iterator<Item = Part<'a>> {
        let ops = self.branch(true).chain(self.branch(false));
        self.comparisons().iter().map(Part::Compare).chain(ops.map(Part::Op))
    }
}

impl<'a> From<&'a TransactionOperation> for TxnOp<'a> {
    fn from(operation: &'a TransactionOperation) -> Self {
        match *operation {
            TransactionOperation::Put { ref key, ref value, lease, return_previous } => {
                Self::Put(PutOp {
                    key,
                    value,
                    lease,
                    keep_value: false,
                    keep_lease: false,
                    return_previous,
                    has_condition: false,
                })
            }
            TransactionOperation::Delete { ref key, return_previous } => {
                Self::Delete { key, return_previous }
            }
            TransactionOperation::DeleteRange { ref range } => Self::DeleteRange(range),
            TransactionOperation::Get { ref key } => Self::Get(key),
            TransactionOperation::Range { ref range, limit, reverse, projection } => {
                Self::Range(RangeOp { range, revision: None, limit, reverse, projection })
            }
            TransactionOperation::Transaction(ref nested) => Self::Nested(Txn::Snapshot(nested)),
        }
    }
}

impl<'a> From<&'a OrderedOperation> for TxnOp<'a> {
    fn from(operation: &'a OrderedOperation) -> Self {
        match operation {
            OrderedOperation::Put(update) => Self::Put(update.into()),
            OrderedOperation::Delete(range) => match range.single_key() {
                Some(key) => Self::Delete { key, return_previous: false },
                None => Self::DeleteRange(range),
            },
            &OrderedOperation::Read(OrderedRead {
                ref range,
                revision,
                limit,
                reverse,
                projection,
            }) => Self::Range(RangeOp { range, revision, limit, reverse, projection }),
            OrderedOperation::Transaction(nested) => Self::Nested(Txn::Ordered(nested)),
        }
    }
}

impl<'a> From<&'a Update> for PutOp<'a> {
    fn from(update: &'a Update) -> Self {
        Self {
            key: &update.key,
            value: &update.value,
            lease: update.lease,
            keep_value: update.keep_value,
            keep_lease: update.keep_lease,
            return_previous: update.return_previous,
            has_condition: update.condition != Condition::Always,
        }
    }
}
