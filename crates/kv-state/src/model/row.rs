//! The rows of the `data` partition: a small header, then the value.
//!
//! ```text
//! row   format u8 | create revision varint | version varint | lease varint | ordinal varint | value
//! ```
//!
//! In format 1 the value is plain, and in format 2, from feature level 4, it is [compressed](crate::compressed).
//!
//! The `mod_revision` is not stored, because it is the engine's sequence number. A deleted key is a tombstone. The ordinal
//! is the index of the put within its revision.

use bytes::Bytes;
use kv_types::{KeyValue, LeaseId, Revision};
use lsm_store::{FillCache, IterOptions, LazyValue};
use lsm_table::coding::{DecodeError, MAX_VARINT_BYTES, Reader, put_varint};
use serde::{Serialize, de::DeserializeOwned};

use crate::{apply_error::ApplyError, compressed};

const PLAIN: u8 = 1;
const COMPRESSED: u8 = 2;

/// The format of [`encode_struct`].
const STRUCT_FORMAT: u8 = 1;

/// The maximum length of a header. The engine keeps this much of a large row with its key. Revisions, versions and ordinals are
/// far below 2^64, which leaves room for the length of a compressed value.
pub(crate) const HEADER_BYTES_MAX: usize = 1 + 4 * MAX_VARINT_BYTES;

/// Returns the options of an iterator that needs the headers of rows, but neither their values nor their lengths.
pub(crate) fn headers_only() -> IterOptions {
    IterOptions::default().heads_only(HEADER_BYTES_MAX)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RowHeader {
    pub(crate) create_revision: Revision,
    pub(crate) version: u64,
    pub(crate) lease: LeaseId,
    pub(crate) ordinal: u64,
}

/// Decodes the format byte of a row. Tables have checksums, so an unknown format means that a newer release wrote it.
pub(crate) fn take_format(reader: &mut Reader<'_>, newest: u8) -> Result<u8, DecodeError> {
    let at = reader.clone();
    match reader.u8()? {
        0 => Err(at.error("a row without a format")),
        format if format > newest => Err(at.error(NEWER)),
        format => Ok(format),
    }
}

/// Encodes a row of the `meta` partition that is a format byte and a struct.
pub(crate) fn encode_struct(row: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(row, vec![STRUCT_FORMAT])
        .expect("serializing plain data cannot fail")
}

/// The inverse of [`encode_struct`].
pub(crate) fn decode_struct<T: DeserializeOwned>(row: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(row);
    take_format(&mut reader, STRUCT_FORMAT)?;
    let (_format, rest) = row.split_at(1);
    postcard::from_bytes(rest).map_err(|_malformed| reader.error("a malformed row"))
}

/// The error message for a row from a newer release.
pub(crate) const NEWER: &str = "a row that a newer program wrote: start that program";

/// The form in which a value is written to a row.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoded<'a> {
    Plain(&'a [u8]),
    Compressed(&'a [u8]),
}

/// The position and encoding of the value in an encoded row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueLayout {
    pub(crate) at: usize,
    /// The original length of a compressed value.
    pub(crate) original_len: Option<usize>,
}

impl ValueLayout {
    pub(crate) fn value_len(self, row_len: usize) -> usize {
        self.original_len.unwrap_or(row_len - self.at)
    }

    /// Extracts the value. A plain one shares the memory of `row`.
    pub(crate) fn value(self, row: &Bytes) -> Result<Bytes, DecodeError> {
        match self.original_len {
            None => Ok(row.slice(self.at..)),
            Some(_) => compressed::decompress(&row[self.at..])
                .ok_or_else(|| Reader::new(row).error("a value that cannot be decompressed")),
        }
    }
}

/// Converts the error for a malformed row.
pub(crate) const fn malformed(source: DecodeError) -> ApplyError {
    ApplyError::Row { what: "a row", source }
}

/// A live key's row with the revision that wrote it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub(crate) header: RowHeader,
    pub(crate) mod_revision: Revision,
    pub(crate) value: Bytes,
    /// The length of the value, even if it has not been read. `None` if the row has not been looked up at all.
    pub(crate) value_len: Option<usize>,
}

/// A row whose value is read only on request.
#[derive(Clone, Debug)]
pub(crate) struct LazyRow {
    /// The row. Its value is empty if it is still `stored`.
    row: Row,
    /// The encoded row.
    stored: Option<(LazyValue, ValueLayout)>,
}

impl LazyRow {
    pub(crate) fn decode(stored: LazyValue) -> Result<Self, DecodeError> {
        let (header, layout) = RowHeader::decode(stored.head())?;
        let value_len = Some(layout.value_len(stored.value_len()));
        let row = Row {
            header,
            mod_revision: Revision(stored.sequence().0),
            value: Bytes::new(),
            value_len,
        };
        Ok(Self { row, stored: Some((stored, layout)) })
    }

    pub(crate) fn value_len(&self) -> usize {
        self.row.value_len.unwrap_or_default()
    }

    /// Returns the row with an empty value.
    pub(crate) fn without_value(&self) -> Row {
        Row { value: Bytes::new(), ..self.row }
    }

