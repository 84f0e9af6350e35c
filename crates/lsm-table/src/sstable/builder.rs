//! Writes sorted entries to a table file and returns its [`TableMeta`].
//!
//! Data blocks are written as they fill. Filter partitions, index partitions and the remaining metadata (about 1 % of
//! the data) are buffered until the end. The file is complete and synced only once [`TableBuilder::finish`] returns;
//! dropping a builder earlier leaves an unreferenced file.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::sync::Arc;

use crate::checksum::Digester;
use crate::error::{Error, IoContext, Result};
use crate::format_version::Formats;
use crate::internal_key::{InternalKey, Kind, SEQUENCE_BELOW_ALL, shortest_separator};
use crate::perf::{self, Count};
use crate::sstable::blob::{BlobUses, Reference, Role};
use crate::sstable::block_builder::BlockBuilder;
use crate::sstable::filter;
use crate::sstable::format::{
    BLOCK_RAW_BYTES_MAX, BlockKind, Codec, FOOTER_BYTES, Footer, Handle, TRAILER_BYTES, trailer,
};
use crate::sstable::key_block::{KeyBlock, KeyBlockBuilder};
use crate::sstable::properties::Properties;
use crate::sstable::top::{self, TopEntry};
use crate::sstable::{QUANTILES, TableMeta, entry_digest};
use crate::types::FileNumber;
use crate::vfs::VfsFile;

/// Identifies the writer in the properties. Increment it when the layout changes within a format version.
const CREATOR: &[u8] = b"lsm-store 1";

/// The number of bytes between syncs. A single sync at the end would fill the disk's queue and delay log syncs by half
/// a second.
const SYNC_BYTES: u64 = 4 << 20;

/// The size of the write buffer.
const WRITE_BYTES: usize = 256 * 1024;

/// The index and the top block repeat keys. From this length on, so few would fit a block or a partition that the top block, which
/// stays in memory, could be as large as all keys together.
const LONG_KEY_BYTES: usize = 512;
/// A block has room for this many long keys, and a partition has at least this many of their blocks.
const LONG_KEY_FANOUT: usize = 16;

/// A block with at least this many tombstones is tombstone-dense.
const DENSE_DELETES: u64 = 100;
/// A block is also tombstone-dense if at least one in this many entries is a tombstone.
const DENSE_DIVISOR: u64 = 2;

/// After this many incompressible values in a row, a blob file tries to compress only one in this many. Neighbouring values tend
/// to be alike: all encrypted, or compressed by the caller.
const INCOMPRESSIBLE_RUN: u32 = 8;

/// The layout options of a table.
#[derive(Clone, Copy, Debug)]
pub struct TableLayout {
    /// The format version to write.
    pub formats: Formats,
    /// The size before compression at which a data block is closed. Very long keys raise it.
    pub block_bytes: usize,
    /// The number of entries between two restart points, in data and index blocks.
    pub restart_interval: usize,
    /// The size at which an index partition is closed, at the next block boundary between two user keys.
    pub index_partition_bytes: usize,
    /// The size of the Bloom filters, in bits per distinct user key.
    pub filter_bits_per_key: usize,
    /// The compression of data and key blocks. Other blocks are never compressed.
    pub codec: Codec,
    /// The way the table stores large values. Any role but [`Role::Plain`] requires version 2.
    pub role: Role,
    /// The length of the heads in key blocks, if the table may have any. Requires version 3.
    pub key_block_heads: Option<usize>,
}

/// An index partition that is complete but not written yet.
#[derive(Debug)]
struct Partition {
    index: Vec<u8>,
    filter: Vec<u8>,
    keys: Option<KeyBlock>,
    last_key: Vec<u8>,
    entries: u64,
    min_sequence: u64,
    max_sequence: u64,
}

/// The statistics of one index partition.
#[derive(Debug)]
struct PartitionCounts {
    entries: u64,
    min_sequence: u64,
    max_sequence: u64,
}

impl PartitionCounts {
    const EMPTY: Self = Self { entries: 0, min_sequence: u64::MAX, max_sequence: 0 };
}

