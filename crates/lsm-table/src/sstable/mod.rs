//! Sorted tables: immutable files of entries in internal-key order.
//!
//! ```text
//! ([data block]+ [key block]?)*  [filter partition]*  [index partition]*  [top block]  [properties]  [footer 96 B]
//! ```
//!
//! A lookup walks footer → top block (in memory while the table is open) → filter partition → index
//! partition → data block. `FORMAT.md` specifies the format.
//!
//! Invariants:
//! 1. Every byte of the file is covered by a checksum bound to the table's uid and the block's offset.
//! 2. Keys strictly ascend (user key ascending, sequence number descending), which is checked on write.
//! 3. A user key occurs in only one table of a level, and in only one partition of a table.
//! 4. Decoders check every length against its container. Malformed data is reported as
//!    [`Error::Corruption`](crate::error::Error::Corruption) with file and offset, never as a missing key.

pub mod blob;
pub mod block;
pub(crate) mod block_builder;
pub mod block_iter;
pub mod builder;
pub mod damage;
pub(crate) mod ends;
pub mod extent;
pub mod filter;
pub mod findings;
pub mod format;
pub mod index;
pub mod iter;
pub mod key_block;
pub mod key_index;
pub mod pieces;
pub(crate) mod present;
pub mod properties;
pub(crate) mod read_ahead;
pub mod reader;
#[cfg(any(test, feature = "testing"))]
pub mod sample;
pub(crate) mod slot;
pub mod top;
pub mod verify;

use crate::internal_key::{InternalKey, Kind};
use crate::sstable::blob::{BlobUses, Role};
use crate::types::FileNumber;

/// The number of quantiles in [`TableMeta::superseded_at`].
pub const QUANTILES: usize = 8;

/// The manifest's description of a table, duplicated in the table's footer and properties.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableMeta {
    /// The index of the store's partition (key space) that the entries belong to.
    pub partition: u8,
    /// The number in the file's name. Unlike `uid`, it may differ in a copy.
    pub number: FileNumber,
    /// Embedded in the file; its checksums are bound to it.
    pub uid: u128,
    /// Length of the file in bytes.
    pub len: u64,
    /// XXH3-128 of the whole file.
    pub digest: u128,
    /// The key of the first entry.
    pub smallest: InternalKey,
    /// The key of the last entry: the oldest version of the largest user key.
    pub largest: InternalKey,
    /// The lowest sequence number of any entry.
    pub min_sequence: u64,
    /// The highest sequence number of any entry.
    pub max_sequence: u64,
    /// The number of entries, counting every version and tombstone. Never zero.
    pub entries: u64,
    /// The number of tombstones among the entries.
    pub deletes: u64,
    /// The number of tombstones plus entries shadowed by a newer version in the same table.
    pub superseded: u64,
    /// The ascending 8-quantiles of the sequence numbers that superseded those entries (a tombstone supersedes itself),
    /// or zeros if there are none. Used to estimate the garbage at a given retention floor.
    pub superseded_at: [u64; QUANTILES],
    /// Sum of [`entry_digest`] over the entries, modulo 2^64.
    pub kv_digest: u64,
    /// The way the table stores large values.
    pub role: Role,
    /// The blob files that the entries refer to, with the bytes used in each.
    pub blob_uses: BlobUses,
}

impl TableMeta {
    /// Returns whether the description needs format version 2.
    pub fn involves_blobs(&self) -> bool {
        self.role != Role::Plain || !self.blob_uses.is_empty()
    }

    /// Returns a lower bound on the entries that can be dropped at `floor`, counting tombstones as if the table were
    /// bottommost.
    pub fn garbage_at(&self, floor: u64) -> u64 {
        let passed = self.superseded_at.iter().filter(|&&at| at != 0 && at <= floor).count() as u64;
        self.superseded * passed / QUANTILES as u64
    }
}

/// Computes the digest of one entry. Sums of digests are independent of order, so a job can check that its input equals
/// its output plus the dropped entries.
pub fn entry_digest(
    scratch: &mut Vec<u8>,
    key: &[u8],
    sequence: u64,
    kind: Kind,
    value: &[u8],
) -> u64 {
    scratch.clear();
    scratch.extend_from_slice(&(key.len() as u64).to_le_bytes());
    scratch.extend_from_slice(key);
    scratch.extend_from_slice(&sequence.to_le_bytes());
    scratch.push(kind as u8);
    if value.len() >= crate::memtable::LARGE_BYTES {
        return crate::checksum::hash_pair(scratch, value);
    }
    scratch.extend_from_slice(value);
    crate::checksum::hash(scratch)
}
