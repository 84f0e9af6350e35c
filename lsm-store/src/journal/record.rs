//! The record framing shared by journal segments and the manifest.
//!
//! ```text
//!  0  4  payload length (at most 64 MiB)
//!  4  1  kind, never 0, so that preallocated zeros are not a record
//!  5  1  flags, zero; any other value comes from a newer build
//!  6  2  fold16(epoch ^ offset): a cheap filter when searching for records after corruption
//!  8  8  the caller's sequence number
//! 16  8  durable-to: this file's bytes below it were synced when the record was encoded
//! 24  8  H(bytes 0..24 and 32..end) + bind(epoch, offset)
//! 32     payload, then zeros up to a multiple of 8
//! ```
//!
//! The checksum covers everything, including the padding. It is bound to the file's epoch and the record's offset, so a
//! record that was copied elsewhere or left over from an earlier incarnation of the file fails the check.

#![deny(clippy::indexing_slicing)]

use lsm_table::checksum::{bind, fold16, hash, hash_pair};
use lsm_table::coding::Reader;

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 32;

/// The checksum at the end of the header.
const CHECKSUM_BYTES: usize = 8;

/// The largest payload: 64 MiB.
pub const MAX_PAYLOAD_BYTES: u32 = 64 << 20;

/// Every record begins at a multiple of this.
pub const ALIGNMENT_BYTES: u64 = 8;

/// The record kinds that this crate defines. The caller's kinds start at [`kind::APPLICATION`].
pub mod kind {
    /// Not a record: the content of preallocated space that was never written.
    pub const INVALID: u8 = 0;
    /// A write batch of a store with its own write-ahead log.
    pub const BATCH: u8 = 1;
    /// Written after the end of a segment once its successor is durable, as proof that the successor existed. No
    /// payload.
    pub const SEAL: u8 = 3;
    /// Only a synced offset; no payload.
    pub const SYNC_NOTE: u8 = 4;
    /// The first record of a segment: the state that the caller needs once all older segments are gone.
    pub const HEAD: u8 = 6;
    /// The first record of a prepared segment, which seals its predecessor.
    /// Payload: `end u64 | checksum of the last record u64`.
    pub const JOINT: u8 = 7;
    /// The first kind available to the caller.
    pub const APPLICATION: u8 = 16;

    /// Returns whether records of this kind are internal to the journal and hidden from the caller.
    pub const fn is_own(kind: u8) -> bool {
        matches!(kind, SEAL | SYNC_NOTE | JOINT)
    }
}

/// The location of a record: the incarnation of its file, and its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The file's epoch, chosen at random when the file is created.
    pub epoch: u64,
    /// The record's first byte, a multiple of eight.
    pub offset: u64,
}

/// The decoded header of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// Payload bytes.
    pub payload_bytes: u32,
    /// The kind of the payload.
    pub kind: u8,
    /// The caller's sequence number.
    pub sequence: u64,
    /// Bytes of this file below this offset were synced when the record was encoded.
    pub durable_to: u64,
    /// The checksum as stored.
    pub checksum: u64,
}

impl RecordHeader {
    /// Returns the size of the whole record on disk.
    pub fn record_bytes(&self) -> u64 {
        record_bytes(u64::from(self.payload_bytes))
    }

    /// Returns the size of the payload including padding.
    pub fn body_bytes(&self) -> usize {
        (self.payload_bytes as usize).next_multiple_of(8)
    }

    /// Parses the header of a record at `place`. The checksum must still be verified with [`RecordHeader::matches`].
    ///
    /// # Errors
    /// Returns the reason why the bytes cannot be such a header.
    pub fn parse(bytes: &[u8; HEADER_BYTES], place: Place) -> Result<Self, &'static str> {
        let mut reader = Reader::new(bytes);
        let mut parse = || {
            let payload_bytes = reader.u32()?;
            let kind = reader.u8()?;
            let _flags = reader.u8()?;
            let tag = reader.u16()?;
            let sequence = reader.u64()?;
            let durable_to = reader.u64()?;
            let checksum = reader.u64()?;
            Ok::<_, lsm_table::coding::DecodeError>((
                tag,
                Self { payload_bytes, kind, sequence, durable_to, checksum },
            ))
        };
        let (tag, header) = parse().map_err(|error| error.what)?;
        if header.kind == kind::INVALID {
            return Err("no record");
        }
        if tag != fold16(place.epoch ^ place.offset) {
            return Err("the record's tag belongs to another place");
        }
        if header.payload_bytes > MAX_PAYLOAD_BYTES {
            return Err("the record's length exceeds 64 MiB");
        }
        Ok(header)
    }

    /// Describes any feature of a verified header that only a newer build supports.
    pub(crate) fn unknown(bytes: &[u8; HEADER_BYTES]) -> Option<String> {
        let flags = bytes[5];
        (flags != 0).then(|| format!("a record with flags {flags:#x}"))
    }

    /// Returns whether the checksum is valid for this header and `body` (payload and padding) at `place`.
    pub fn matches(&self, bytes: &[u8; HEADER_BYTES], body: &[u8], place: Place) -> bool {
        let (covered, _) = bytes.split_at(24);
        hash_pair(covered, body).wrapping_add(bind(place.epoch, place.offset)) == self.checksum
    }
}

