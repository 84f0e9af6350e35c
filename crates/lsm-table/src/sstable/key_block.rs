//! Key blocks: the keys of an index partition without their values, for counts and scans of keys.
//!
//! A key block has the layout of a data block, and follows the data blocks of its partition. It holds the newest entry of
//! each key, with the head of the value in place of the value or reference. It is redundant, so a partition has one only
//! if it is much smaller than the data blocks.

#![deny(clippy::indexing_slicing)]

use crate::coding::DecodeError;
use crate::error::Result;
use crate::internal_key::Kind;
use crate::sstable::blob::Reference;
use crate::sstable::block_builder::BlockBuilder;
use crate::sstable::format::Handle;

/// A key block is written if the data blocks are at least this many times as large, before compression.
const SAVING_MIN: u64 = 3;

/// The size limit of a key block, which only unusually large index partitions reach.
const BYTES_MAX: usize = 1 << 20;

/// Entries between two restart points.
const RESTART_INTERVAL: usize = 32;

/// The location of a key block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyBlock {
    /// The block itself, which follows the data blocks of its index partition.
    pub handle: Handle,
    /// The length to which values are truncated.
    pub(crate) head_bytes: usize,
}

/// Returns the kind and value that stand for a table's entry in a key block.
pub(crate) fn abridge(
    kind: Kind,
    value: &[u8],
    head_bytes: usize,
) -> std::result::Result<(Kind, &[u8]), DecodeError> {
    let (kind, value) = match kind {
        Kind::Blob => (Kind::Value, Reference::decode(value)?.head),
        Kind::Value | Kind::Delete => (kind, value),
    };
    Ok((kind, value.get(..head_bytes).unwrap_or(value)))
}

/// Collects the key block of one index partition at a time.
#[derive(Debug)]
pub(crate) struct KeyBlockBuilder {
    pub(crate) head_bytes: usize,
    block: BlockBuilder,
    /// The size of the partition's data blocks so far, before compression.
    data_bytes: u64,
}

impl KeyBlockBuilder {
    pub(crate) fn new(head_bytes: usize) -> Self {
        Self { head_bytes, block: BlockBuilder::new(RESTART_INTERVAL), data_bytes: 0 }
    }

    /// Adds the newest entry of the next key.
    pub(crate) fn add(
        &mut self,
        key: &[u8],
        sequence: u64,
        kind: Kind,
        value: &[u8],
    ) -> std::result::Result<(), DecodeError> {
        if !self.is_oversized() {
            let (kind, head) = abridge(kind, value, self.head_bytes)?;
            self.block.add(key, sequence, kind, head);
        }
        Ok(())
    }

    pub(crate) const fn count_data_block(&mut self, raw_bytes: usize) {
        self.data_bytes += raw_bytes as u64;
    }

    /// Ends the partition, and returns its key block if that is worth writing.
    pub(crate) fn finish(&mut self) -> Result<Option<Vec<u8>>> {
        let (is_complete, data_bytes) =
            (!self.is_oversized(), std::mem::take(&mut self.data_bytes));
        let raw = self.block.finish()?;
        Ok((is_complete && raw.len() as u64 * SAVING_MIN <= data_bytes).then_some(raw))
    }

    fn is_oversized(&self) -> bool {
        self.block.estimated_bytes() > BYTES_MAX
    }
}

/// Estimates whether a table with these totals would get key blocks if it were rewritten.
pub const fn would_pay(entries: u64, value_bytes: u64, head_bytes: usize) -> bool {
    value_bytes / SAVING_MIN > entries.saturating_mul(head_bytes as u64)
}
