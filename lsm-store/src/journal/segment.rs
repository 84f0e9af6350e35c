//! The segment header, which identifies the segment and seals its predecessor.
//!
//! Two identical 128-byte copies are stored at offsets 0 and 128. Records start at 256.
//!
//! ```text
//!  0  8  magic "LSMWAL\0\1"
//!  8  4  format version                       12  4  offset of the first record (256)
//! 16 16  store id
//! 32  8  segment number                       40  8  epoch, never 0
//! 48  8  predecessor's number, 0 if none
//! 56  8  predecessor's end: its records fill exactly the bytes up to here
//! 64  8  checksum of the predecessor's last record, 0 if it has none
//! 72  8  sequence number of the record for which the segment was started
//! 80  8  published end: bytes up to here were synced before the segment was published
//! 88  8  published length: the durable length of the file when it was published
//! 96  4  flags: bit 0, the segment holds copies made by recovery and no head record; bit 1, it was prepared
//!        before its predecessor ended: 56, 64 and 72 are 0, and its first record holds the seal
//! 100 20 zero
//! 120 8  H(bytes 0..120) + bind(fold64(store id), segment number)
//! ```

#![deny(clippy::indexing_slicing)]

use std::path::Path;

use lsm_table::checksum::{bound_hash, fold64};
use lsm_table::coding::{DecodeError, Reader};
use lsm_table::error::{Error, Result};
use lsm_table::format_version::{Formats, first_bytes};
use lsm_table::vfs::Vfs;

/// The size of one copy of the header.
pub const COPY_BYTES: usize = 128;

/// Bytes before the first record.
pub const SEGMENT_HEADER_BYTES: u64 = 256;

/// The newest format version.
pub const FORMAT_VERSION: u32 = Formats::NEWEST.number();

/// The first bytes of a segment.
pub const MAGIC: [u8; 8] = *b"LSMWAL\0\x01";

const FLAG_COPIES: u32 = 1;
const FLAG_PREPARED: u32 = 2;
const RESERVED_BYTES: usize = 20;

/// The final state of a segment: everything up to `end` is synced and intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seal {
    /// The segment's number; 0 if there is none.
    pub segment: u64,
    /// The end of its last record.
    pub end: u64,
    /// The checksum of its last record; 0 if it has none.
    pub last_checksum: u64,
}

/// The decoded header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The id of the owning store.
    pub store_id: u128,
    /// The segment number, which is greater than the predecessor's.
    pub number: u64,
    /// A random value, unique to this file, that binds the records to it.
    pub epoch: u64,
    /// The seal of the previous segment.
    pub predecessor: Seal,
    /// The sequence number of the record for which the segment was started.
    pub first_sequence: u64,
    /// The offset up to which the segment was synced before it was published.
    pub published_end: u64,
    /// The file length at publication. The file never shrinks below it.
    pub published_len: u64,
    /// Set if the segment holds records copied by recovery and has no head record.
    pub copies: bool,
    /// Set if the segment was created before its predecessor ended. It then starts with a link record
    /// ([`kind::JOINT`](super::record::kind::JOINT)).
    pub prepared: bool,
}