/// Returns the on-disk size of a record with a payload of this size.
pub fn record_bytes(payload_bytes: u64) -> u64 {
    (HEADER_BYTES as u64).saturating_add(payload_bytes).next_multiple_of(ALIGNMENT_BYTES)
}

/// The header fields that the writer of a record supplies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The kind of the payload.
    pub kind: u8,
    /// The caller's sequence number.
    pub sequence: u64,
    /// Bytes of the file below this offset are synced.
    pub durable_to: u64,
}

/// Appends a record to `buf` and returns its checksum. The payload is the concatenation of `parts`.
///
/// # Panics
/// If the payload is larger than [`MAX_PAYLOAD_BYTES`] or the kind is 0; callers check first.
pub fn encode(buf: &mut Vec<u8>, place: Place, meta: Meta, parts: &[&[u8]]) -> u64 {
    let payload_bytes: usize = parts.iter().map(|part| part.len()).sum();
    let length = u32::try_from(payload_bytes).unwrap_or(u32::MAX);
    assert!(
        length <= MAX_PAYLOAD_BYTES,
        "a record of {payload_bytes} bytes exceeds {MAX_PAYLOAD_BYTES}"
    );
    assert!(meta.kind != kind::INVALID, "kind 0 is not a record");
    let body_bytes = payload_bytes.next_multiple_of(8);
    buf.reserve(HEADER_BYTES + body_bytes);
    let start = buf.len();
    // Put the checksum field first, so that the covered bytes are contiguous, and rotate it into place afterwards.
    buf.extend_from_slice(&[0; CHECKSUM_BYTES]);
    buf.extend_from_slice(&length.to_le_bytes());
    buf.extend_from_slice(&[meta.kind, 0]);
    buf.extend_from_slice(&fold16(place.epoch ^ place.offset).to_le_bytes());
    buf.extend_from_slice(&meta.sequence.to_le_bytes());
    buf.extend_from_slice(&meta.durable_to.to_le_bytes());
    for part in parts {
        buf.extend_from_slice(part);
    }
    buf.resize(start + HEADER_BYTES + body_bytes, 0);
    let (_, record) = buf.split_at_mut(start);
    let (_, covered) = record.split_at_mut(CHECKSUM_BYTES);
    let checksum = hash(covered).wrapping_add(bind(place.epoch, place.offset));
    let (header, _) = record.split_at_mut(HEADER_BYTES);
    header.rotate_left(CHECKSUM_BYTES);
    let (_, sum) = header.split_at_mut(HEADER_BYTES - CHECKSUM_BYTES);
    sum.copy_from_slice(&checksum.to_le_bytes());
    checksum
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Place = Place { epoch: 0x1234_5678_9abc_def0, offset: 256 };

    fn check(bytes: &[u8], place: Place) -> Result<RecordHeader, &'static str> {
        let (header_bytes, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or("short")?;
        let header = RecordHeader::parse(header_bytes, place)?;
        let body = body.get(..header.body_bytes()).ok_or("short")?;
        if header.matches(header_bytes, body, place) { Ok(header) } else { Err("checksum") }
    }

    fn sample() -> Vec<u8> {
        let mut buf = Vec::new();
        encode(
            &mut buf,
            PLACE,
            Meta { kind: 17, sequence: 42, durable_to: 256 },
            &[b"hello, ", b"world"],
        );
        buf
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let mut golden = vec![12, 0, 0, 0, 17, 0, 0x00, 0x01];
        golden.extend_from_slice(&42_u64.to_le_bytes());
        golden.extend_from_slice(&256_u64.to_le_bytes());
        golden.extend_from_slice(&GOLDEN_SUM.to_le_bytes());
        golden.extend_from_slice(b"hello, world\0\0\0\0");
        assert_eq!(sample(), golden);
    }

    const GOLDEN_SUM: u64 = 0x5fc2_d448_1e43_147c;

    #[test]
    fn every_bit_flip_is_detected() {
        let good = sample();
        assert!(check(&good, PLACE).is_ok(), "intact");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(check(&bad, PLACE).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn record_is_valid_only_at_its_location() {
        let good = sample();
        for place in [Place { offset: 264, ..PLACE }, Place { epoch: 1, ..PLACE }] {
            assert!(check(&good, place).is_err(), "at {place:?}");
        }
        // A different location with the same tag, which only the checksum detects.
        let twin = Place { epoch: PLACE.epoch ^ 0x0001_0001_0000_0000, ..PLACE };
        assert_eq!(check(&good, twin), Err("checksum"));
    }

    #[test]
    fn zeros_are_not_a_record() {
        assert_eq!(check(&[0; 64], Place { epoch: 0, offset: 0 }), Err("no record"));
    }
}