    /// Returns the whole row.
    pub(crate) fn load(&self, fill: FillCache) -> Result<Row, ApplyError> {
        let Some((stored, layout)) = &self.stored else { return Ok(self.row.clone()) };
        Ok(Row { value: layout.value(&stored.load(fill)?).map_err(malformed)?, ..self.row })
    }

    /// Returns a row that is about to be replaced, with its value only if that is needed.
    pub(crate) fn replaced(&self, needs_value: bool) -> Result<Row, ApplyError> {
        if needs_value { self.load(FillCache::Never) } else { Ok(self.without_value()) }
    }
}

impl From<Row> for LazyRow {
    fn from(row: Row) -> Self {
        Self { row, stored: None }
    }
}

impl RowHeader {
    /// Returns the header for a put at `revision` that replaces `before`.
    pub(crate) fn after(
        before: Option<&Row>,
        revision: Revision,
        lease: LeaseId,
        ordinal: u64,
    ) -> Self {
        let before = before.map(|row| row.header);
        Self {
            create_revision: before.map_or(revision, |header| header.create_revision),
            version: before.map_or(1, |header| header.version + 1),
            lease,
            ordinal,
        }
    }

    /// Encodes a row with this header into `out`, replacing its contents.
    pub(crate) fn encode_with(&self, value: Encoded<'_>, out: &mut Vec<u8>) {
        let (format, value) = match value {
            Encoded::Plain(value) => (PLAIN, value),
            Encoded::Compressed(value) => (COMPRESSED, value),
        };
        out.clear();
        out.reserve(HEADER_BYTES_MAX + value.len());
        out.push(format);
        for number in [self.create_revision.0, self.version, self.lease.0, self.ordinal] {
            put_varint(out, number);
        }
        out.extend_from_slice(value);
    }

    /// Decodes a header, and returns it with the layout of the value.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, ValueLayout), DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = take_format(&mut reader, COMPRESSED)?;
        let header = Self {
            create_revision: Revision(reader.varint()?),
            version: reader.varint()?,
            lease: LeaseId(reader.varint()?),
            ordinal: reader.varint()?,
        };
        let at = reader.position();
        let original_len = (format == COMPRESSED).then(|| {
            compressed::original_len(&bytes[at..]).ok_or_else(|| reader.error("a truncated value"))
        });
        Ok((header, ValueLayout { at, original_len: original_len.transpose()? }))
    }
}

impl Row {
    pub(crate) const fn new(header: RowHeader, mod_revision: Revision, value: Bytes) -> Self {
        Self { header, mod_revision, value_len: Some(value.len()), value }
    }

    /// Returns a placeholder for a row that is deleted without being read. Only its lease and `value_len` are valid.
    pub(crate) const fn unread(lease: LeaseId, value_len: Option<usize>) -> Self {
        let header = RowHeader { create_revision: Revision::ZERO, version: 0, lease, ordinal: 0 };
        Self { header, mod_revision: Revision::ZERO, value: Bytes::new(), value_len }
    }

    /// Decodes a row.
    pub(crate) fn decode(bytes: &Bytes, mod_revision: Revision) -> Result<Self, DecodeError> {
        let (header, layout) = RowHeader::decode(bytes)?;
        Ok(Self::new(header, mod_revision, layout.value(bytes)?))
    }

    /// Converts the row to its wire type.
    pub(crate) fn key_value(&self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            value: self.value.clone(),
            create_revision: self.header.create_revision,
            mod_revision: self.mod_revision,
            version: self.header.version,
            lease: self.header.lease,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_encoding_is_stable() {
        let header = RowHeader {
            create_revision: Revision(300),
            version: 2,
            lease: LeaseId::NONE,
            ordinal: 1,
        };
        let mut bytes = Vec::new();
        header.encode_with(Encoded::Plain(b"v"), &mut bytes);
        assert_eq!(bytes, [1, 0xac, 2, 2, 0, 1, b'v'], "format, 300, 2, 0, 1, value");
        let row = Row::decode(&Bytes::from(bytes), Revision(301)).unwrap();
        assert_eq!(row, Row::new(header, Revision(301), Bytes::from_static(b"v")));

        let mut bytes = Vec::new();
        header.encode_with(Encoded::Compressed(&compressed::compress(b"v")), &mut bytes);
        assert_eq!(
            bytes,
            [2, 0xac, 2, 2, 0, 1, 1, 0, 0, 0, 0x10, b'v'],
            "then length and LZ4 block"
        );
        assert_eq!(Row::decode(&Bytes::from(bytes), Revision(301)).unwrap(), row);
    }

    #[test]
    fn unknown_or_truncated_row_is_rejected() {
        for bytes in [&[0_u8, 1, 1, 0, 0][..], &[1, 1, 1], &[], &[2, 1, 1, 0, 0, 9]] {
            assert_ne!(RowHeader::decode(bytes).unwrap_err().what, NEWER, "{bytes:?}");
        }
        let error = RowHeader::decode(&[3, 1, 1, 0, 0]).unwrap_err();
        assert_eq!(error.what, NEWER, "it says what to do");
    }
}
