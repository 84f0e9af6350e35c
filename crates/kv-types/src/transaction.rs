//! Transactions: comparisons, then one of two lists of operations, all at once.
//!
//! Everything that a transaction compares and reads it sees as it was before the transaction; everything that it
//! writes gets one revision. Transactions may stand within transactions, [`NESTING_MAX`] deep: more is refused while the
//! bytes are read, so that nobody can make a node's stack overflow.

use std::{cell::Cell, ops::Deref};

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, de::Error as _,
};

use crate::{KeyRange, Projection, Response};

/// How deep transactions may stand within one another; one that has none within it is 1 deep.
pub const NESTING_MAX: u32 = 8;

/// Comparisons, and what to do if all of them hold, or if one does not.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// What is compared; nothing: it always holds.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub when: Vec<Compare>,
    /// Done if all comparisons hold.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub then: Vec<TransactionOperation>,
    /// Done if one does not.
    #[serde(deserialize_with = "crate::decode_budget::counted")]
    pub otherwise: Vec<TransactionOperation>,
}

impl Transaction {
    /// How many comparisons and operations it has, those of transactions within it included.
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
    /// Which keys: it has to hold for each that exists. If none does, it is as if there was one whose numbers are all 0.
    pub keys: CompareKeys,
    /// What has to hold.
    pub check: Check,
}

/// What a comparison is about.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompareKeys {
    /// One key.
    One(Bytes),
    /// All keys of a range.
    Range(KeyRange),
}

/// What has to hold for a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Check {
    /// It exists.
    Exists,
    /// It does not exist.
    Absent,
    /// Its value; never holds for a key that does not exist.
    Value(Relation, Bytes),
    /// The number of changes since it was created.
    Version(Relation, u64),
    /// The revision that created it.
    CreateRevision(Relation, u64),
    /// The revision that last changed it.
    ModRevision(Relation, u64),
    /// The lease it hangs on.
    Lease(Relation, u64),
}

/// How two things have to stand to each other: the key's on the left.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// Equal.
    Equal,
    /// Not equal.
    NotEqual,
    /// The key's is less; bytes are compared bytewise.
    Less,
    /// The key's is greater.
    Greater,
}

impl Relation {
    /// Whether it holds.
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

/// An operation of a transaction. No two that may both happen write the same key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransactionOperation {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The lease the key hangs on from now on; 0 for none.
        lease: u64,
        /// Answer with what was there before.
        return_previous: bool,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// Answer with what was there before.
        return_previous: bool,
    },
    /// Removes every key of a range.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Reads or counts the keys of a range; a page ends as any other.
    Range {
        /// Which keys.
        range: KeyRange,
        /// At most this many.
        limit: Option<u64>,
        /// From the last key to the first.
        reverse: bool,
        /// What of each key.
        projection: Projection,
    },
    /// Compares and decides anew.
    Transaction(Nested<Transaction>),
}

/// What became of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The answers to the operations that were done, in their order.
    pub results: Vec<Response>,
}

/// Something that may hold others of its kind: reading it ends with an error beyond [`NESTING_MAX`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nested<T>(Box<T>);

impl<T> Nested<T> {
    /// Puts it within another.
    #[must_use]
    pub fn new(inner: T) -> Self {
        Self(Box::new(inner))
    }

    /// Takes it out.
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
    fn what_stands_too_deep_is_refused_while_it_is_read_and_leaves_no_trace() {
        for _ in 0..3 {
            let fits = postcard::to_allocvec(&nested(NESTING_MAX)).unwrap();
            assert_eq!(postcard::from_bytes::<Transaction>(&fits).unwrap(), nested(NESTING_MAX));
            let deep = postcard::to_allocvec(&nested(NESTING_MAX + 1)).unwrap();
            assert!(postcard::from_bytes::<Transaction>(&deep).is_err());
        }
        // Two bytes a level, from somebody who means harm.
        let endless: Vec<u8> = [0, 1, 5].repeat(100_000);
        assert!(postcard::from_bytes::<Transaction>(&endless).is_err());
    }

    #[test]
    fn the_response_to_the_deepest_transaction_decodes() {
        let decodes = |depth| {
            let response = (0..depth).fold(Response::Compacted { oldest: 1 }, |inner, _| {
                let result = TransactionResult { succeeded: true, results: vec![inner] };
                Response::Transaction { revision: 1, result: Nested::new(result) }
            });
            postcard::from_bytes::<Response>(&postcard::to_allocvec(&response).unwrap()).is_ok()
        };
        assert!(decodes(NESTING_MAX));
        assert!(!decodes(NESTING_MAX + 1));
    }

    #[test]
    fn relations_are_those_of_the_key_to_what_is_given() {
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
