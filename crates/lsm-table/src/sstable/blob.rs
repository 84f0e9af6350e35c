//! Blob files, and the references that tables hold in place of large values.
//!
//! A blob file is a table with one entry per data block. A reference names that block directly, so reading a value
//! takes one disk access and neither index nor filter. Those serve verification and map damage to keys.
//!
//! ```text
//! reference   blob id u64 | block offset varint | block length varint | value length varint | head of the value
//! ```
//!
//! The blob id is the file's folded uid, which survives the renumbering of a copy. A reference therefore means the same
//! in every table and store, and compactions copy it like any other value.

#![deny(clippy::indexing_slicing)]

use crate::coding::{DecodeError, Reader, Unreadable, put_varint};
use crate::sstable::format::{Handle, TRAILER_BYTES};
use crate::types::MAX_VALUE_BYTES;

/// The way a table stores large values. The discriminants are stored on disk and must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Role {
    /// May hold large values, as all version 1 tables do. A store that separates values converts it.
    Plain = 0,
    /// Holds references in place of large values.
    Separated = 1,
    /// A blob file, which holds the values that references point to.
    Blob = 2,
}

impl Role {
    /// Reads a role from its varint. An unknown number is reported as written by a newer build.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        match reader.varint()? {
            0 => Ok(Self::Plain),
            1 => Ok(Self::Separated),
            2 => Ok(Self::Blob),
            _ => Err(Unreadable::newer(reader.error("a table with a new role"))),
        }
    }
}

/// The location of a value in a blob file, with its length and its first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reference<'a> {
    /// The id of the blob file, which is its folded uid.
    pub blob: u64,
    /// The data block of the blob file whose only entry holds the value.
    pub block: Handle,
    /// The length of the whole value in bytes, before compression.
    pub value_len: usize,
    /// A prefix of the value, available without reading the blob file. May be empty.
    pub head: &'a [u8],
}

impl<'a> Reference<'a> {
    /// Replaces the contents of `out` with the encoded reference.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.blob.to_le_bytes());
        self.block.put(out);
        put_varint(out, self.value_len as u64);
        out.extend_from_slice(self.head);
    }

    /// Decodes the whole of `bytes`, borrowing the head. Impossible lengths are rejected.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (blob, block) = (reader.u64()?, Handle::read(&mut reader)?);
        let value_len = usize::try_from(reader.varint()?).unwrap_or(usize::MAX);
        if !(reader.remaining()..=MAX_VALUE_BYTES).contains(&value_len) || block.end().is_none() {
            return Err(reader.error("reference with an impossible length"));
        }
        Ok(Self { blob, block, value_len, head: reader.bytes(reader.remaining())? })
    }

    /// Returns the bytes that the value takes in its blob file.
    pub const fn stored_bytes(&self) -> u64 {
        self.block.len + TRAILER_BYTES as u64
    }
}

/// The bytes of each blob file that a table refers to, by blob id.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobUses(Vec<(u64, u64)>);

impl BlobUses {
    /// The uses of a table without references.
    pub const NONE: Self = Self(Vec::new());

    /// Adds the [stored bytes](Reference::stored_bytes) of a value to the sum for its blob file.
    pub fn add(&mut self, reference: &Reference<'_>) {
        let bytes = reference.stored_bytes();
        match self.0.binary_search_by_key(&reference.blob, |(blob, _)| *blob) {
            Ok(at) => {
                if let Some((_, sum)) = self.0.get_mut(at) {
                    *sum = sum.saturating_add(bytes);
                }
            }
            Err(at) => self.0.insert(at, (reference.blob, bytes)),
        }
    }

    /// Returns whether the table refers to no blob file.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the blob ids in ascending order, each with its bytes.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().copied()
    }

    /// Returns whether the table refers to the blob file with this id.
    pub fn contains(&self, blob: u64) -> bool {
        self.0.binary_search_by_key(&blob, |(blob, _)| *blob).is_ok()
    }

    /// Returns the stored bytes that the table refers to in all blob files, saturating at `u64::MAX`.
    pub fn bytes(&self) -> u64 {
        self.iter().fold(0, |sum, (_, bytes)| sum.saturating_add(bytes))
    }

    /// Appends the number of blob files as a varint, then each id as a `u64` with its bytes as a varint.
    pub fn put(&self, buf: &mut Vec<u8>) {
        put_varint(buf, self.0.len() as u64);
        for (blob, bytes) in self.iter() {
            buf.extend_from_slice(&blob.to_le_bytes());
            put_varint(buf, bytes);
        }
    }

    /// Reads what [`put`](Self::put) wrote. The ids must strictly ascend, and none may have zero bytes.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut uses: Vec<(u64, u64)> = Vec::new();
        for _ in 0..reader.length()? {
            let (blob, bytes) = (reader.u64()?, reader.varint()?);
            if bytes == 0 || uses.last().is_some_and(|(last, _)| *last >= blob) {
                return Err(reader.error("blob files unused or out of order"));
            }
            uses.push((blob, bytes));
        }
        Ok(Self(uses))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const REFERENCE: Reference<'static> = Reference {
        blob: 0x0807_0605_0403_0201,
        block: Handle { offset: 300, len: 20 },
        value_len: 1000,
        head: b"ab",
    };

    #[test]
    fn reference_matches_golden_bytes() {
        let mut bytes = Vec::new();
        REFERENCE.encode(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 5, 6, 7, 8, 0xAC, 2, 20, 0xE8, 7, b'a', b'b'], "encoding");
        assert_eq!(Reference::decode(&bytes), Ok(REFERENCE), "round trip");
    }

    #[test]
    fn impossible_lengths_are_rejected() {
        let overflowing = Handle { offset: 1, len: u64::MAX - 2 };
        for wrong in [
            Reference { value_len: 1, ..REFERENCE },
            Reference { value_len: MAX_VALUE_BYTES + 1, ..REFERENCE },
            Reference { block: overflowing, ..REFERENCE },
        ] {
            let mut bytes = Vec::new();
            wrong.encode(&mut bytes);
            assert!(Reference::decode(&bytes).is_err(), "{wrong:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: 4096,
            ..ProptestConfig::default()
        })]

        #[test]
        fn whatever_decodes_encodes_to_the_same_bytes(
            bytes in prop::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..40),
        ) {
            let mut again = Vec::new();
            if let Ok(reference) = Reference::decode(&bytes) {
                reference.encode(&mut again);
                prop_assert_eq!(&again, &bytes);
            }
            let mut reader = Reader::new(&bytes);
            if let Ok(uses) = BlobUses::read(&mut reader) {
                again.clear();
                uses.put(&mut again);
                prop_assert_eq!(Some(again.as_slice()), bytes.get(..reader.position()));
            }
        }
    }
}
