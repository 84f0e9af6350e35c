//! Reads values from a blob file, and validates the references to them.
//!
//! A block that is stored uncompressed would be in the block cache exactly as it is in the page cache. It is therefore left to the
//! page cache, where the system can read that without blocking. Each such read verifies the checksum.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::{CacheKind, Cached};
use crate::error::{Error, Result};
use crate::internal_key::Kind;
use crate::sstable::blob::Reference;
use crate::sstable::block::{self, Block};
use crate::sstable::format::{BlockKind, Handle};
use crate::sstable::reader::Table;

/// Larger blocks go through the block cache, whose readers share one copy instead of making their own.
const COPIED_BYTES_MAX: u64 = 64 << 10;

/// Returns whether reading the value from the page cache takes no more than a short copy.
const fn is_cheap_to_reread(reference: &Reference<'_>) -> bool {
    reference.value_len as u64 <= reference.block.len && reference.block.len <= COPIED_BYTES_MAX
}

impl Table {
    /// Returns the id by which references name this file.
    pub const fn blob_id(&self) -> u64 {
        self.uid_fold
    }

    /// Parses and validates a data or index block that was read from this table.
    pub(super) fn parse(&self, raw: Arc<[u8]>, handle: Handle, kind: BlockKind) -> Result<Block> {
        let block = Block::parse(raw, kind, &self.path, handle.offset)?;
        block.check_references(&self.meta.blob_uses)?;
        Ok(block)
    }

    /// Returns the value that the entry with this reference and sequence number stands for. `fill` allows caching it.
    ///
    /// # Errors
    /// `Io`; `Corruption` if the block is damaged or holds another value.
    pub fn value(&self, reference: &Reference<'_>, sequence: u64, fill: bool) -> Result<Bytes> {
        let (block, id) = (reference.block, self.id(reference.block, CacheKind::Data));
        let cached = if fill && is_cheap_to_reread(reference) {
            self.cache.peek(id).map_or_else(|| self.read_through_page_cache(block), Ok)?
        } else {
            self.cache
                .get(id, fill, || Ok(Cached::Block(self.read(block, BlockKind::Data)?, None)))?
        };
        self.value_in(cached, reference, sequence)
    }

    /// Reads a block, and caches it only if [`Table::value_in_memory`] could not find it in the page cache later.
    fn read_through_page_cache(&self, block: Handle) -> Result<Cached> {
        let mut attempt = Ok(false);
        let raw = self.read_by(block, BlockKind::Data, |buf, offset| {
            attempt = self.file.read_cached_at(buf, offset);
            if matches!(attempt, Ok(true)) { Ok(()) } else { self.file.read_exact_at(buf, offset) }
        })?;
        let item = Cached::Block(raw, None);
        if attempt.is_err() {
            self.cache.insert(self.id(block, CacheKind::Data), item.clone());
        }
        self.cache.count_miss(CacheKind::Data);
        Ok(item)
    }

    /// Reads a block if the page cache has it. Errors are left to the blocking read that follows.
    fn peek_page_cache(&self, block: Handle) -> Option<Cached> {
        let read = |buf: &mut [u8], offset| match self.file.read_cached_at(buf, offset) {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(io::ErrorKind::WouldBlock.into()),
        };
        let raw = self.read_by(block, BlockKind::Data, read).ok()?;
        self.cache.count_miss(CacheKind::Data);
        Some(Cached::Block(raw, None))
    }

    /// Like [`Table::value`], but returns `None` instead of waiting for the disk.
    pub fn value_in_memory(
        &self,
        reference: &Reference<'_>,
        sequence: u64,
    ) -> Option<Result<Bytes>> {
        let cached = match self.cache.peek(self.id(reference.block, CacheKind::Data)) {
            None if is_cheap_to_reread(reference) => self.peek_page_cache(reference.block)?,
            cached => cached?,
        };
        Some(self.value_in(cached, reference, sequence))
    }

    /// Checks on disk that the referenced block holds this very entry.
    pub fn check_value(&self, reference: &Reference<'_>, key: &[u8], sequence: u64) -> Result<()> {
        let raw = self.read(reference.block, BlockKind::Data)?;
        let found = block::find(&raw, key, sequence)
            .map_err(|e| Error::unreadable(&self.path, reference.block.offset, e))?;
        if found.is_none() {
            return Err(self.corrupt(reference.block, "the block holds the value of another key"));
        }
        self.value_in(Cached::Block(raw, None), reference, sequence).map(drop)
    }

    fn value_in(&self, cached: Cached, reference: &Reference<'_>, sequence: u64) -> Result<Bytes> {
        let Cached::Block(raw, _) = cached else { return Err(self.wrong_kind(reference.block)) };
        let entry = block::first(&raw)
            .map_err(|e| Error::unreadable(&self.path, reference.block.offset, e))?;
        let is_referenced = (entry.sequence, entry.kind) == (sequence, Kind::Value)
            && entry.value.len() == reference.value_len
            && raw.get(entry.value.clone()).is_some_and(|value| value.starts_with(reference.head));
        if !is_referenced {
            return Err(self.corrupt(reference.block, "the block is not the referenced value"));
        }
        Ok(Bytes::from_owner::<Arc<[u8]>>(raw).slice(entry.value))
    }
}