/// A writer for one table file.
#[derive(Debug)]
pub struct TableBuilder {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    layout: TableLayout,
    // The output file and its buffer.
    written: u64,
    synced: u64,
    buffer: Vec<u8>,
    digester: Digester,
    // The open data block and index partition.
    data: BlockBuilder,
    data_deletes: u64,
    /// The number of data blocks since the last one that was compressed.
    uncompressed_run: u32,
    /// The size of the largest of them. A larger block is always tried, since it has more to gain.
    uncompressed_bytes_max: usize,
    index: BlockBuilder,
    keys: Option<KeyBlockBuilder>,
    /// The handle of the last data block, whose separator depends on the next key.
    pending: Option<Handle>,
    hashes: Vec<u64>,
    counts: PartitionCounts,
    partitions: Vec<Partition>,
    // The last entry.
    last_key: Vec<u8>,
    last_sequence: u64,
    meta: TableMeta,
    referenced_bytes: u64,
    properties: Properties,
    superseded_at: Vec<u64>,
    scratch: Vec<u8>,
}

impl TableBuilder {
    /// Creates a builder that writes to `file`, which must be empty.
    pub fn new(
        file: Arc<dyn VfsFile>,
        path: PathBuf,
        number: FileNumber,
        uid: u128,
        partition: u8,
        layout: TableLayout,
    ) -> Self {
        let none = InternalKey { user_key: Vec::new(), sequence: 0 };
        let meta = TableMeta {
            partition,
            number,
            uid,
            len: 0,
            digest: 0,
            smallest: none.clone(),
            largest: none.clone(),
            min_sequence: u64::MAX,
            max_sequence: 0,
            entries: 0,
            deletes: 0,
            superseded: 0,
            superseded_at: [0; QUANTILES],
            kv_digest: 0,
            role: layout.role,
            blob_uses: BlobUses::NONE,
        };
        let properties = Properties {
            uid,
            partition,
            entries: 0,
            deletes: 0,
            raw_key_bytes: 0,
            raw_value_bytes: 0,
            smallest: none.clone(),
            largest: none,
            min_sequence: 0,
            max_sequence: 0,
            kv_digest: 0,
            superseded: 0,
            superseded_at: [0; QUANTILES],
            tombstone_dense_blocks: 0,
            codec: layout.codec as u64,
            data_blocks: 0,
            role: layout.role,
            blob_uses: BlobUses::NONE,
            creator: CREATOR.to_vec(),
        };
        Self {
            file,
            path,
            layout,
            written: 0,
            synced: 0,
            buffer: Vec::new(),
            digester: Digester::new(),
            data: BlockBuilder::new(layout.restart_interval),
            data_deletes: 0,
            uncompressed_run: 0,
            uncompressed_bytes_max: 0,
            index: BlockBuilder::new(layout.restart_interval),
            keys: layout.key_block_heads.map(KeyBlockBuilder::new),
            pending: None,
            hashes: Vec::new(),
            counts: PartitionCounts::EMPTY,
            partitions: Vec::new(),
            last_key: Vec::new(),
            last_sequence: 0,
            meta,
            referenced_bytes: 0,
            properties,
            superseded_at: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Estimates the file size from the entries added so far.
    pub fn estimated_bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64 + self.data.estimated_bytes() as u64
    }

    /// Returns the size of the values in blob files that the entries added so far refer to.
    pub const fn referenced_bytes(&self) -> u64 {
        self.referenced_bytes
    }

    /// Adds the next entry.
    pub fn add(&mut self, key: &[u8], sequence: u64, kind: Kind, value: &[u8]) -> Result<()> {
        let digest = entry_digest(&mut self.scratch, key, sequence, kind, value);
        self.add_digested(key, sequence, kind, value, digest)
    }

    /// Adds the next entry. `digest` is the [`entry_digest`] computed when the entry was read, so that corruption
    /// between the source and this builder is detectable.
    pub fn add_digested(
        &mut self,
        key: &[u8],
        sequence: u64,
        kind: Kind,
        value: &[u8],
        digest: u64,
    ) -> Result<()> {
        let first = self.meta.entries == 0;
        let order = self.last_key.as_slice().cmp(key);
        let new_key = first || order == Ordering::Less;
        let in_order = new_key || order == Ordering::Equal && sequence < self.last_sequence;
        if !in_order {
            let detail = format!(
                "it is not written: a table it is made from is damaged, its keys do not rise \
                 (sequence number {sequence} after {})",
                self.last_sequence
            );
            return Err(Error::corruption(&self.path, self.written, detail));
        }
        if let Some(handle) = self.pending.take() {
            self.add_index_entry(handle, Some((key, new_key)))?;
        }
        let malformed = |e| Error::decode(&self.path, self.written, e);
        if kind == Kind::Blob {
            let reference = Reference::decode(value).map_err(malformed)?;
            self.meta.blob_uses.add(&reference);
            self.referenced_bytes += reference.stored_bytes();
        }
        if new_key {
            self.hashes.push(filter::key_hash(key));
            if let Some(keys) = &mut self.keys {
                keys.add(key, sequence, kind, value).map_err(malformed)?;
            }
        }
        if kind == Kind::Delete {
            self.superseded_at.push(sequence);
            self.meta.deletes += 1;
            self.data_deletes += 1;
        } else if !new_key {
            self.superseded_at.push(self.last_sequence);
        }
        if first {
            self.meta.smallest = InternalKey { user_key: key.to_vec(), sequence };
        }
        self.meta.entries += 1;
        self.meta.min_sequence = self.meta.min_sequence.min(sequence);
        self.meta.max_sequence = self.meta.max_sequence.max(sequence);
        self.counts.entries += 1;
        self.counts.min_sequence = self.counts.min_sequence.min(sequence);
        self.counts.max_sequence = self.counts.max_sequence.max(sequence);
        self.properties.raw_key_bytes += key.len() as u64;
        self.properties.raw_value_bytes += value.len() as u64;
        self.meta.kv_digest = self.meta.kv_digest.wrapping_add(digest);
        self.data.add(key, sequence, kind, value);
        if new_key {
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
        }
        self.last_sequence = sequence;
        let room = if key.len() >= LONG_KEY_BYTES { LONG_KEY_FANOUT * key.len() } else { 0 };
        if self.data.estimated_bytes() >= self.layout.block_bytes.max(room)
            || self.data.len() >= usize::from(u16::MAX)
        {
            self.finish_data_block()?;
        }
        Ok(())
    }

    /// Ends the block of the last entry and returns its location.
    pub fn end_block(&mut self) -> Result<Handle> {
        self.finish_data_block()?;
        Ok(self.pending.unwrap_or_default())
    }

    fn finish_data_block(&mut self) -> Result<()> {
        if self.data.is_empty() {
            return Ok(());
        }
        let entries = self.data.len() as u64;
        if self.data_deletes >= DENSE_DELETES || self.data_deletes * DENSE_DIVISOR >= entries {
            self.properties.tombstone_dense_blocks += 1;
        }
        self.data_deletes = 0;
        self.properties.data_blocks += 1;
        let start = self.buffer.len();
        self.data.finish_into(&mut self.buffer)?;
        let raw_len = self.buffer.len() - start;
        if let Some(keys) = &mut self.keys {
            keys.count_data_block(raw_len);
        }
        let is_futile = self.layout.role == Role::Blob
            && raw_len <= self.uncompressed_bytes_max
            && self.uncompressed_run > INCOMPRESSIBLE_RUN
            && !self.uncompressed_run.is_multiple_of(INCOMPRESSIBLE_RUN);
        let codec = if is_futile { Codec::None } else { self.layout.codec };
        let handle = self.seal_block(start, BlockKind::Data, codec)?;
        (self.uncompressed_run, self.uncompressed_bytes_max) = match handle.len < raw_len as u64 {
            true => (0, 0),
            false => {
                (self.uncompressed_run.wrapping_add(1), self.uncompressed_bytes_max.max(raw_len))
            }
        };
        self.pending = Some(handle);
        Ok(())
    }

    /// Adds a data block to the index. A full index partition ends only where the user key changes, so that a user key
    /// is never split across partitions.
    fn add_index_entry(&mut self, handle: Handle, next: Option<(&[u8], bool)>) -> Result<()> {
        match next {
            Some((_, false)) => self.index.add_handle(&self.last_key, self.last_sequence, handle),
            Some((next, true)) => {
                let separator = shortest_separator(&self.last_key, next);
                self.index.add_handle(&separator, SEQUENCE_BELOW_ALL, handle);
            }
            None => self.index.add_handle(&self.last_key, SEQUENCE_BELOW_ALL, handle),
        }
        // Long keys have larger blocks, which must not make the partitions cover more data.
        let (weight, blocks_min) = match self.last_key.len() {
            ..LONG_KEY_BYTES => (1, 0),
            long => (2 * long / LONG_KEY_BYTES, LONG_KEY_FANOUT),
        };
        let full = self.index.estimated_bytes() * weight >= self.layout.index_partition_bytes
            && self.index.len() >= blocks_min;
        if next.is_none_or(|(_, new_key)| new_key && full) {
            let counts = std::mem::replace(&mut self.counts, PartitionCounts::EMPTY);
            let keys = self.write_key_block()?;
            self.partitions.push(Partition {
                keys,
                index: self.index.finish()?,
                filter: filter::build(&self.hashes, self.layout.filter_bits_per_key)?,
                last_key: self.last_key.clone(),
                entries: counts.entries,
                min_sequence: counts.min_sequence,
                max_sequence: counts.max_sequence,
            });
            self.hashes.clear();
        }
        Ok(())
    }

    /// Writes the key block of the partition that has just ended, if it gets one.
    fn write_key_block(&mut self) -> Result<Option<KeyBlock>> {
        let Some(keys) = &mut self.keys else { return Ok(None) };
        let (head_bytes, Some(raw)) = (keys.head_bytes, keys.finish()?) else { return Ok(None) };
        let handle = self.write_block(&raw, BlockKind::Data, self.layout.codec)?;
        Ok(Some(KeyBlock { handle, head_bytes }))
    }

    fn write_block(&mut self, raw: &[u8], kind: BlockKind, codec: Codec) -> Result<Handle> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(raw);
        self.seal_block(start, kind, codec)
    }

