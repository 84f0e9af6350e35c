//! Digests of stored rows, which nodes compare to detect divergence.
//!
//! A scan covers one *slice*: the rows from a cursor on, up to a fixed number of bytes. The result depends only on the
//! live rows at the index of the command, not on flushes, compactions or snapshots. All nodes of a feature level must
//! compute the same digest, so **any change to what is hashed needs a new level**.
//!
//! ```text
//! cursor   section u8 | key        empty: the first row of the first section
//! ```
//!
//! Sessions are excluded, because each node writes them when it flushes. So are history and its timeline, which each
//! node discards at its own pace.

use std::ops::Bound;

use bytes::Bytes;
use lsm_store::{Error, FillCache, Iter, IterOptions, PartitionId, View};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    command::{RowScan, StateCheck},
    model::{
        access::ACCESS_PREFIX,
        lease::{KEY_PREFIX, LEASE_PREFIX},
        partitions::{DATA, META},
        row::RowHeader,
    },
};

/// The size of a slice.
const SLICE_BYTES: usize = 16 << 20;
/// The cost of a row in addition to its key and value, which limits the number of rows in a slice.
const ROW_OVERHEAD_BYTES: usize = 128;

/// A range of rows that is identical on all nodes.
struct Section {
    partition: PartitionId,
    start: &'static [u8],
    end: Bound<&'static [u8]>,
}

const SECTIONS: [Section; 4] = [
    Section {
        partition: META,
        start: &[ACCESS_PREFIX],
        end: Bound::Excluded(&[ACCESS_PREFIX + 1]),
    },
    Section { partition: META, start: &[LEASE_PREFIX], end: Bound::Excluded(&[LEASE_PREFIX + 1]) },
    Section { partition: META, start: &[KEY_PREFIX], end: Bound::Excluded(&[KEY_PREFIX + 1]) },
    // A client's key is never empty.
    Section { partition: DATA, start: &[0], end: Bound::Unbounded },
];

/// An applied command of the divergence check.
#[derive(Clone, Debug)]
pub enum Checked {
    /// A report, with this node's state hash right after it.
    Report {
        /// The log index of the command.
        index: u64,
        /// The state hash of this node.
        hash: u64,
        /// The report.
        check: StateCheck,
    },
    /// A request to scan rows.
    Scan(Slice),
}

/// The rows to hash for a [`RowScan`]. It pins their versions until it is dropped.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The command.
    pub scan: RowScan,
    /// The state right after the command.
    pub(crate) view: View,
    pub(crate) state_hash: u64,
}

/// The result of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digest {
    /// A hash of the rows and the state hash.
    pub hash: u64,
    /// The cursor of the next slice; empty after the last one.
    pub next: Bytes,
}

impl Slice {
    /// Returns the log index of the command.
    pub fn index(&self) -> u64 {
        self.view.position().index
    }

    /// Hashes the rows. Blocks on the disk.
    ///
    /// # Errors
    /// A read of the engine failed.
    pub fn digest(&self) -> Result<Digest, Error> {
        self.digest_up_to(SLICE_BYTES)
    }

    pub(crate) fn digest_up_to(&self, mut budget: usize) -> Result<Digest, Error> {
        let (&first, key) = self.scan.start.split_first().unwrap_or((&0, &[]));
        let options = IterOptions::default().fill_cache(FillCache::Never);
        let mut hasher = Xxh3::with_seed(self.state_hash);
        for (number, Section { partition, start, end }) in (0..).zip(SECTIONS).skip(first.into()) {
            let mut rows = self.view.iter_with(partition, Bound::Included(start), end, options)?;
            let mut has_row = if number == first { rows.seek(key) } else { rows.seek_to_first() }?;
            while has_row {
                if budget == 0 {
                    let next = [&[number], rows.key()].concat().into();
                    return Ok(Digest { hash: hasher.digest(), next });
                }
                budget = budget.saturating_sub(hash_row(&mut hasher, partition, &rows));
                has_row = rows.next()?;
            }
        }
        Ok(Digest { hash: hasher.digest(), next: Bytes::new() })
    }
}

/// Hashes the current row and returns its cost.
fn hash_row(hasher: &mut Xxh3, partition: PartitionId, row: &Iter) -> usize {
    let mut value = row.value();
    // The sequence numbers of `meta` differ between nodes. A malformed row is hashed as it is, so that it stands out.
    if partition == DATA
        && let Ok((header, layout)) = RowHeader::decode(value)
    {
        for number in [row.sequence().0, header.create_revision.0, header.version, header.lease.0] {
            hasher.update(&number.to_le_bytes());
        }
        value = &value[layout.at..];
    }
    for bytes in [row.key(), value] {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    }
    ROW_OVERHEAD_BYTES + row.key().len() + value.len()
}
