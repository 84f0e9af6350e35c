//! The framing of a table's blocks: handles, trailers, compression and the footer.

#![deny(clippy::indexing_slicing)]

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use crate::checksum::{bind, bound_hash, fold64, hash_pair};
use crate::coding::{DecodeError, Reader, put_varint};
use crate::error::{Error, IoContext, Result, is_bad_sector};
use crate::format_version::Formats;
use crate::perf::{self, Count};
use crate::vfs::VfsFile;

/// Last 8 bytes of every table.
pub(crate) const MAGIC: [u8; 8] = *b"LSMSST\0\x01";
/// Length of the footer.
pub(crate) const FOOTER_BYTES: usize = 96;
/// Length of the trailer after each block's payload.
pub(crate) const TRAILER_BYTES: usize = 16;
/// The number of bytes read from the end of a file on open. Covers the top block, properties and footer of most tables.
const TAIL_BYTES: u64 = 16 * 1024;
/// The maximum uncompressed block size. It fits one entry with the largest key and value, plus overhead.
pub(crate) const BLOCK_RAW_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum expansion ratio of LZ4. A block that claims more is corrupt.
const LZ4_EXPANSION_MAX: usize = 255;

/// The kind of a block. The discriminants are stored on disk and must not change; 4 and 5 are reserved for range
/// tombstones and dictionaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum BlockKind {
    /// Entries in internal-key order. Key blocks have this kind too.
    Data = 1,
    /// The Bloom filter of the user keys in one index partition.
    Filter = 2,
    /// An index partition, which maps keys to data blocks.
    Index = 3,
    /// The list of index partitions, one per table.
    Top = 6,
    /// The table's own metadata, one per table.
    Properties = 7,
}

impl BlockKind {
    const ALL: [Self; 5] = [Self::Data, Self::Filter, Self::Index, Self::Top, Self::Properties];
}

/// The compression of a payload. The discriminants are stored on disk and must not change; 2 and 3 are reserved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Codec {
    /// The payload is the block itself.
    None = 0,
    /// The payload is compressed in the LZ4 block format.
    Lz4 = 1,
}

/// The location of a block: the offset and length of its payload, which the trailer follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Handle {
    /// The distance of the payload from the start of the file, in bytes.
    pub offset: u64,
    /// The length of the payload as stored: after compression, and without the trailer.
    pub len: u64,
}

impl Handle {
    pub(crate) fn put(&self, buf: &mut Vec<u8>) {
        put_varint(buf, self.offset);
        put_varint(buf, self.len);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> std::result::Result<Self, DecodeError> {
        Ok(Self { offset: reader.varint()?, len: reader.varint()? })
    }

    /// Returns the offset after the block's trailer, or `None` on overflow.
    pub const fn end(&self) -> Option<u64> {
        match self.offset.checked_add(self.len) {
            Some(end) => end.checked_add(TRAILER_BYTES as u64),
            None => None,
        }
    }
}

/// Builds the trailer for a payload that will be written at `offset`.
pub(crate) fn trailer(
    payload: &[u8],
    kind: BlockKind,
    codec: Codec,
    raw_len: u32,
    uid: u128,
    offset: u64,
) -> [u8; TRAILER_BYTES] {
    let [l0, l1, l2, l3] = raw_len.to_le_bytes();
    let start = [kind as u8, codec as u8, 0, 0, l0, l1, l2, l3];
    let sum = hash_pair(payload, &start).wrapping_add(bind(fold64(uid), offset));
    let mut trailer = [0; TRAILER_BYTES];
    let (first, second) = trailer.split_at_mut(8);
    first.copy_from_slice(&start);
    second.copy_from_slice(&sum.to_le_bytes());
    trailer
}

/// The table that a block is read from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) path: &'a Path,
    pub(crate) uid: u128,
    /// The end of the blocks, which is the offset of the footer.
    pub(crate) blocks_end: u64,
}

