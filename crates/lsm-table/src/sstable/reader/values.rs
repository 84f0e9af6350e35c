//! Reads values from a blob file, and validates the references to them.

use std::sync::Arc;

use bytes::Bytes;

use crate::cache::{CacheKind, Cached};
use crate::error::{Error, Result};
use crate::internal_key::Kind;
use crate::sstable::blob::Reference;
use crate::sstable::block::{self, Block};
use crate::sstable::format::{BlockKind, Handle};
use crate::sstable::reader::Table;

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

    /// Returns the value that the entry with this reference and sequence number stands for. `fill` adds it to the cache.
    ///
    /// # Errors
    /// `Io`; `Corruption` if the block is damaged or holds another value.
    pub fn value(&self, reference: &Reference<'_>, sequence: u64, fill: bool) -> Result<Bytes> {
        let load = || Ok(Cached::Block(self.read(reference.block, BlockKind::Data)?, None));
        let cached = self.cache.get(self.id(reference.block, CacheKind::Data), fill, load)?;
        self.value_in(cached, reference, sequence)
    }

    /// Like [`Table::value`], but returns `None` unless the value is cached.
    pub fn value_in_memory(
        &self,
        reference: &Reference<'_>,
        sequence: u64,
    ) -> Option<Result<Bytes>> {
        let cached = self.cache.peek(self.id(reference.block, CacheKind::Data))?;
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
