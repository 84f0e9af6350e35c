//! The engine's basic types: sequence numbers, partitions, positions and read results.
//!
//! These are plain data, with no logic beyond their own limits.

use std::fmt;

use bytes::Bytes;

/// The maximum length of a user key in bytes.
pub const MAX_KEY_BYTES: usize = 64 * 1024;

/// The maximum length of a value in bytes.
pub const MAX_VALUE_BYTES: usize = 32 * 1024 * 1024;

/// The maximum length of [`Position::extra`] in bytes.
pub const MAX_EXTRA_BYTES: usize = 256;

/// The maximum number of partitions in a store.
pub const MAX_PARTITIONS: usize = 64;

/// The number of a write within its partition: assigned by the caller, strictly increasing, and at most
/// [`SequenceNumber::MAX`]. Zero is reserved and precedes every write.
///
/// The engine never generates, zeroes or rewrites a sequence number, so it identifies the same write on every replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SequenceNumber(pub u64);

impl SequenceNumber {
    /// The number that precedes every write.
    pub const ZERO: Self = Self(0);
    /// The largest number a write may carry: 56 bits.
    pub const MAX: Self = Self((1 << 56) - 1);
}

impl fmt::Display for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A separate key space with its own sequence numbers, identified by its index in
/// `Options::partitions`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PartitionId(pub u8);

impl PartitionId {
    /// The first partition, which holds the default tree of a `Db`.
    pub const DEFAULT: Self = Self(0);
}

impl PartitionId {
    /// Returns the index of the partition in per-partition arrays.
    pub const fn slot(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {}", self.0)
    }
}

/// The point up to which the caller's log has been applied. The engine only orders positions by `index` and otherwise
/// treats them as opaque. A flush records the position in the same manifest edit as its tables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// The log index, which increases with every run; 0 before the first run.
    pub index: u64,
    /// The term of the log entry at `index`. The engine stores it without interpreting it.
    pub term: u64,
    /// Caller data that is stored atomically with `index`, at most [`MAX_EXTRA_BYTES`].
    pub extra: Vec<u8>,
}

/// The number of a file in the store. Never reused, even after a crash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileNumber(pub u64);

impl fmt::Display for FileNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One operation of a batch. The engine copies the bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<'a> {
    /// Sets `key` to `value`.
    Put {
        /// At most [`MAX_KEY_BYTES`]; may be empty.
        key: &'a [u8],
        /// At most [`MAX_VALUE_BYTES`]; may be empty.
        value: &'a [u8],
    },
    /// Removes `key` if it exists.
    Delete {
        /// At most [`MAX_KEY_BYTES`]; may be empty.
        key: &'a [u8],
    },
}

impl<'a> Op<'a> {
    /// Returns the key of the operation.
    #[must_use]
    pub const fn key(&self) -> &'a [u8] {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }

    /// Returns the combined length of key and value.
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
        }
    }
}

/// The result of a read: the newest version at or below the read's sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The value. It shares memory with a block or memtable chunk and keeps all of it alive, so copy values that are
    /// retained for long.
    pub value: Bytes,
    /// The sequence number of the write that set the value.
    pub sequence: SequenceNumber,
}

/// A range of user keys of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    /// The partition of the keys.
    pub partition: PartitionId,
    /// The first key of the range.
    pub start: Vec<u8>,
    /// The exclusive end of the range, or `None` for all keys from `start` on.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Returns whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && !self.is_below(key)
    }

    /// Returns whether the range ends before `key`.
    pub fn is_below(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| end.as_slice() <= key)
    }

    /// Returns whether the range intersects `smallest..=largest`.
    pub fn overlaps(&self, smallest: &[u8], largest: &[u8]) -> bool {
        self.start.as_slice() <= largest && !self.is_below(smallest)
    }

    /// Returns whether the range contains all of `smallest..=largest`.
    pub fn covers(&self, smallest: &[u8], largest: &[u8]) -> bool {
        self.start.as_slice() <= smallest && !self.is_below(largest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_range_is_half_open() {
        let range =
            KeyRange { partition: PartitionId(1), start: b"k".to_vec(), end: Some(b"m".to_vec()) };
        assert!(range.contains(b"k") && range.contains(b"l\xff"), "inside");
        assert!(!range.contains(b"m") && !range.contains(b"j"), "outside");
        assert!(range.overlaps(b"a", b"k") && range.overlaps(b"l", b"z"), "overlapping");
        assert!(!range.overlaps(b"a", b"j") && !range.overlaps(b"m", b"z"), "disjoint");
        assert!(range.covers(b"k", b"l") && !range.covers(b"k", b"m") && !range.covers(b"j", b"l"));
    }
}