impl SegmentHeader {
    /// Encodes both copies in the oldest format version.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_in(Formats::OLDEST)
    }

    /// Encodes both copies in the given format version.
    pub(crate) fn encode_in(&self, formats: Formats) -> Vec<u8> {
        let mut copy = Vec::with_capacity(2 * COPY_BYTES);
        copy.extend_from_slice(&MAGIC);
        copy.extend_from_slice(&formats.number().to_le_bytes());
        copy.extend_from_slice(&256_u32.to_le_bytes());
        copy.extend_from_slice(&self.store_id.to_le_bytes());
        for field in [
            self.number,
            self.epoch,
            self.predecessor.segment,
            self.predecessor.end,
            self.predecessor.last_checksum,
            self.first_sequence,
            self.published_end,
            self.published_len,
        ] {
            copy.extend_from_slice(&field.to_le_bytes());
        }
        let copies = if self.copies { FLAG_COPIES } else { 0 };
        let prepared = if self.prepared { FLAG_PREPARED } else { 0 };
        copy.extend_from_slice(&(copies | prepared).to_le_bytes());
        copy.extend_from_slice(&[0; RESERVED_BYTES]);
        let sum = bound_hash(&copy, fold64(self.store_id), self.number);
        copy.extend_from_slice(&sum.to_le_bytes());
        copy.extend_from_within(..);
        copy
    }

    /// Decodes the header from the first bytes of `file`, using whichever copy is intact.
    ///
    /// # Errors
    /// `Corruption` if neither copy is intact or the copies differ; `UnknownVersion`, `UnknownFeature`; `WrongStore`.
    pub fn decode(file: &Path, bytes: &[u8], store_id: u128, number: u64) -> Result<Self> {
        let (_formats, header) = Self::read(file, bytes)?;
        if header.store_id != store_id {
            return Err(Error::WrongStore {
                file: file.to_path_buf(),
                expected: store_id,
                found: header.store_id,
            });
        }
        if header.number != number {
            let detail =
                format!("the file is named segment {number} but is segment {}", header.number);
            return Err(Error::corruption(file, 32, detail));
        }
        Ok(header)
    }

    /// Decodes the header and its version from whichever copy is intact, without checking the owner.
    pub(crate) fn read(file: &Path, bytes: &[u8]) -> Result<(Formats, Self)> {
        let copies =
            [(0, bytes.get(..COPY_BYTES)), (COPY_BYTES, bytes.get(COPY_BYTES..2 * COPY_BYTES))];
        let [first, second] = copies.map(|(offset, copy)| {
            let copy =
                copy.ok_or(DecodeError { offset: 0, what: "the file ends inside the header" });
            (offset as u64, copy.and_then(parse_copy))
        });
        let parsed = match (first, second) {
            ((_, Ok(first)), (offset, Ok(second))) if first != second => {
                return Err(Error::corruption(file, offset, "the two copies of the header differ"));
            }
            ((_, Ok(parsed)), _) | (_, (_, Ok(parsed))) => parsed,
            ((offset, Err(error)), _) => {
                return Err(Error::corruption(
                    file,
                    offset + error.offset,
                    format!("both copies of the segment header are damaged: {}", error.what),
                ));
            }
        };
        let Parsed { version, first_record, flags, reserved, header } = parsed;
        let formats = Formats::read(file, version)?;
        if u64::from(first_record) != SEGMENT_HEADER_BYTES {
            let what = format!("a header that ends at {first_record}");
            return Err(Error::unknown_feature(file, 12, what));
        }
        if flags & !(FLAG_COPIES | FLAG_PREPARED) != 0 {
            return Err(Error::unknown_feature(file, 96, format!("flags {flags:#x}")));
        }
        if reserved != [0; RESERVED_BYTES] {
            return Err(Error::unknown_feature(file, 100, "reserved bytes in use"));
        }
        match header.problem() {
            None => Ok((formats, header)),
            Some((offset, what)) => Err(Error::corruption(file, offset, what)),
        }
    }

    /// Returns the offset and description of an invalid field, if any.
    fn problem(&self) -> Option<(u64, &'static str)> {
        let Self { number, epoch, predecessor, prepared, .. } = *self;
        if epoch == 0 {
            return Some((40, "the epoch is zero"));
        }
        if predecessor.segment >= number {
            return Some((48, "the predecessor is not older"));
        }
        let unended = Seal { segment: predecessor.segment, ..Seal::default() };
        let knows_end = prepared && predecessor != unended;
        knows_end.then_some((56, "a prepared segment cannot know how its predecessor ended"))
    }
}

/// A header copy with a valid checksum, in any version. All versions keep magic, version and checksum at the same
/// offsets, so that a newer version can be recognised.
#[derive(PartialEq, Eq)]
struct Parsed {
    version: u32,
    first_record: u32,
    flags: u32,
    reserved: [u8; RESERVED_BYTES],
    header: SegmentHeader,
}

fn parse_copy(bytes: &[u8]) -> std::result::Result<Parsed, DecodeError> {
    let mut reader = Reader::new(bytes);
    let fail = |offset, what| Err(DecodeError { offset, what });
    if reader.array()? != MAGIC {
        return fail(0, "not a log segment: magic bytes missing");
    }
    let version = reader.u32()?;
    let first_record = reader.u32()?;
    let store_id = reader.u128()?;
    let number = reader.u64()?;
    let epoch = reader.u64()?;
    let predecessor =
        Seal { segment: reader.u64()?, end: reader.u64()?, last_checksum: reader.u64()? };
    let first_sequence = reader.u64()?;
    let published_end = reader.u64()?;
    let published_len = reader.u64()?;
    let flags = reader.u32()?;
    let reserved = reader.array::<RESERVED_BYTES>()?;
    let (covered, _) = bytes.split_at_checked(COPY_BYTES - 8).unwrap_or((bytes, &[]));
    if reader.u64()? != bound_hash(covered, fold64(store_id), number) {
        return fail(120, "header checksum mismatch");
    }
    let header = SegmentHeader {
        store_id,
        number,
        epoch,
        predecessor,
        first_sequence,
        published_end,
        published_len,
        copies: flags & FLAG_COPIES != 0,
        prepared: flags & FLAG_PREPARED != 0,
    };
    Ok(Parsed { version, first_record, flags, reserved, header })
}

