//! The storage of a memtable: append-only chunks of records.
//!
//! ```text
//! record: [value length: 4][key length: 8][key][sequence number: 8][kind: 1][value]     padded to 8
//!                          └──────────── what `entry_digest` hashes ─────────────┘
//! ```
//!
//! A record has the same layout as the input of [`entry_digest`](crate::sstable::entry_digest), so its digest is a
//! single hash over memory that is already in the CPU cache. A value of [`LARGE_BYTES`] or more gets its own
//! allocation, and the record holds its index. Chunks thus have a uniform size, and a large value is never copied
//! again.
//!
//! Invariants:
//! 1. Records are never changed or removed; a [`RecordRef`] stays valid as long as the arena.
//! 2. Only the last chunk is written to. A full one becomes [`Bytes`], and reads of it share its memory.

use std::cmp::Ordering;
use std::hint::black_box;

use bytes::Bytes;

use crate::checksum::{hash, hash_pair};
use crate::internal_key::Kind;

/// Size of a chunk. Large enough to make allocations rare, small enough that a held value pins little.
const CHUNK_BYTES: usize = 256 * 1024;

/// The initial size of the first chunk, which grows by doubling. Most memtables of a small partition never need a
/// second one.
const FIRST_CHUNK_BYTES: usize = 512;

/// Values of at least this length get their own allocation.
pub(crate) const LARGE_BYTES: usize = 16 * 1024;

/// Records start at multiples of this, so that a reference fits 32 bits.
const ALIGN: usize = 8;

/// The bits of a [`RecordRef`] that hold the offset within a chunk.
const OFFSET_BITS: u32 = (CHUNK_BYTES / ALIGN).trailing_zeros();

/// Set in the stored value length if the record holds the index of a large value.
const LARGE_FLAG: u32 = 1 << 31;

/// A cache line.
const LINE_BYTES: usize = 64;

const LENGTH_BYTES: usize = 4;
const KEY_AT: usize = LENGTH_BYTES + 8;
/// The size of a record excluding key and value.
const RECORD_OVERHEAD: usize = KEY_AT + 8 + 1;

const _: () = assert!(
    crate::types::MAX_KEY_BYTES + LARGE_BYTES + RECORD_OVERHEAD + ALIGN <= CHUNK_BYTES,
    "every record fits a chunk"
);
const _: () = assert!(
    crate::types::MAX_VALUE_BYTES < LARGE_FLAG as usize,
    "the flag is above every value length"
);

/// The location of a record: the chunk index, and the offset in units of [`ALIGN`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct RecordRef(u32);

impl RecordRef {
    /// The placeholder in an unused slot.
    pub(super) const NOWHERE: Self = Self(0);

    pub(super) const fn bits(self) -> u32 {
        self.0
    }
}

/// A value to be added.
#[derive(Debug)]
pub(crate) enum NewValue<'a> {
    /// Shorter than [`LARGE_BYTES`]; copied into the arena.
    Small(&'a [u8]),
    /// [`LARGE_BYTES`] or longer; stored without a copy.
    Large(Bytes),
}

/// The internal key to search for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) key: &'a [u8],
    pub(super) sequence: u64,
}

/// A record as it is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) key: &'a [u8],
    pub(super) sequence: u64,
    pub(super) kind: Kind,
    /// The value, or the index of a large one.
    value: &'a [u8],
    /// The offset of `value` in its chunk.
    value_at: usize,
    large: bool,
}

/// An append-only allocator of records.
#[derive(Debug, Default)]
pub(super) struct Arena {
    full: Vec<Bytes>,
    open: Vec<u8>,
    large: Vec<Bytes>,
    /// Memory of full chunks and large values.
    closed_bytes: usize,
}

impl Arena {
    /// Adds a record.
    ///
    /// # Panics
    /// Panics at 32 GiB of records. A memtable is frozen long before that.
    pub(super) fn push(
        &mut self,
        target: Target<'_>,
        kind: Kind,
        value: NewValue<'_>,
    ) -> RecordRef {
        match value {
            NewValue::Small(value) => {
                let length = u32::try_from(value.len()).unwrap_or(LARGE_FLAG);
                self.push_record(target, kind, length, value)
            }
            NewValue::Large(value) => {
                let length = u32::try_from(value.len()).unwrap_or(LARGE_FLAG) | LARGE_FLAG;
                let number = u32::try_from(self.large.len()).unwrap_or(u32::MAX).to_le_bytes();
                self.closed_bytes += value.len();
                self.large.push(value);
                self.push_record(target, kind, length, &number)
            }
        }
    }