/// Reads, verifies and decompresses a block. `read` fills a buffer from a file offset. The returned buffer has
/// [`TRAILER_BYTES`] extra bytes after the block, so that an uncompressed block needs no copy.
///
/// # Errors
/// `Io`; `Corruption` at the block's offset, or `UnknownFeature` if a newer build wrote it.
pub(crate) fn read_block(
    source: Source<'_>,
    handle: Handle,
    kind: BlockKind,
    read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
) -> Result<Arc<[u8]>> {
    let corrupt = |detail: String| Error::corruption(source.path, handle.offset, detail);
    let in_file = handle.end().is_some_and(|end| end <= source.blocks_end);
    let (true, Ok(len)) = (in_file, usize::try_from(handle.len)) else {
        return Err(corrupt(format!(
            "block handle of {} bytes reaches beyond the blocks, which end at {}",
            handle.len, source.blocks_end
        )));
    };
    let mut buffer = zeroed(len + TRAILER_BYTES);
    let whole = exclusive(&mut buffer);
    perf::count(Count::BlocksRead, 1);
    perf::count(Count::BytesRead, whole.len() as u64);
    perf::time(Count::ReadNanos, || read(whole, handle.offset)).map_err(|e| {
        if e.kind() == ErrorKind::UnexpectedEof {
            corrupt("the file ends inside the block".to_owned())
        } else if is_bad_sector(&e) {
            corrupt(format!("the block cannot be read: {e}"))
        } else {
            Error::io("read", source.path, e)
        }
    })?;
    let Some((payload, trailer)) = whole.split_last_chunk::<TRAILER_BYTES>() else {
        return Err(corrupt("block shorter than its trailer".to_owned()));
    };
    let (start, sum) = trailer.split_first_chunk::<8>().unwrap_or((&[0; 8], &[]));
    let stored = sum.first_chunk::<8>().map_or(0, |s| u64::from_le_bytes(*s));
    // Payload and the start of the trailer are contiguous, as in the checksum.
    let summed = whole.get(..len + start.len()).unwrap_or_default();
    let computed = bound_hash(summed, fold64(source.uid), handle.offset);
    if stored != computed {
        return Err(corrupt(format!(
            "block checksum mismatch: stored {stored:#018x}, computed {computed:#018x}"
        )));
    }
    let unknown = |what: String| Err(Error::unknown_feature(source.path, handle.offset, what));
    let [found_kind, codec, reserved0, reserved1, l0, l1, l2, l3] = *start;
    if BlockKind::ALL.iter().all(|known| *known as u8 != found_kind) {
        return unknown(format!("a block of kind {found_kind}"));
    }
    if found_kind != kind as u8 {
        return Err(corrupt(format!("block of kind {found_kind} where {kind:?} is expected")));
    }
    if (reserved0, reserved1) != (0, 0) {
        return unknown("a block with reserved bytes in use".to_owned());
    }
    let raw_len = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    if codec == Codec::None as u8 {
        if raw_len != payload.len() {
            return Err(corrupt(format!(
                "raw length {raw_len} of a block of {} bytes",
                payload.len()
            )));
        }
        return Ok(buffer);
    }
    if codec != Codec::Lz4 as u8 {
        return unknown(format!("a block of codec {codec}"));
    }
    if raw_len > BLOCK_RAW_BYTES_MAX || raw_len > payload.len().saturating_mul(LZ4_EXPANSION_MAX) {
        return Err(corrupt(format!(
            "raw length {raw_len} cannot come from {} bytes",
            payload.len()
        )));
    }
    let mut raw = zeroed(raw_len + TRAILER_BYTES);
    let room = exclusive(&mut raw).get_mut(..raw_len).unwrap_or_default();
    match lz4_flex::block::decompress_into(payload, room) {
        Ok(got) if got == raw_len => Ok(raw),
        Ok(got) => Err(corrupt(format!("block of {got} bytes where its trailer says {raw_len}"))),
        Err(e) => Err(corrupt(format!("block does not decompress: {e}"))),
    }
}

/// Returns the block within a buffer from [`read_block`].
pub(crate) fn without_trailer(buffer: &[u8]) -> &[u8] {
    buffer.split_last_chunk::<TRAILER_BYTES>().map_or(&[], |(raw, _)| raw)
}

