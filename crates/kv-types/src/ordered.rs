//! Transactions in order: each operation sees what those before it have done.
//!
//! A [`Transaction`](crate::Transaction) does everything at once, so its reads see the state before it, and no key is
//! written twice. Here the order counts, and the last write of a key is the one that stays.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Change, Compare, KeyRange, Nested, Projection, Update};

/// Comparisons, which see the state before it, and what to do if all of them hold, or if one does not.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OrderedTransaction {
    /// What is compared; nothing: it always holds.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub when: Vec<Compare>,
    /// Done if all comparisons hold.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub then: Vec<OrderedOperation>,
    /// Done if one does not.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub otherwise: Vec<OrderedOperation>,
}

impl OrderedTransaction {
    /// Both lists of operations.
    pub fn operations(&self) -> impl Iterator<Item = &OrderedOperation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Whether nothing can be written by it.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        self.operations().all(|operation| match operation {
            OrderedOperation::Read(_) => true,
            OrderedOperation::Transaction(nested) => nested.only_reads(),
            OrderedOperation::Put(_) | OrderedOperation::Delete(_) => false,
        })
    }

    /// How many comparisons and operations it has, those of transactions within it included.
    #[must_use]
    pub fn operation_count(&self) -> usize {
        let count = |operation: &OrderedOperation| {
            let OrderedOperation::Transaction(nested) = operation else { return 1 };
            1 + nested.operation_count()
        };
        self.when.len() + self.operations().map(count).sum::<usize>()
    }

    /// Returns the nesting depth, which is 1 without nested transactions. The limit is [`NESTING_MAX`](crate::NESTING_MAX).
    #[must_use]
    pub fn depth(&self) -> u32 {
        let depth = |operation: &OrderedOperation| {
            let OrderedOperation::Transaction(nested) = operation else { return 0 };
            nested.depth()
        };
        1 + self.operations().map(depth).max().unwrap_or(0)
    }
}

/// An operation of a transaction in order. If one cannot be done, since a key or a lease is missing, nothing is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OrderedOperation {
    /// Stores a value, a lease, or both. What has to hold for that is said by comparisons, not by its condition.
    Put(Update),
    /// Removes every key of a range.
    Delete(KeyRange),
    /// Reads or counts the keys of a range: all that are wanted, not a page.
    Read(OrderedRead),
    /// Compares the state before the whole transaction, and decides anew.
    Transaction(Nested<OrderedTransaction>),
}

/// A read within a transaction in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OrderedRead {
    /// Which keys.
    pub range: KeyRange,
    /// As of this revision, before the transaction; `None`: as the operations before it have left them.
    pub revision: Option<u64>,
    /// At most this many.
    pub limit: Option<u64>,
    /// From the last key to the first.
    pub reverse: bool,
    /// What of each key.
    pub projection: Projection,
}

/// Changes that were made in another store, which this one takes over with the revisions they had there.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Import {
    /// This store's revision; refused if it is another one, since somebody else has written then.
    pub after: u64,
    /// By rising revision, all above `after`. What keys held before is not needed.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub changes: Vec<Change>,
    /// This store's revision from then on: that of the last change, or a later one.
    pub revision: u64,
    /// The oldest revision that can be read from then on, unless a later one is the oldest already.
    pub oldest: u64,
}

/// The range that has nothing but this key.
#[must_use]
pub fn only(key: &Bytes) -> KeyRange {
    KeyRange { start: key.clone(), end: Some([key, &[0][..]].concat().into()) }
}
