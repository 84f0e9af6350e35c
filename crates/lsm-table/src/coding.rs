//! Encoding and decoding of fixed-width little-endian integers and varints.
//!
//! All bytes from disk are parsed with [`Reader`]. It checks every length against the remaining input before using it
//! or allocating, and never panics. It rejects overlong varints, so every value has exactly one encoding.

#![deny(clippy::indexing_slicing)]

use thiserror::Error;

/// The maximum length of a varint in bytes: 64 bits in groups of seven.
pub const MAX_VARINT_BYTES: usize = 10;

/// The error returned for malformed input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{what} at byte {offset} of the decoded range")]
pub struct DecodeError {
    /// The offset from the start of the decoded range.
    pub offset: u64,
    /// A description of the problem.
    pub what: &'static str,
}

/// A failure to decode bytes whose checksum is valid, and which are therefore exactly as written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreadable {
    /// The problem, and its offset in the decoded range.
    pub error: DecodeError,
    /// Set if a newer build wrote the bytes: they contain an unknown kind, flag or field. Otherwise they are malformed.
    pub is_newer: bool,
}

impl Unreadable {
    /// Creates an error for data written by a newer build.
    pub const fn newer(error: DecodeError) -> Self {
        Self { error, is_newer: true }
    }

    /// Returns the same error at another offset.
    pub const fn at(self, offset: u64) -> Self {
        Self { error: DecodeError { offset, what: self.error.what }, ..self }
    }
}

impl From<DecodeError> for Unreadable {
    fn from(error: DecodeError) -> Self {
        Self { error, is_newer: false }
    }
}

/// Appends a varint: seven bits per byte, least significant first, with the top bit set on all but the last byte.
pub fn put_varint(buf: &mut Vec<u8>, value: u64) {
    let mut rest = value;
    loop {
        let [low, ..] = rest.to_le_bytes();
        rest >>= 7;
        if rest == 0 {
            buf.push(low);
            return;
        }
        buf.push(low | 0x80);
    }
}