    fn push_record(
        &mut self,
        target: Target<'_>,
        kind: Kind,
        value_length: u32,
        stored_value: &[u8],
    ) -> RecordRef {
        let length = RECORD_OVERHEAD + target.key.len() + stored_value.len();
        let padded = length.next_multiple_of(ALIGN);
        self.make_room(padded);
        let at = self.open.len();
        let out = &mut self.open;
        out.extend_from_slice(&value_length.to_le_bytes());
        out.extend_from_slice(&(target.key.len() as u64).to_le_bytes());
        out.extend_from_slice(target.key);
        out.extend_from_slice(&target.sequence.to_le_bytes());
        out.push(kind as u8);
        out.extend_from_slice(stored_value);
        out.resize(at + padded, 0);
        let chunk = u32::try_from(self.full.len()).unwrap_or(u32::MAX);
        assert!(chunk < 1 << (32 - OFFSET_BITS), "memtable is full: {chunk} chunks");
        let offset = u32::try_from(at / ALIGN).unwrap_or(0);
        RecordRef(chunk << OFFSET_BITS | offset)
    }

    fn make_room(&mut self, bytes: usize) {
        let need = self.open.len() + bytes;
        if need <= self.open.capacity() {
            return;
        }
        if need <= CHUNK_BYTES {
            let grown = (self.open.capacity() * 2).max(FIRST_CHUNK_BYTES).max(need);
            self.open.reserve_exact(grown.min(CHUNK_BYTES) - self.open.len());
        } else {
            self.seal();
            self.open.reserve_exact(CHUNK_BYTES);
        }
    }

    /// Freezes the open chunk, so that all records can be shared.
    pub(super) fn seal(&mut self) {
        if !self.open.is_empty() {
            let chunk = std::mem::take(&mut self.open);
            self.closed_bytes += chunk.capacity();
            self.full.push(Bytes::from(chunk));
        }
    }

    /// Returns the memory in use, in bytes, excluding the unused part of the open chunk.
    pub(super) const fn bytes(&self) -> usize {
        self.closed_bytes
            + self.open.len()
            + (self.full.len() + self.large.len()) * size_of::<Bytes>()
    }