/// Returns the file name of a segment.
pub fn file_name(number: u64) -> String {
    format!("{number:016x}.wal")
}

/// Parses a file name produced by [`file_name`].
pub(crate) fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (file_name(number) == name).then_some(number)
}

/// Returns the format version of the file at `path`, or `None` if it is not a segment.
pub(crate) fn version_of(vfs: &dyn Vfs, path: &Path) -> Result<Option<Formats>> {
    if path.file_name().and_then(|name| parse_file_name(name.to_str()?)).is_none() {
        return Ok(None);
    }
    Ok(Some(SegmentHeader::read(path, &first_bytes(vfs, path, SEGMENT_HEADER_BYTES)?)?.0))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn sample() -> SegmentHeader {
        SegmentHeader {
            store_id: 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100,
            number: 3,
            epoch: 0x77,
            predecessor: Seal { segment: 2, end: 4096, last_checksum: 0xabcd },
            first_sequence: 900,
            published_end: 288,
            published_len: 4096,
            copies: false,
            prepared: false,
        }
    }

    fn decode(bytes: &[u8]) -> Result<SegmentHeader> {
        SegmentHeader::decode(Path::new("0000000000000003.wal"), bytes, sample().store_id, 3)
    }

    #[test]
    fn header_decodes_from_either_copy() {
        let good = sample().encode();
        assert_eq!(good.len() as u64, SEGMENT_HEADER_BYTES, "two copies");
        assert_eq!(decode(&good).expect("intact"), sample());
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad).expect("the other copy"), sample(), "bit {bit}");
            bad[bit / 8 % COPY_BYTES] ^= 1;
            bad[bit / 8 % COPY_BYTES + COPY_BYTES] ^= 1;
            if bit / 8 < COPY_BYTES && bit % 8 != 0 {
                assert!(decode(&bad).is_err(), "both copies are damaged, bit {bit}");
            }
        }
    }

    #[test]
    fn wrong_version_store_or_number_is_rejected() {
        assert_matches!(
            decode(&changed(8, 4)),
            Err(Error::UnknownVersion { found: 4, supported: 3, .. }),
            "the next version"
        );
        let other = SegmentHeader { store_id: 1, ..sample() };
        assert_matches!(
            decode(&other.encode()),
            Err(Error::WrongStore { found: 1, .. }),
            "another store"
        );
        let other = SegmentHeader { number: 4, ..sample() };
        assert_matches!(decode(&other.encode()), Err(Error::Corruption { .. }), "another segment");
    }

    /// Returns a header with one byte changed and the checksum recomputed.
    fn changed(at: usize, byte: u8) -> Vec<u8> {
        let mut bytes = sample().encode();
        bytes.truncate(COPY_BYTES);
        bytes[at] = byte;
        let sum = bound_hash(&bytes[..120], fold64(sample().store_id), 3);
        bytes[120..].copy_from_slice(&sum.to_le_bytes());
        bytes.extend_from_within(..);
        bytes
    }

    #[test]
    fn unknown_fields_are_newer_and_invalid_ones_corrupt() {
        for (at, byte) in [(13, 2), (96, 4), (99, 1), (100, 1), (119, 1)] {
            let error = decode(&changed(at, byte)).expect_err("unknown");
            assert!(error.is_newer(), "byte {at}: {error}");
        }
        for (at, byte) in [(40, 0), (48, 3), (96, 2)] {
            let error = decode(&changed(at, byte)).expect_err("invalid");
            assert_matches!(error, Error::Corruption { .. }, "byte {at}: {error}");
        }
    }

    #[test]
    fn differing_copies_are_rejected() {
        let mut bytes = sample().encode();
        let other = SegmentHeader { epoch: 0x78, ..sample() };
        bytes.truncate(COPY_BYTES);
        bytes.extend_from_slice(&other.encode()[..COPY_BYTES]);
        assert_matches!(decode(&bytes), Err(Error::Corruption { offset: 128, .. }));
    }

    #[test]
    fn only_canonical_file_names_parse() {
        assert_eq!(parse_file_name(&file_name(0xab)), Some(0xab));
        for name in
            ["ab.wal", "00000000000000AB.wal", "+0000000000000ab.wal", "00000000000000ab", "x.wal"]
        {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }
}
