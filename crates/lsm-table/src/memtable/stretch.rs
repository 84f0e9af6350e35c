//! A stretch: a batch of adjacent entries, copied under the lock and read without it.
//!
//! Keys and small values share one buffer, which the next copy reuses unless a value in it is still referenced. Large
//! values are shared with the memtable.

use bytes::{Bytes, BytesMut};

use super::arena::{RecordRef, Target};
use crate::internal_key::Kind;

/// The size at which a copy ends, so that readers hold the lock only for microseconds.
const STRETCH_BYTES: usize = 16 * 1024;

/// When a row does not fit, the buffer grows by this many times the row's size.
const ROWS_AT_ONCE: usize = 8;

/// The location of a copied entry's value.
#[derive(Clone, Copy, Debug)]
enum Value {
    /// In the buffer after the key, with this length.
    Copied(usize),
    /// A large value, by its index in the stretch.
    Shared(usize),
}

/// A copied entry.
#[derive(Clone, Copy, Debug)]
struct Row {
    key_at: usize,
    key_len: usize,
    sequence: u64,
    kind: Kind,
    value: Value,
}

/// The position in the tree of the last entry copied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) leaf: u32,
    pub(super) at: usize,
    pub(super) record: RecordRef,
}

/// A reusable buffer of entries copied from a memtable.
#[derive(Debug, Default)]
pub struct Stretch {
    /// The buffer while entries are being added.
    filling: BytesMut,
    /// The buffer once the copy is complete.
    buffer: Bytes,
    rows: Vec<Row>,
    large: Vec<Bytes>,
    cursor: Option<Cursor>,
    /// If set, forward copies omit versions that are superseded at this sequence number.
    pub(super) newest_at: Option<u64>,
    /// If set, values are truncated to this length.
    head_bytes: Option<usize>,
}

impl Stretch {
    /// Creates a stretch whose forward copies omit versions that are superseded at `newest_at`, if given.
    pub(crate) fn newest_at(newest_at: Option<u64>) -> Self {
        Self { newest_at, ..Self::default() }
    }

    /// Copies only the first `head_bytes` of each value, if given.
    pub(crate) fn truncating(self, head_bytes: Option<usize>) -> Self {
        Self { head_bytes, ..self }
    }

    /// Returns the number of entries copied, counting each version of a key.
    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether the stretch holds no entries, as after a copy that found none.
    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the key of an entry, or an empty slice past the end.
    pub fn key(&self, at: usize) -> &[u8] {
        self.rows.get(at).map_or(&[], |row| &self.buffer[row.key_at..row.key_at + row.key_len])
    }

    /// Returns the sequence number of an entry, or 0 past the end.
    pub(crate) fn sequence(&self, at: usize) -> u64 {
        self.rows.get(at).map_or(0, |row| row.sequence)
    }

    pub(crate) fn kind(&self, at: usize) -> Kind {
        self.rows.get(at).map_or(Kind::Value, |row| row.kind)
    }

    /// Returns the value of an entry, or an empty slice past the end.
    pub fn value(&self, at: usize) -> &[u8] {
        self.rows.get(at).map_or(&[], |row| match row.value {
            Value::Copied(len) => &self.buffer[row.key_at + row.key_len..][..len],
            Value::Shared(number) => &self.large[number],
        })
    }

    /// Like [`value`](Self::value), but shares memory with the stretch.
    pub(crate) fn value_bytes(&self, at: usize) -> Bytes {
        self.rows.get(at).map_or_else(Bytes::new, |row| match row.value {
            Value::Copied(len) => {
                let start = row.key_at + row.key_len;
                self.buffer.slice(start..start + len)
            }
            Value::Shared(number) => self.large[number].clone(),
        })
    }

    /// Removes all entries. New ones may be added until [`finish`](Self::finish) is called.
    pub(super) fn clear(&mut self) {
        self.rows.clear();
        self.large.clear();
        self.cursor = None;
        self.filling = std::mem::take(&mut self.buffer).try_into_mut().unwrap_or_default();
        self.filling.clear();
    }

    /// Returns whether another entry fits, given a limit of `max` entries.
    pub(super) fn has_room(&self, max: usize) -> bool {
        self.rows.len() < max && self.filling.len() < STRETCH_BYTES
    }

    /// Adds a copy of an entry; `Err` is a large value.
    pub(super) fn push(
        &mut self,
        target: Target<'_>,
        kind: Kind,
        value: Result<&[u8], &Bytes>,
        cursor: Option<Cursor>,
    ) {
        let value = self.head_bytes.map_or(value, |head_bytes| {
            let whole = value.unwrap_or_else(|large| large);
            Ok(whole.get(..head_bytes).unwrap_or(whole))
        });
        let key_at = self.filling.len();
        let bytes = target.key.len() + value.map_or(0, <[u8]>::len);
        if self.filling.capacity() < key_at + bytes {
            // Similar rows are likely to follow.
            self.filling.reserve(ROWS_AT_ONCE * bytes);
        }
        self.filling.extend_from_slice(target.key);
        let value = match value {
            Ok(small) => {
                self.filling.extend_from_slice(small);
                Value::Copied(small.len())
            }
            Err(large) => {
                self.large.push(large.clone());
                Value::Shared(self.large.len() - 1)
            }
        };
        let (key_len, sequence) = (target.key.len(), target.sequence);
        self.rows.push(Row { key_at, key_len, sequence, kind, value });
        self.cursor = cursor;
    }

    /// Completes the copy.
    pub(super) fn finish(&mut self) {
        self.buffer = std::mem::take(&mut self.filling).freeze();
    }

    /// Returns the position in the tree of the last entry.
    pub(super) const fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// Returns the internal key of the last entry.
    pub(super) fn last(&self) -> Target<'_> {
        let last = self.len().saturating_sub(1);
        Target { key: self.key(last), sequence: self.sequence(last) }
    }
}