    /// Compresses the block that fills the buffer from `start` on, if that pays, and appends its trailer.
    fn seal_block(&mut self, start: usize, kind: BlockKind, codec: Codec) -> Result<Handle> {
        let raw = &self.buffer[start..];
        if raw.len() > BLOCK_RAW_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "block",
                size: raw.len() as u64,
                limit: BLOCK_RAW_BYTES_MAX as u64,
            });
        }
        let raw_len = u32::try_from(raw.len()).unwrap_or(u32::MAX);
        let compressed = match codec {
            Codec::Lz4 => Some(lz4_flex::block::compress(raw)),
            Codec::None => None,
        };
        // If compression saves less than an eighth, decompression costs more than it gains.
        let codec = match compressed.filter(|small| small.len() < raw.len() - raw.len() / 8) {
            Some(small) => {
                self.buffer.truncate(start);
                self.buffer.extend_from_slice(&small);
                Codec::Lz4
            }
            None => Codec::None,
        };
        let payload = &self.buffer[start..];
        let handle = Handle { offset: self.written + start as u64, len: payload.len() as u64 };
        let trailer = trailer(payload, kind, codec, raw_len, self.meta.uid, handle.offset);
        self.buffer.extend_from_slice(&trailer);
        if self.buffer.len() >= WRITE_BYTES {
            self.write_buffer()?;
        }
        Ok(handle)
    }

    fn write_buffer(&mut self) -> Result<()> {
        self.file.write_all_at(&self.buffer, self.written).context("write", &self.path)?;
        // Start writeback now, so that the next sync has little to do.
        self.file.hint_write_back(self.written, self.buffer.len() as u64);
        self.digester.update(&self.buffer);
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        if self.written - self.synced >= SYNC_BYTES {
            perf::time(Count::SyncNanos, || self.file.sync_data()).context("sync", &self.path)?;
            self.synced = self.written;
        }
        Ok(())
    }

    /// Completes and syncs the file. The caller must sync the directory.
    ///
    /// # Panics
    /// If no entry was added.
    pub fn finish(mut self) -> Result<TableMeta> {
        assert!(self.meta.entries > 0, "table {} has no entries", self.path.display());
        self.finish_data_block()?;
        if let Some(handle) = self.pending.take() {
            self.add_index_entry(handle, None)?;
        }
        let data_end = self.written + self.buffer.len() as u64;
        let partitions = std::mem::take(&mut self.partitions);
        let mut filters = Vec::with_capacity(partitions.len());
        for partition in &partitions {
            filters.push(self.write_block(&partition.filter, BlockKind::Filter, Codec::None)?);
        }
        let mut top = Vec::with_capacity(partitions.len());
        for (partition, filter) in partitions.into_iter().zip(filters) {
            let index = self.write_block(&partition.index, BlockKind::Index, Codec::None)?;
            top.push(TopEntry {
                last_key: partition.last_key,
                index,
                filter,
                entries: partition.entries,
                min_sequence: partition.min_sequence,
                max_sequence: partition.max_sequence,
                keys: partition.keys,
            });
        }
        let top = top::encode(&top, self.layout.formats);
        let top = self.write_block(&top, BlockKind::Top, Codec::None)?;
        self.meta.largest = InternalKey {
            user_key: std::mem::take(&mut self.last_key),
            sequence: self.last_sequence,
        };
        self.meta.superseded = self.superseded_at.len() as u64;
        self.meta.superseded_at = quantiles(std::mem::take(&mut self.superseded_at));
        let properties = Properties {
            entries: self.meta.entries,
            deletes: self.meta.deletes,
            smallest: self.meta.smallest.clone(),
            largest: self.meta.largest.clone(),
            min_sequence: self.meta.min_sequence,
            max_sequence: self.meta.max_sequence,
            kv_digest: self.meta.kv_digest,
            superseded: self.meta.superseded,
            superseded_at: self.meta.superseded_at,
            blob_uses: self.meta.blob_uses.clone(),
            ..self.properties.clone()
        };
        let properties =
            self.write_block(&properties.encode(), BlockKind::Properties, Codec::None)?;
        let offset = self.written + self.buffer.len() as u64;
        self.meta.len = offset + FOOTER_BYTES as u64;
        let footer = Footer {
            formats: self.layout.formats,
            uid: self.meta.uid,
            file_len: self.meta.len,
            top,
            properties,
            data_end,
        };
        self.buffer.extend_from_slice(&footer.encode()?);
        self.write_buffer()?;
        assert_eq!(self.written, self.meta.len, "length of {} as written", self.path.display());
        self.meta.digest = self.digester.finish();
        perf::time(Count::SyncNanos, || self.file.sync_all()).context("sync", &self.path)?;
        Ok(self.meta)
    }
}