    /// Damages the last byte that is not padding.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn flip_a_bit(&mut self) {
        if let Some(byte) = self.open.iter_mut().rfind(|byte| **byte != 0) {
            *byte ^= 4;
        }
    }

    fn chunk(&self, at: RecordRef) -> &[u8] {
        let chunk = (at.0 >> OFFSET_BITS) as usize;
        self.full.get(chunk).map_or(&self.open, |full| full)
    }

    const fn offset(at: RecordRef) -> usize {
        (at.0 & ((1 << OFFSET_BITS) - 1)) as usize * ALIGN
    }

    pub(super) fn record(&self, at: RecordRef) -> Record<'_> {
        let offset = Self::offset(at);
        let stored = &self.chunk(at)[offset..];
        let (value_length, rest) = split_u32(stored);
        let (key, rest) = split_key(rest);
        let (sequence, rest) = split_u64(rest);
        let (kind, rest) = (rest[0], &rest[1..]);
        let large = value_length & LARGE_FLAG != 0;
        let stored_length = if large { LENGTH_BYTES } else { value_length as usize };
        Record {
            key,
            sequence,
            kind: if kind == Kind::Delete as u8 { Kind::Delete } else { Kind::Value },
            value: &rest[..stored_length],
            value_at: offset + RECORD_OVERHEAD + key.len(),
            large,
        }
    }

    /// Prefetches the first cache lines of records that are about to be copied. These loads run in parallel, whereas
    /// the loads of each copy would wait for the previous copy.
    pub(super) fn touch(&self, records: impl Iterator<Item = RecordRef>) {
        let touched = records.fold(0, |all, at| {
            let stored = &self.chunk(at)[Self::offset(at)..];
            all ^ stored[0] ^ stored.get(LINE_BYTES).copied().unwrap_or(0)
        });
        black_box(touched);
    }

    pub(super) fn key(&self, at: RecordRef) -> &[u8] {
        let stored = &self.chunk(at)[Self::offset(at) + LENGTH_BYTES..];
        split_key(stored).0
    }

    /// Compares a record with an internal key.
    pub(super) fn compare(&self, at: RecordRef, target: Target<'_>) -> Ordering {
        let stored = &self.chunk(at)[Self::offset(at) + LENGTH_BYTES..];
        let (key, rest) = split_key(stored);
        key.cmp(target.key).then_with(|| target.sequence.cmp(&split_u64(rest).0))
    }

    /// Returns the value, shared if it is large or its chunk is full, and otherwise copied.
    pub(super) fn value(&self, at: RecordRef, record: &Record<'_>) -> Bytes {
        if let Some(large) = self.large_value(record) {
            return large.clone();
        }
        match self.full.get((at.0 >> OFFSET_BITS) as usize) {
            Some(chunk) if !record.value.is_empty() => {
                chunk.slice(record.value_at..record.value_at + record.value.len())
            }
            Some(_) | None => Bytes::copy_from_slice(record.value),
        }
    }

    /// Borrows the value: `Ok` for a small one, `Err` for a large one.
    pub(super) fn value_in_place<'a>(&'a self, record: &Record<'a>) -> Result<&'a [u8], &'a Bytes> {
        self.large_value(record).map_or(Ok(record.value), Err)
    }

    fn large_value(&self, record: &Record<'_>) -> Option<&Bytes> {
        record.large.then(|| &self.large[split_u32(record.value).0 as usize])
    }

    /// Returns the [`entry_digest`](crate::sstable::entry_digest) of a record.
    pub(super) fn digest(&self, at: RecordRef) -> u64 {
        let record = self.record(at);
        let start = Self::offset(at) + LENGTH_BYTES;
        let chunk = self.chunk(at);
        match self.large_value(&record) {
            Some(large) => hash_pair(&chunk[start..record.value_at], large),
            None => hash(&chunk[start..record.value_at + record.value.len()]),
        }
    }
}

/// Splits off a length-prefixed key, and returns it with the remaining bytes.
fn split_key(stored: &[u8]) -> (&[u8], &[u8]) {
    let (length, rest) = split_u64(stored);
    rest.split_at(usize::try_from(length).unwrap_or(usize::MAX))
}

fn split_u32(bytes: &[u8]) -> (u32, &[u8]) {
    let (number, rest) = bytes.split_first_chunk().unwrap_or((&[0; 4], &[]));
    (u32::from_le_bytes(*number), rest)
}

fn split_u64(bytes: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
    (u64::from_le_bytes(*number), rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sstable::entry_digest;

    #[test]
    fn records_of_any_size_round_trip() {
        let mut arena = Arena::default();
        let mut added = Vec::new();
        for length in [0, 1, 7, 100, LARGE_BYTES - 1, LARGE_BYTES, 300_000] {
            for key_length in [0, 1, 16, crate::types::MAX_KEY_BYTES] {
                let (key, value) = (vec![b'k'; key_length], vec![b'v'; length]);
                let sequence = added.len() as u64 + 1;
                let new = if length < LARGE_BYTES {
                    NewValue::Small(&value)
                } else {
                    NewValue::Large(Bytes::from(value.clone()))
                };
                let kind = if length == 0 { Kind::Delete } else { Kind::Value };
                let at = arena.push(Target { key: &key, sequence }, kind, new);
                added.push((at, key, sequence, kind, value));
            }
        }
        let mut scratch = Vec::new();
        for sealed in [false, true] {
            for (at, key, sequence, kind, value) in &added {
                let record = arena.record(*at);
                assert_eq!(record.key, key, "key of {sequence}");
                assert_eq!((record.sequence, record.kind), (*sequence, *kind), "of {sequence}");
                assert_eq!(arena.value(*at, &record), value, "value of {sequence}");
                let digest = entry_digest(&mut scratch, key, *sequence, *kind, value);
                assert_eq!(arena.digest(*at), digest, "digest of {sequence}, sealed: {sealed}");
            }
            arena.seal();
        }
    }
}
