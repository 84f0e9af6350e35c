//! Iterators over entries in internal-key order, and their composition.
//!
//! ```text
//!   memtable ─┐
//!   L0 table ─┤                          visibility (store::Iter)
//!   L0 table ─┼── merging (MergeIter) ──► newest version at or below a sequence number
//!   L1 level ─┤                     └──► flush and compaction (every version)
//!   L2 level ─┘
//! ```
//!
//! Rules:
//! 1. A failed move returns the error and invalidates the iterator. An iterator that is invalid without an error has
//!    reached the end, so an error is never mistaken for the end.
//! 2. Keys and values are borrowed from the current block or memtable copy. A step does no allocation, reference
//!    counting or dynamic dispatch.
//! 3. Changing direction requires an absolute seek of every source: `next` follows a forward seek (`seek`,
//!    `seek_to_first`), and `prev` follows a backward one (`seek_for_prev`, `seek_to_last`). Both require a valid
//!    iterator.
//! 4. The sources enforce the bounds, stopping at the upper bound going forward and at the lower bound going backward.
//!    Bounds are compared once per block where that suffices, and tables outside them are not accessed.

pub mod bounds;
pub mod level;
pub mod mem;
pub mod merge;
pub mod reading;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::error::Result;
use crate::internal_key::Kind;

/// A source of entries in internal-key order. `key`, `sequence`, `kind` and `value` are meaningful only while `valid`
/// returns `true`.
pub trait InternalIter {
    /// Returns whether the iterator is at an entry: `false` before the first seek, at the end and after an error.
    fn valid(&self) -> bool;
    /// Returns the user key of the current entry, without its sequence number.
    fn key(&self) -> &[u8];
    /// Returns the sequence number of the write that made the current entry.
    fn sequence(&self) -> u64;
    /// Returns whether the current entry is a value, a tombstone or a reference to a blob file.
    fn kind(&self) -> Kind;
    /// Returns the value as stored, which for [`Kind::Blob`] is the encoded reference.
    fn value(&self) -> &[u8];
    /// Returns the value, sharing memory with the source.
    fn value_bytes(&self) -> Bytes;
    /// Moves to the first entry. This is a forward seek, which `next` may follow.
    fn seek_to_first(&mut self) -> Result<()>;
    /// Moves to the last entry. This is a backward seek, which `prev` may follow.
    fn seek_to_last(&mut self) -> Result<()>;
    /// Moves to the first entry at or after `(key, sequence)`.
    fn seek(&mut self, key: &[u8], sequence: u64) -> Result<()>;
    /// Moves to the last entry at or before `(key, sequence)`.
    fn seek_for_prev(&mut self, key: &[u8], sequence: u64) -> Result<()>;
    /// Moves to the next entry. Requires a preceding forward seek.
    fn next(&mut self) -> Result<()>;
    /// Moves to the previous entry. Requires a preceding backward seek.
    fn prev(&mut self) -> Result<()>;
}
