//! The write-ahead log of a store in [`Mode::Wal`](crate::Mode::Wal): a journal of batches in the directory `wal`.
//!
//! Each batch is one record, numbered consecutively. A segment's head records how many batches precede it, so a gap in
//! the log is detected.
//!
//! * `batch`: the encoding of a batch.
//! * `queue`: orders concurrent writers, independently of logs and stores.
//! * `pruner`: removes segments whose batches are all in tables.
//!
//! This module does not depend on the store, which writes the log (`store/write/group_commit.rs`) and replays it
//! (`store/write/replay.rs`).

pub(crate) mod batch;
pub(crate) mod pruner;
pub(crate) mod queue;
#[cfg(test)]
mod queue_tests;

use std::path::{Path, PathBuf};

pub use batch::{MAX_BATCH_BYTES, SequenceNumbers, WriteBatch};

use lsm_table::error::{IoContext, Result};
use lsm_table::vfs::Vfs;

use crate::histogram::Distribution;
use crate::journal::record::{RecordHeader, kind};

/// The durability that a batch must reach before its write returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The batch is synced to disk and survives a power loss.
    Sync,
    /// The batch is written to the operating system and survives a process crash. After a power loss, a prefix of the
    /// buffered batches remains, without gaps.
    Buffered,
}

/// Write-ahead log metrics since the store was opened.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct WalMetrics {
    /// Bytes of records in all segments.
    pub bytes: u64,
    /// Segments started.
    pub segments: u64,
    /// Rollovers in which a write had to wait for the new segment to be prepared, or for the sync of the last segment
    /// but one.
    pub segments_late: u64,
    /// Writes that had to wait for space to be preallocated.
    pub reserved_late: u64,
    /// Sync latency in microseconds. Empty with [`Executor::Inline`](crate::Executor::Inline), which has no clock.
    pub sync_micros: Distribution,
    /// The number of batches made durable per sync.
    pub batches_synced: Distribution,
}

/// Returns the log directory within a store's directory.
pub(crate) fn directory(dir: &Path) -> PathBuf {
    dir.join("wal")
}

/// Returns the number of the batch before a record, and the record's own sequence numbers. Returns `None` unless the
/// record is a valid batch or segment head.
pub(crate) fn starts_at(header: RecordHeader, payload: &[u8]) -> Option<(u64, SequenceNumbers)> {
    match header.kind {
        kind::HEAD => {
            Some((u64::from_le_bytes(payload.try_into().ok()?), SequenceNumbers::default()))
        }
        kind::BATCH => Some((header.sequence.checked_sub(1)?, batch::decode(payload).ok()?.0)),
        _ => None,
    }
}

/// Returns whether a store's directory has a log. Such a store must not be opened without it.
pub(crate) fn exists(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
    let dir = directory(dir);
    vfs.exists(&dir).context("look for", &dir)
}