/// Returns the number of bytes that [`put_varint`] writes for `value`.
pub fn varint_len(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// Appends the length of `bytes` as a varint, followed by the bytes.
pub fn put_length_prefixed(buf: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(buf, bytes.len() as u64);
    buf.extend_from_slice(bytes);
}

/// A bounds-checked cursor over a byte slice.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    rest: &'a [u8],
    total: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, total: bytes.len() }
    }

    /// Returns the number of bytes consumed.
    #[inline]
    pub fn position(&self) -> usize {
        self.total - self.rest.len()
    }

    /// Returns the number of bytes remaining.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Returns whether all input has been consumed.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Creates an error at the current position.
    pub fn error(&self, what: &'static str) -> DecodeError {
        DecodeError { offset: self.position() as u64, what }
    }

    /// Reads the next `len` bytes.
    ///
    /// # Errors
    /// Fails if the input is too short.
    #[inline]
    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let Some((head, tail)) = self.rest.split_at_checked(len) else {
            return Err(self.error("the length exceeds the remaining bytes"));
        };
        self.rest = tail;
        Ok(head)
    }

    /// Reads the next `N` bytes.
    ///
    /// # Errors
    /// Fails if the input is too short.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let Some((head, tail)) = self.rest.split_first_chunk::<N>() else {
            return Err(self.error("fewer bytes left than the field needs"));
        };
        self.rest = tail;
        Ok(*head)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// Fails if the input is exhausted.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(u8::from_le_bytes)
    }

    /// Reads a little-endian `u16`.
    ///
    /// # Errors
    /// Fails if the input is too short.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    ///
    /// # Errors
    /// Fails if the input is too short.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    ///
    /// # Errors
    /// Fails if the input is too short.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a little-endian `u128`.
    ///
    /// # Errors
    /// Fails if the input is too short.
    pub fn u128(&mut self) -> Result<u128, DecodeError> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads a varint.
    ///
    /// # Errors
    /// Fails if the varint is unterminated, overflows 64 bits, or is not in its shortest encoding.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        // Most varints on disk are lengths and small deltas that fit in one byte.
        if let Some((&first, tail)) = self.rest.split_first()
            && first < 0x80
        {
            self.rest = tail;
            return Ok(u64::from(first));
        }
        // Decode up to eight bytes at once. The top bits locate the end of the varint, and its 7-bit groups are packed
        // in three steps: pairs, quads, then halves.
        if let Some(chunk) = self.rest.first_chunk::<8>() {
            let word = u64::from_le_bytes(*chunk);
            let ends = !word & 0x8080_8080_8080_8080;
            let last = ends.isolate_lowest_one();
            let len = usize::try_from(last.trailing_zeros() / 8 + 1).unwrap_or(usize::MAX);
            // The payload bits below the terminating bit. Unused if the varint is longer than eight bytes.
            let groups = word & last.wrapping_sub(1) & 0x7F7F_7F7F_7F7F_7F7F;
            if last != 0
                && groups >> (last.trailing_zeros() - 7) != 0
                && let Some(tail) = self.rest.get(len..)
            {
                let pairs =
                    (groups & 0x007F_007F_007F_007F) | (groups & 0x7F00_7F00_7F00_7F00) >> 1;
                let quads = (pairs & 0x0000_3FFF_0000_3FFF) | (pairs & 0x3FFF_0000_3FFF_0000) >> 2;
                let value = (quads & 0x0FFF_FFFF) | (quads & 0x0FFF_FFFF_0000_0000) >> 4;
                self.rest = tail;
                return Ok(value);
            }
        }
        self.varint_by_bytes()
    }

    /// The slow path, for varints that are near the end of the input, nine or ten bytes long, or invalid.
    #[cold]
    fn varint_by_bytes(&mut self) -> Result<u64, DecodeError> {
        let start = self.position() as u64;
        let fail = |what| DecodeError { offset: start, what };
        let mut value = 0_u64;
        let mut rest = self.rest;
        for index in 0..MAX_VARINT_BYTES {
            let Some((&byte, tail)) = rest.split_first() else {
                return Err(fail("unterminated varint"));
            };
            rest = tail;
            let group = u64::from(byte & 0x7F);
            if index == MAX_VARINT_BYTES - 1 && group > 1 {
                return Err(fail("varint exceeds 64 bits"));
            }
            value |= group << (7 * index);
            if byte < 0x80 {
                if byte == 0 && index > 0 {
                    return Err(fail("varint is not in its shortest encoding"));
                }
                self.rest = rest;
                return Ok(value);
            }
        }
        Err(fail("varint exceeds ten bytes"))
    }

    /// Reads a varint length that must not exceed the remaining input.
    ///
    /// # Errors
    /// Fails like [`Reader::varint`], or if the length exceeds the remaining input.
    #[inline]
    pub fn length(&mut self) -> Result<usize, DecodeError> {
        let at = self.clone();
        let value = self.varint()?;
        match usize::try_from(value) {
            Ok(len) if len <= self.rest.len() => Ok(len),
            Ok(_) | Err(_) => Err(at.error("length reaches beyond the end")),
        }
    }

    /// Reads a varint length followed by that many bytes.
    ///
    /// # Errors
    /// Fails like [`Reader::length`].
    pub fn length_prefixed(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.length()?;
        self.bytes(len)
    }

    /// Checks that all input has been consumed.
    ///
    /// # Errors
    /// Fails if there are trailing bytes.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.error("trailing bytes")) }
    }

    /// Like [`Reader::finish`], for input with a valid checksum: trailing bytes are fields added by a newer build.
    pub fn finish_known(self) -> Result<(), Unreadable> {
        self.finish().map_err(Unreadable::newer)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn one_varint(bytes: &[u8]) -> Result<u64, DecodeError> {
        let mut reader = Reader::new(bytes);
        let value = reader.varint()?;
        reader.finish()?;
        Ok(value)
    }

    #[test]
    fn varint_round_trips_at_every_width() {
        let edges = (0..64).flat_map(|bit| [1_u64 << bit, (1 << bit) - 1, (1 << bit) + 1]);
        for value in edges.chain([0, u64::MAX]) {
            let mut buf = Vec::new();
            put_varint(&mut buf, value);
            assert_eq!(buf.len(), varint_len(value), "length of {value}");
            assert_eq!(one_varint(&buf), Ok(value), "value {value}");
        }
    }

    #[test]
    fn varint_ignores_following_bytes() {
        let edges = (0..64).flat_map(|bit| [1_u64 << bit, (1 << bit) - 1, (1 << bit) + 1]);
        for value in edges.chain([0, u64::MAX]) {
            for suffix in [[0x00; 9], [0x7F; 9], [0x80; 9], [0xFF; 9]] {
                let mut buf = Vec::new();
                put_varint(&mut buf, value);
                let len = buf.len();
                buf.extend_from_slice(&suffix);
                let mut reader = Reader::new(&buf);
                assert_eq!(reader.varint(), Ok(value), "value {value} before {suffix:?}");
                assert_eq!(reader.position(), len, "bytes taken for {value} before {suffix:?}");
            }
        }
        for bytes in [[0x80, 0x00, 1, 1, 1, 1, 1, 1], [0xFF, 0x80, 0x00, 1, 1, 1, 1, 1]] {
            let error = Reader::new(&bytes).varint().expect_err("not the shortest encoding");
            assert_eq!(error.what, "varint is not in its shortest encoding", "for {bytes:?}");
        }
    }

    #[test]
    fn overlong_varint_is_rejected() {
        for bytes in [&[0x80, 0x00][..], &[0xFF, 0x00], &[0x81, 0x80, 0x00]] {
            let error = one_varint(bytes).expect_err("not the shortest encoding");
            assert_eq!(error.what, "varint is not in its shortest encoding", "for {bytes:?}");
        }
    }

    #[test]
    fn varint_overflow_is_rejected() {
        let mut bytes = [0xFF; 10];
        bytes[9] = 0x02;
        assert!(one_varint(&bytes).is_err(), "65 bits");
        bytes[9] = 0x01;
        assert_eq!(one_varint(&bytes), Ok(u64::MAX), "exactly 64 bits");
        assert!(one_varint(&[0xFF; 11]).is_err(), "eleven bytes");
        assert!(one_varint(&[0x80]).is_err(), "no end");
    }

    #[test]
    fn out_of_bounds_length_reports_its_offset() {
        let mut buf = vec![7];
        put_varint(&mut buf, u64::MAX);
        buf.extend_from_slice(b"abc");
        let mut reader = Reader::new(&buf);
        assert_eq!(reader.u8(), Ok(7), "the byte before");
        let error = reader.length_prefixed().expect_err("no such length");
        assert_eq!(error, DecodeError { offset: 1, what: "length reaches beyond the end" });
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut reader = Reader::new(&bytes);
            while !reader.is_empty() {
                let before = reader.position();
                if let Ok(value) = reader.varint() {
                    let mut again = Vec::new();
                    put_varint(&mut again, value);
                    prop_assert_eq!(&bytes[before..reader.position()], &again[..], "one encoding only");
                    let _shorter = reader.length_prefixed();
                } else {
                    break;
                }
            }
        }
    }
}
