//! An in-memory index partition, which maps a key to the data block that may hold it.
//!
//! On disk, it has the format of a data block (`FORMAT.md`), in which a lookup would have to decode entries one by one.
//! Here it is decoded once on load, into a [`KeyIndex`] of separators and an array of handles. Loading validates
//! everything that a search relies on: separators ascend, and blocks are contiguous.
//!
//! A store may hold a thousand times more data than memory, so the size of an entry matters. Only the end of each
//! handle is kept, usually in four bytes, and slots, the largest part, are allocated on demand.

#![deny(clippy::indexing_slicing)]

use std::cmp::Ordering;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use crate::error::Result;
use crate::internal_key::compare;
use crate::sstable::block::Block;
use crate::sstable::block_iter::BlockIter;
use crate::sstable::ends::Ends;
use crate::sstable::format::{BlockKind, Handle, TRAILER_BYTES};
use crate::sstable::key_index::KeyIndex;
use crate::sstable::slot::Slot;

/// A decoded index partition.
#[derive(Debug)]
pub struct IndexPartition {
    keys: KeyIndex,
    /// The sequence numbers of the separators. Empty if all are 0, which holds unless a user key spans blocks.
    sequences: Box<[u64]>,
    /// The offset of the first block. `ends` is relative to it and includes the trailers.
    first: u64,
    ends: Ends,
    /// Pointers to cached blocks, once [`make_slots`](Self::make_slots) was called.
    slots: OnceLock<Box<[Slot]>>,
}

impl IndexPartition {
    /// Decodes a partition from a block buffer, in the form that [`Block::parse`] takes.
    ///
    /// # Errors
    /// `Corruption` at the block's offset.
    pub(crate) fn parse(buffer: Arc<[u8]>, path: &Arc<Path>, offset: u64) -> Result<Self> {
        let block = Block::parse(buffer, BlockKind::Index, path, offset)?;
        let (mut bytes, mut ranges) = (Vec::new(), Vec::new());
        let (mut sequences, mut ends) = (Vec::<u64>::new(), Vec::new());
        let mut first = None;
        let mut iter = BlockIter::new(block.clone());
        iter.seek_to_first()?;
        while iter.valid() {
            let previous = ranges.last().cloned().and_then(|range| bytes.get(range));
            let in_order = previous.zip(sequences.last()).is_none_or(|(key, sequence)| {
                compare((key, *sequence), (iter.key(), iter.sequence())) == Ordering::Less
            });
            if !in_order {
                return Err(block.corrupt("separators of the index partition are out of order"));
            }
            let start = bytes.len();
            bytes.extend_from_slice(iter.key());
            ranges.push(start..bytes.len());
            sequences.push(iter.sequence());
            let handle = iter.handle();
            let first = *first.get_or_insert(handle.offset);
            let start = ends.last().copied().unwrap_or(0);
            match handle.end() {
                Some(end) if handle.offset == first + start => ends.push(end - first),
                Some(_) | None => {
                    return Err(block.corrupt("blocks of the index partition are not adjacent"));
                }
            }
            iter.next()?;
        }
        if u32::try_from(ends.len()) != Ok(block.entry_count()) {
            return Err(block.corrupt("index partition has a wrong entry count"));
        }
        if sequences.iter().all(|sequence| *sequence == 0) {
            sequences.clear();
        }
        let keys = ranges.iter().map(|range| bytes.get(range.clone()).unwrap_or_default());
        Ok(Self {
            keys: KeyIndex::new(keys),
            sequences: sequences.into_boxed_slice(),
            first: first.unwrap_or(0),
            ends: Ends::new(&ends),
            slots: OnceLock::new(),
        })
    }

    /// Creates a partition of a single block, whose last user key is `last_key`.
    pub(crate) fn of_one_block(last_key: &[u8], block: Handle) -> Self {
        Self {
            keys: KeyIndex::new(std::iter::once(last_key)),
            sequences: Box::default(),
            first: block.offset,
            ends: Ends::new(&[block.len.saturating_add(TRAILER_BYTES as u64)]),
            slots: OnceLock::new(),
        }
    }