/// Allocates a zeroed shared buffer directly; converting a vector would copy it.
fn zeroed(len: usize) -> Arc<[u8]> {
    std::iter::repeat_n(0, len).collect()
}

/// Returns mutable access to a buffer that is not shared yet.
fn exclusive(buffer: &mut Arc<[u8]>) -> &mut [u8] {
    Arc::get_mut(buffer).unwrap_or_default()
}

/// The end of a table file, fetched in one read, which holds the metadata needed to open the table.
#[derive(Debug)]
pub(crate) struct Tail<'f> {
    file: &'f dyn VfsFile,
    offset: u64,
    /// Empty if the read failed. Each part is then read separately, which yields a precise error.
    bytes: Vec<u8>,
}

impl<'f> Tail<'f> {
    /// Reads the tail of a file of `file_len` bytes.
    pub(crate) fn read(file: &'f dyn VfsFile, file_len: u64) -> Self {
        let len = file_len.min(TAIL_BYTES);
        let offset = file_len - len;
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        if file.read_exact_at(&mut bytes, offset).is_err() {
            bytes.clear();
        }
        Self { file, offset, bytes }
    }

    /// Fills `buf` from `offset` of the file.
    pub(crate) fn fill(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let from = offset.checked_sub(self.offset).and_then(|from| usize::try_from(from).ok());
        let cached = from.and_then(|from| self.bytes.get(from..)?.get(..buf.len()));
        match cached {
            Some(cached) => {
                buf.copy_from_slice(cached);
                Ok(())
            }
            None => self.file.read_exact_at(buf, offset),
        }
    }
}

/// The last 96 bytes of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Footer {
    /// The format version that the file was written in.
    pub formats: Formats,
    pub(crate) uid: u128,
    pub(crate) file_len: u64,
    pub(crate) top: Handle,
    pub(crate) properties: Handle,
    pub(crate) data_end: u64,
}

impl Footer {
    pub(crate) fn encode(&self) -> Result<[u8; FOOTER_BYTES]> {
        let len32 = |len: u64| {
            u32::try_from(len).map_err(|_overflow| Error::TooLarge {
                what: "block",
                size: len,
                limit: u64::from(u32::MAX),
            })
        };
        let mut buf = Vec::with_capacity(FOOTER_BYTES);
        buf.extend_from_slice(&self.uid.to_le_bytes());
        buf.extend_from_slice(&self.file_len.to_le_bytes());
        buf.extend_from_slice(&self.top.offset.to_le_bytes());
        buf.extend_from_slice(&len32(self.top.len)?.to_le_bytes());
        buf.extend_from_slice(&len32(self.properties.len)?.to_le_bytes());
        buf.extend_from_slice(&self.properties.offset.to_le_bytes());
        buf.extend_from_slice(&self.formats.number().to_le_bytes());
        buf.extend_from_slice(&[0; 4]);
        buf.extend_from_slice(&0_u64.to_le_bytes());
        buf.extend_from_slice(&0_u64.to_le_bytes());
        buf.extend_from_slice(&self.data_end.to_le_bytes());
        let offset = self.file_len.saturating_sub(FOOTER_BYTES as u64);
        let sum = bound_hash(&buf, fold64(self.uid), offset);
        buf.extend_from_slice(&sum.to_le_bytes());
        buf.extend_from_slice(&MAGIC);
        let mut footer = [0; FOOTER_BYTES];
        footer.copy_from_slice(&buf);
        Ok(footer)
    }

    /// Reads and checks the footer of a file of `file_len` bytes.
    pub fn read(file: &dyn VfsFile, path: &Path, file_len: u64) -> Result<Self> {
        Self::read_by(|buf, offset| file.read_exact_at(buf, offset), path, file_len)
    }

    /// Like [`read`](Self::read), but takes a function that fills a buffer from a file offset.
    pub(crate) fn read_by(
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
        path: &Path,
        file_len: u64,
    ) -> Result<Self> {
        let Some(offset) = file_len.checked_sub(FOOTER_BYTES as u64) else {
            return Err(Error::corruption(
                path,
                0,
                format!("table of {file_len} bytes is shorter than its footer"),
            ));
        };
        let mut buf = [0; FOOTER_BYTES];
        read(&mut buf, offset).context("read", path)?;
        Self::decode(&buf, path, offset)
    }

