//! The top block: one entry per index partition, kept in memory while the table is open.
//!
//! `count varint`, then per partition `last user key (length varint ‖ bytes) ‖ index handle ‖ filter
//! handle ‖ entries varint ‖ min sequence varint ‖ max sequence varint`, and since version 3 `key block handle ‖ head
//! length varint`, all 0 if there is no key block.

#![deny(clippy::indexing_slicing)]

use std::path::Path;

use crate::coding::{DecodeError, Reader, put_length_prefixed, put_varint};
use crate::error::{Error, Result};
use crate::format_version::Formats;
use crate::sstable::format::Handle;
use crate::sstable::key_block::KeyBlock;

/// One index partition and its filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopEntry {
    /// Largest user key of the partition; all its versions are in this partition.
    pub last_key: Vec<u8>,
    /// The location of the index partition in the file.
    pub index: Handle,
    pub(crate) filter: Handle,
    /// The number of entries in the partition's data blocks, counting every version and tombstone.
    pub entries: u64,
    /// The lowest sequence number of any entry in the partition.
    pub min_sequence: u64,
    /// The highest sequence number of any entry in the partition.
    pub max_sequence: u64,
    /// The partition's key block, if it has one. Always `None` before version 3.
    pub keys: Option<KeyBlock>,
}

pub(crate) fn encode(entries: &[TopEntry], formats: Formats) -> Vec<u8> {
    let mut buf = Vec::new();
    put_varint(&mut buf, entries.len() as u64);
    for entry in entries {
        put_length_prefixed(&mut buf, &entry.last_key);
        entry.index.put(&mut buf);
        entry.filter.put(&mut buf);
        put_varint(&mut buf, entry.entries);
        put_varint(&mut buf, entry.min_sequence);
        put_varint(&mut buf, entry.max_sequence);
        if formats >= Formats::KEY_BLOCKS {
            entry.keys.map(|keys| keys.handle).unwrap_or_default().put(&mut buf);
            put_varint(&mut buf, entry.keys.map_or(0, |keys| keys.head_bytes as u64));
        }
    }
    buf
}

pub(crate) fn decode(
    raw: &[u8],
    formats: Formats,
    path: &Path,
    offset: u64,
) -> Result<Vec<TopEntry>> {
    let entries = decode_entries(raw, formats)
        .map_err(|e| Error::corruption(path, offset, format!("top block: {}", e.what)))?;
    if entries.is_empty() {
        return Err(Error::corruption(path, offset, "top block without partitions"));
    }
    let rising = entries.iter().zip(entries.iter().skip(1)).all(|(a, b)| a.last_key < b.last_key);
    if !rising {
        return Err(Error::corruption(path, offset, "keys of the top block are out of order"));
    }
    Ok(entries)
}

fn read_keys(reader: &mut Reader<'_>) -> std::result::Result<Option<KeyBlock>, DecodeError> {
    let handle = Handle::read(reader)?;
    let head_bytes = u8::try_from(reader.varint()?)
        .map_err(|_overflow| reader.error("head length above 255"))?;
    Ok((handle.len > 0).then_some(KeyBlock { handle, head_bytes: head_bytes.into() }))
}

fn decode_entries(raw: &[u8], formats: Formats) -> std::result::Result<Vec<TopEntry>, DecodeError> {
    let mut reader = Reader::new(raw);
    // Each entry takes more than a byte, so a count above the remaining length is invalid.
    let count = reader.length()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        entries.push(TopEntry {
            last_key: reader.length_prefixed()?.to_vec(),
            index: Handle::read(&mut reader)?,
            filter: Handle::read(&mut reader)?,
            entries: reader.varint()?,
            min_sequence: reader.varint()?,
            max_sequence: reader.varint()?,
            keys: if formats >= Formats::KEY_BLOCKS { read_keys(&mut reader)? } else { None },
        });
    }
    reader.finish()?;
    Ok(entries)
}
