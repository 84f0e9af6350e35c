//! Looks up one key in a table: the filter, the index, and then a single data block.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::internal_key::Kind;
use crate::perf::{self, Count};
use crate::read_metrics::ReadCount;
use crate::sstable::block;
use crate::sstable::filter::Filter;
use crate::sstable::format::{Handle, TRAILER_BYTES};
use crate::sstable::index::IndexPartition;
use crate::sstable::reader::Table;
use crate::sstable::reader::partitions::PartRef;
use crate::vfs::Advice;

/// The result of a lookup in one source.
#[derive(Clone, Debug)]
pub struct FoundEntry {
    /// The sequence number of the version found, at or below the requested one.
    pub sequence: u64,
    /// Tells a value from a reference, and from a tombstone, which hides the key in all older sources.
    pub kind: Kind,
    /// The value as stored, which for [`Kind::Blob`] is the encoded reference.
    pub value: Bytes,
}

/// The data block of the previous lookup, kept for reuse by the next one.
#[derive(Debug, Default)]
pub struct LastBlock {
    /// The folded uid of the table, and the offset of the block.
    place: (u64, u64),
    raw: Option<Arc<[u8]>>,
}

impl Table {
    /// Returns the newest version of `key` at or below `sequence`. `hash` is the key's
    /// [`key_hash`](crate::sstable::filter::key_hash).
    pub fn get(&self, key: &[u8], hash: u64, sequence: u64) -> Result<Option<FoundEntry>> {
        let Some((index, at)) = self.find(key, hash, sequence)? else { return Ok(None) };
        let kind = self.blocks_for(Some(sequence));
        self.with_data(&index, at, kind, true, self.file_reader(), |handle, raw| {
            self.find_in_block(handle, raw, key, sequence)
        })?
    }

    /// Like [`Table::get`], for keys in ascending order: reuses the block of the previous key if possible. `waited` is
    /// set if the lookup had to wait for the disk.
    pub fn get_next(
        &self,
        key: &[u8],
        hash: u64,
        sequence: u64,
        last: &mut LastBlock,
        waited: &mut bool,
    ) -> Result<Option<FoundEntry>> {
        let Some((index, at)) = self.find(key, hash, sequence)? else { return Ok(None) };
        let Some(handle) = index.handle(at) else { return Ok(None) };
        let place = (self.uid_fold, handle.offset);
        if let Some(raw) = last.raw.as_ref().filter(|_| last.place == place) {
            return self.find_in_block(handle, raw, key, sequence);
        }
        let read = |buf: &mut [u8], offset| {
            if matches!(self.file.read_cached_at(buf, offset), Ok(true)) {
                return Ok(());
            }
            *waited = true;
            self.file.read_exact_at(buf, offset)
        };
        let kind = self.blocks_for(Some(sequence));
        let raw = self.with_data(&index, at, kind, true, read, |_, raw| Arc::clone(raw))?;
        let found = self.find_in_block(handle, &raw, key, sequence);
        *last = LastBlock { place, raw: Some(raw) };
        found
    }

    /// Prefetches the block that may hold the newest version of `key` at or below `sequence`, unless it is in memory.
    /// Returns whether there is such a block. Filter checks count as in any lookup.
    pub fn read_soon(&self, key: &[u8], hash: u64, sequence: u64) -> Result<bool> {
        let Some((index, at)) = self.find(key, hash, sequence)? else { return Ok(false) };
        let in_memory = index.slot(at).is_some_and(|slot| slot.with(|_| ()).is_some());
        if let Some(handle) = index.handle(at).filter(|_| !in_memory) {
            let len = handle.len + TRAILER_BYTES as u64;
            self.file.advise(handle.offset, len, Advice::WillNeed);
        }
        Ok(true)
    }

    /// Returns the index partition and index of the only data block that may hold the newest version of `key` at or
    /// below `sequence`.
    #[inline]
    fn find(
        &self,
        key: &[u8],
        hash: u64,
        sequence: u64,
    ) -> Result<Option<(PartRef<'_, IndexPartition>, usize)>> {
        if self.meta.min_sequence > sequence {
            return Ok(None);
        }
        let partition = self.partition_of(key);
        let Some(top) = self.top.get(partition) else { return Ok(None) };
        perf::count(Count::Tables, 1);
        if top.min_sequence > sequence {
            return Ok(None);
        }
        perf::count(Count::Filters, 1);
        if !self.part::<Filter>(partition, top, true)?.may_contain(hash) {
            perf::count(Count::FiltersExcluded, 1);
            self.cache.counts().add(ReadCount::Excluded, 1);
            return Ok(None);
        }
        // The separator is at or above everything in the block and below everything in the next one, so
        // a search that runs off this block's end would find another user key in the next.
        let index = self.part::<IndexPartition>(partition, top, true)?;
        let at = index.find(key, sequence);
        if at < index.len() {
            return Ok(Some((index, at)));
        }
        self.cache.counts().add(ReadCount::FalsePositive, 1);
        Ok(None)
    }

    #[inline]
    pub(super) fn find_in_block(
        &self,
        handle: Handle,
        raw: &Arc<[u8]>,
        key: &[u8],
        sequence: u64,
    ) -> Result<Option<FoundEntry>> {
        let found = block::find(raw, key, sequence)
            .map_err(|e| Error::unreadable(&self.path, handle.offset, e))?;
        let count = if found.is_some() { ReadCount::Answered } else { ReadCount::FalsePositive };
        self.cache.counts().add(count, 1);
        Ok(found.map(|found| FoundEntry {
            sequence: found.sequence,
            kind: found.kind,
            value: block::value_bytes(raw, found.value),
        }))
    }
}
