//! Transactions: comparisons that select one of two lists of operations, executed atomically.
//!
//! All comparisons and reads see the state before the transaction, and all writes share one revision. Transactions can be
//! nested up to [`NESTING_MAX`] levels. The decoder enforces that, so that no request can overflow a node's stack.

use std::{cell::Cell, ops::Deref};

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, de::Error as _,
};

use crate::{KeyRange, LeaseId, Projection, Response, Revision};

/// The maximum nesting depth. A transaction without nested ones has depth 1.
pub const NESTING_MAX: u32 = 8;

/// A list of comparisons, and the operations to execute depending on their result.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The comparisons. An empty list always holds.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub when: Vec<Compare>,
    /// The operations to execute if all comparisons hold.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub then: Vec<TransactionOperation>,
    /// The operations to execute otherwise.
    #[serde(deserialize_with = "crate::decode_budget::operations")]
    pub otherwise: Vec<TransactionOperation>,
}

impl Transaction {
    /// Returns the number of comparisons and operations, including nested ones.
    #[must_use]
    pub fn operation_count(&self) -> usize {
        let count = |operation: &TransactionOperation| {
            let TransactionOperation::Transaction(nested) = operation else { return 1 };
            1 + nested.operation_count()
        };
        self.when.len() + self.then.iter().chain(&self.otherwise).map(count).sum::<usize>()
    }

    /// Returns the nesting depth, which is 1 without nested transactions. The limit is [`NESTING_MAX`].
    #[must_use]
    pub fn depth(&self) -> u32 {
        let depth = |operation: &TransactionOperation| {
            let TransactionOperation::Transaction(nested) = operation else { return 0 };
            nested.depth()
        };
        1 + self.then.iter().chain(&self.otherwise).map(depth).max().unwrap_or(0)
    }
}

/// A comparison.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compare {
    /// The keys. The check must hold for each existing one; if there is none, it is applied to a missing key, whose
    /// revisions, version and lease are 0.
    pub keys: CompareKeys,
    /// The predicate.
    pub check: Check,
}

/// The keys that a comparison applies to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompareKeys {
    /// One key.
    One(#[serde(deserialize_with = "crate::shared_bytes::deserialize")] Bytes),
    /// All keys of a range.
    Range(KeyRange),
}

/// A predicate on a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Check {
    /// The key exists.
    Exists,
    /// The key does not exist.
    Absent,
    /// Compares the value. It never holds for a missing key.
    Value(Relation, Bytes),
    /// Compares the version.
    Version(Relation, u64),
    /// Compares the revision that created the key.
    CreateRevision(Relation, Revision),
    /// Compares the revision that last modified the key.
    ModRevision(Relation, Revision),
    /// Compares the id of the key's lease.
    Lease(Relation, LeaseId),
}

/// A comparison operator, with the key's attribute on the left.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// Equal.
    Equal,
    /// Not equal.
    NotEqual,
    /// Less than. Values are compared bytewise.
    Less,
    /// Greater than.
    Greater,
}

impl Relation {
    /// Returns whether `left` has this relation to `right`.
    #[must_use]
    #[inline]
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

/// An operation of a transaction. Two operations that can both execute must not write the same key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransactionOperation {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The lease to attach the key to, or [`LeaseId::NONE`].
        lease: LeaseId,
        /// Whether to return the previous value.
        return_previous: bool,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// Whether to return the previous value.
        return_previous: bool,
    },
    /// Deletes all keys in a range.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Reads one page of a range, or counts its keys.
    Range {
        /// The range.
        range: KeyRange,
        /// The maximum number of keys.
        limit: Option<u64>,
        /// Whether to read in descending order.
        reverse: bool,
        /// The data to return.
        projection: Projection,
    },
    /// A nested transaction.
    Transaction(Nested<Transaction>),
}

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The responses to the executed operations, in order.
    pub results: Vec<Response>,
}

/// A box for recursive types, whose deserialization fails beyond [`NESTING_MAX`] levels.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nested<T>(Box<T>);

impl<T> Nested<T> {
    /// Boxes a value.
    #[must_use]
    pub fn new(inner: T) -> Self {
        Self(Box::new(inner))
    }

    /// Returns the boxed value.
    #[must_use]
    pub fn into_inner(self) -> T {
        *self.0
    }
}

impl<T> Deref for Nested<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Nested<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Nested<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The outermost transaction is not nested.
        deserialize_nested(deserializer, NESTING_MAX - 1)
    }
}

/// Deserializes the result in a response. Unlike in a request, the outermost level is [`Nested`] too.
pub(crate) fn nested_result<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Nested<TransactionResult>, D::Error> {
    deserialize_nested(deserializer, NESTING_MAX)
}

fn deserialize_nested<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    deserializer: D,
    limit: u32,
) -> Result<Nested<T>, D::Error> {
    let Some(_level) = Level::enter(limit) else {
        return Err(D::Error::custom(format!(
            "transactions are nested more than {NESTING_MAX} levels deep"
        )));
    };
    T::deserialize(deserializer).map(Nested::new)
}

/// A guard for one level of nesting. The depth is thread-local because serde offers no other place for it.
struct Level;

thread_local! {
    static LEVELS: Cell<u32> = const { Cell::new(0) };
}

impl Level {
    fn enter(limit: u32) -> Option<Self> {
        (LEVELS.get() < limit).then(|| {
            LEVELS.set(LEVELS.get() + 1);
            Self
        })
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        LEVELS.set(LEVELS.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(depth: u32) -> Transaction {
        (1..depth).fold(Transaction::default(), |inner, _| Transaction {
            then: vec![TransactionOperation::Transaction(Nested::new(inner))],
            ..Transaction::default()
        })
    }

    #[test]
    fn decoder_rejects_deep_nesting_and_recovers() {
        for _ in 0..3 {
            let fits = postcard::to_vec(&nested(NESTING_MAX)).unwrap();
            assert_eq!(postcard::from_bytes::<Transaction>(&fits).unwrap(), nested(NESTING_MAX));
            let deep = postcard::to_vec(&nested(NESTING_MAX + 1)).unwrap();
            assert!(postcard::from_bytes::<Transaction>(&deep).is_err());
        }
        // A hostile request needs only three bytes per level.
        let endless: Vec<u8> = [0, 1, 5].repeat(100_000);
        assert!(postcard::from_bytes::<Transaction>(&endless).is_err());
    }

    #[test]
    fn the_response_to_the_deepest_transaction_decodes() {
        let decodes = |depth| {
            let response =
                (0..depth).fold(Response::Compacted { oldest: Revision(1) }, |inner, _| {
                    let result = TransactionResult { succeeded: true, results: vec![inner] };
                    Response::Transaction { revision: Revision(1), result: Nested::new(result) }
                });
            postcard::from_bytes::<Response>(&postcard::to_vec(&response).unwrap()).is_ok()
        };
        assert!(decodes(NESTING_MAX));
        assert!(!decodes(NESTING_MAX + 1));
    }

    #[test]
    fn relations_compare_left_to_right() {
        let holds = |left: u64, right: u64| {
            [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]
                .map(|relation| relation.holds(&left, &right))
        };
        assert_eq!(holds(1, 1), [true, false, false, false]);
        assert_eq!(holds(1, 2), [false, true, true, false]);
        assert_eq!(holds(2, 1), [false, true, false, true]);
        assert!(Relation::Less.holds(&b"a"[..], &b"ab"[..]), "bytewise");
    }
}