/// Returns the 8-quantiles of `values`, or zeros if there are no values.
fn quantiles(mut values: Vec<u64>) -> [u64; QUANTILES] {
    values.sort_unstable();
    std::array::from_fn(|i| {
        // The i-th quantile is reached once (i + 1) eighths of the values are at or below the floor.
        let rank = (values.len() * (i + 1)).div_ceil(QUANTILES).saturating_sub(1);
        values.get(rank).copied().unwrap_or(0)
    })
}

const _: () = assert!(TRAILER_BYTES == 16, "FORMAT.md says so");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sstable::sample::sample;

    #[test]
    fn long_keys_take_little_memory_and_little_space_in_the_index() {
        for length in [LONG_KEY_BYTES, 4_096] {
            // Consecutive numbers leave no room for a short separator.
            let keys =
                Vec::from_iter((0..1_024).map(|it| format!("{it:04}{}", "k".repeat(length - 4))));
            let table =
                sample(FileNumber(1), 0, &Vec::from_iter(keys.iter().map(String::as_bytes)));
            let bytes = (keys.len() * length) as u64;
            assert!(table.memory() < bytes / 50, "{} bytes in memory", table.memory());
            assert!(table.meta().len < bytes + bytes / 8, "{} bytes on disk", table.meta().len);
        }
    }

    #[test]
    fn quantiles_never_overestimate_garbage() {
        assert_eq!(quantiles(vec![]), [0; 8], "nothing superseded");
        assert_eq!(quantiles((1..=8).collect()), [1, 2, 3, 4, 5, 6, 7, 8], "one each");
        assert_eq!(quantiles(vec![5]), [5; 8], "one value");
        let of_three = quantiles(vec![10, 20, 30]);
        for floor in [0, 10, 20, 30, 40] {
            let really = [10, 20, 30].iter().filter(|v| **v <= floor).count();
            let passed = of_three.iter().filter(|q| **q <= floor).count();
            assert!(3 * passed / 8 <= really, "floor {floor}: {passed} eighths, really {really}");
        }
    }
}