    /// Returns the size of the partition in memory, excluding slots.
    pub(crate) fn weight(&self) -> usize {
        size_of::<Self>() + self.keys.weight() + size_of_val(&*self.sequences) + self.ends.weight()
    }

    /// Returns the size of the slots in memory.
    pub(crate) fn slots_weight(&self) -> usize {
        self.len() * size_of::<Slot>()
    }

    /// Allocates a slot for every block, unless they already exist.
    pub(crate) fn make_slots(&self) {
        self.slots.get_or_init(|| (0..self.len()).map(|_| Slot::default()).collect());
    }

    /// Returns the number of data blocks.
    #[expect(clippy::len_without_is_empty, reason = "the builder writes no empty partition")]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the handle of a data block, or `None` if `at` is out of bounds.
    pub fn handle(&self, at: usize) -> Option<Handle> {
        let range = self.ends.range(at)?;
        let len = (range.end - range.start).saturating_sub(TRAILER_BYTES as u64);
        Some(Handle { offset: self.first + range.start, len })
    }

    /// Returns the [`Slot`] of a data block, or `None` if slots have not been allocated.
    pub(crate) fn slot(&self, at: usize) -> Option<&Slot> {
        self.slots.get()?.get(at)
    }

    /// Returns the slots of all data blocks.
    #[cfg(test)]
    pub(crate) fn slots(&self) -> &[Slot] {
        self.slots.get().map_or(&[], |slots| slots)
    }

    /// Compares the user key of a block's separator with `key`.
    pub(crate) fn compare(&self, at: usize, key: &[u8]) -> Ordering {
        self.keys.compare(at, key)
    }

    /// Returns whether a block's separator is at or after `(key, sequence)`.
    pub(crate) fn ends_at_or_after(&self, at: usize, key: &[u8], sequence: u64) -> bool {
        let own = self.sequences.get(at).copied().unwrap_or(0);
        self.compare(at, key).then(sequence.cmp(&own)).is_ge()
    }

    /// Returns whether the last user key of a block has further versions in the next one. Only then does its separator
    /// have a sequence number.
    pub(crate) fn continues(&self, at: usize) -> bool {
        self.sequences.get(at).is_some_and(|sequence| *sequence != 0)
    }

    /// Returns whether a block holds only older versions of the user key that the previous block ends with.
    pub(crate) fn is_superseded(&self, at: usize) -> bool {
        self.continues(at)
            && at
                .checked_sub(1)
                .is_some_and(|before| self.continues(before) && self.keys.are_equal(before, at))
    }

    /// Returns the nearest block from `at` on, in either direction, that is not [superseded](Self::is_superseded).
    pub(crate) fn skip_superseded(&self, at: usize, backward: bool) -> usize {
        if !self.is_superseded(at) {
            return at;
        }
        // A key's versions may fill any number of blocks, so bisect between one of them and an end of the partition.
        let is_skipped = |other| self.keys.are_equal(at, other) && self.is_superseded(other);
        let (mut skipped, mut kept) = (at, if backward { 0 } else { self.len() });
        while skipped.abs_diff(kept) > 1 {
            let middle = skipped.midpoint(kept);
            *(if is_skipped(middle) { &mut skipped } else { &mut kept }) = middle;
        }
        kept
    }

    /// Returns the first data block whose separator is at or after `(key, sequence)`, or the number of blocks if there
    /// is none. Only that block can hold the newest version of `key` at or below `sequence`.
    pub(crate) fn find(&self, key: &[u8], sequence: u64) -> usize {
        let newer = |at: usize| self.sequences.get(at).is_some_and(|own| *own > sequence);
        self.keys.first_at_or_after(key, newer)
    }
}
