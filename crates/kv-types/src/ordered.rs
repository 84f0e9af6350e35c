//! Ordered transactions, in which each operation sees the writes of earlier ones, as in etcd.
//!
//! In a [`Transaction`](crate::Transaction), all reads see the state before it, and no key is written twice. Here a key may
//! be written repeatedly, and the last write wins.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Change, Compare, KeyRange, Nested, Projection, Revision, Update};

/// A transaction whose operations execute in order. Its comparisons see the state before it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OrderedTransaction {
    /// The comparisons. An empty list always holds.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub when: Vec<Compare>,
    /// The operations to execute if all comparisons hold.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub then: Vec<OrderedOperation>,
    /// The operations to execute otherwise.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub otherwise: Vec<OrderedOperation>,
}

impl OrderedTransaction {
    /// Returns the operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &OrderedOperation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns whether no branch can write.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        self.operations().all(|operation| match operation {
            OrderedOperation::Read(_) => true,
            OrderedOperation::Transaction(nested) => nested.only_reads(),
            OrderedOperation::Put(_) | OrderedOperation::Delete(_) => false,
        })
    }

    /// Returns the number of comparisons and operations, including nested ones.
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

/// An operation of an ordered transaction. If one fails because a key or a lease is missing, the transaction has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OrderedOperation {
    /// Stores a value, a lease, or both. Its `condition` must be `Always`: use comparisons instead.
    Put(Update),
    /// Deletes all keys in a range.
    Delete(KeyRange),
    /// Reads or counts the keys in a range, without paging.
    Read(OrderedRead),
    /// A nested transaction. Its comparisons see the state before the outermost one.
    Transaction(Nested<OrderedTransaction>),
}

/// A read in an ordered transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OrderedRead {
    /// The range.
    pub range: KeyRange,
    /// A revision before the transaction to read at; `None` to see the writes of earlier operations.
    pub revision: Option<Revision>,
    /// The maximum number of keys.
    pub limit: Option<u64>,
    /// Whether to read in descending order.
    pub reverse: bool,
    /// The data to return.
    pub projection: Projection,
}

/// Changes from another store, which keep their revisions when they are imported.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Import {
    /// The expected revision of this store. A mismatch means that another client has written, and the import is refused.
    pub after: Revision,
    /// The changes, sorted by revision and key, all above `after`. Previous values are not needed.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub changes: Vec<Change>,
    /// The store's revision afterwards, at least that of the last change.
    pub revision: Revision,
    /// The compaction revision afterwards, unless the store's is already higher.
    pub oldest: Revision,
}

/// Returns the range that contains only `key`.
#[must_use]
pub fn only(key: &Bytes) -> KeyRange {
    KeyRange { start: key.clone(), end: Some([key, &[0][..]].concat().into()) }
}