    fn decode(buf: &[u8; FOOTER_BYTES], path: &Path, offset: u64) -> Result<Self> {
        let corrupt = |detail: String| Error::corruption(path, offset, detail);
        if !buf.ends_with(&MAGIC) {
            return Err(corrupt(
                "no table footer: magic bytes missing (truncated or not a table)".to_owned(),
            ));
        }
        let decode = |e: DecodeError| Error::decode(path, offset, e);
        let mut reader = Reader::new(buf);
        let uid = reader.u128().map_err(decode)?;
        let file_len = reader.u64().map_err(decode)?;
        let top_offset = reader.u64().map_err(decode)?;
        let top_len = reader.u32().map_err(decode)?;
        let properties_len = reader.u32().map_err(decode)?;
        let properties_offset = reader.u64().map_err(decode)?;
        let version = reader.u32().map_err(decode)?;
        let reserved = reader.u32().map_err(decode)?;
        let incompatible = reader.u64().map_err(decode)?;
        let _compatible = reader.u64().map_err(decode)?;
        let data_end = reader.u64().map_err(decode)?;
        let stored = reader.u64().map_err(decode)?;
        let (summed, _) = buf.split_at(80);
        let computed = bound_hash(summed, fold64(uid), offset);
        if stored != computed {
            return Err(corrupt(format!(
                "footer checksum mismatch: stored {stored:#018x}, computed {computed:#018x}"
            )));
        }
        let formats = Formats::read(path, version)?;
        if reserved != 0 || incompatible != 0 {
            let what = format!("features {incompatible:#x}, and {reserved:#x} in reserved bytes");
            return Err(Error::unknown_feature(path, offset, what));
        }
        if file_len != offset + FOOTER_BYTES as u64 {
            return Err(corrupt(format!(
                "file has {} bytes, its footer says {file_len}",
                offset + FOOTER_BYTES as u64
            )));
        }
        if data_end > offset {
            return Err(corrupt(format!("data region ends at {data_end}, beyond the footer")));
        }
        Ok(Self {
            formats,
            uid,
            file_len,
            top: Handle { offset: top_offset, len: u64::from(top_len) },
            properties: Handle { offset: properties_offset, len: u64::from(properties_len) },
            data_end,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn footer() -> Footer {
        Footer {
            formats: Formats::OLDEST,
            uid: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
            file_len: 4096,
            top: Handle { offset: 100, len: 20 },
            properties: Handle { offset: 200, len: 30 },
            data_end: 90,
        }
    }

    #[test]
    fn footer_round_trips_and_detects_bit_flips() {
        let path = Path::new("t.sst");
        let good = footer().encode().expect("encodes");
        let offset = 4096 - FOOTER_BYTES as u64;
        assert_eq!(Footer::decode(&good, path, offset).expect("decodes"), footer(), "round trip");
        for bit in 0..FOOTER_BYTES * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            let error = Footer::decode(&bad, path, offset).expect_err("flipped bit");
            assert_matches!(error, Error::Corruption { .. }, "bit {bit}: {error}");
        }
    }

    #[test]
    fn newer_version_or_feature_is_rejected() {
        let decode = |at: usize| {
            let mut next = footer().encode().expect("encodes");
            next[at] = 4;
            let offset = 4096 - FOOTER_BYTES as u64;
            let sum = bound_hash(&next[..80], fold64(footer().uid), offset);
            next[80..88].copy_from_slice(&sum.to_le_bytes());
            Footer::decode(&next, Path::new("t.sst"), offset)
        };
        let error = decode(48).expect_err("next version");
        assert_matches!(error, Error::UnknownVersion { found: 4, supported: 3, .. }, "{error}");
        for at in [52, 56, 63] {
            let error = decode(at).expect_err("a feature");
            assert_matches!(error, Error::UnknownFeature { .. }, "byte {at}: {error}");
        }
        decode(64).expect("a feature that older builds need not know");
    }
}
