//! The protocol by which a node fetches a snapshot, when the entries it needs are no longer in the log.
//!
//! ```text
//! receiver                                          sender
//!   │ Describe { at_least, begun } ──────────────────► creates a snapshot, or reuses one
//!   │◄──────────── Description { id, position, … }     │
//!   │ Read { id, table 0: the store's description } ──►│
//!   │ Read { id, table, offset } ─────────────────────►│   sequentially, from the last offset
//!   │◄──────────────────── Chunk { bytes, digest }     │
//! ```
//!
//! The receiver requests every chunk, so it can resume after a disconnect or a restart of either process, as long as the
//! sender still has the snapshot.

use bytes::Bytes;
use raft_core::{LogIndex, LogPos, NodeId};
use serde::{Deserialize, Serialize};

/// The table id of the store's description, which lists the other tables.
pub const DESCRIPTION_TABLE: u128 = 0;

/// A request from the receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotAsk {
    /// Describes a snapshot, creating one if none is suitable.
    Describe {
        /// The index that the snapshot must cover.
        at_least: LogIndex,
        /// A snapshot that the receiver has partly fetched, and would prefer to resume.
        begun: Option<u128>,
    },
    /// Reads a chunk of a table.
    Read {
        /// The snapshot.
        snapshot: u128,
        /// The table, or [`DESCRIPTION_TABLE`].
        table: u128,
        /// The offset of the first byte.
        offset: u64,
        /// The maximum chunk size. A shorter chunk does not imply the end of the table.
        max_bytes: u32,
    },
}

/// The response to a [`SnapshotAsk`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotPart {
    /// The response to `Describe`.
    Description(SnapshotDescription),
    /// The response to `Read`.
    Chunk(SnapshotChunk),
}

/// The metadata of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotDescription {
    /// The id to pass to `Read`.
    pub id: u128,
    /// The last log entry that the snapshot covers.
    pub pos: LogPos,
    /// The membership at that entry, encoded with [`raft_core::codec`].
    pub membership: Bytes,
    /// The index of the entry that established the membership.
    pub membership_at: LogIndex,
    /// The size of [`DESCRIPTION_TABLE`] in bytes.
    pub description_bytes: u64,
}

/// A chunk of a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// At least one byte, starting at the requested offset.
    pub bytes: Bytes,
    /// The XXH3-64 of the bytes. The seed is the lower half of the table id plus the offset, so a misplaced chunk fails
    /// verification.
    pub digest: u64,
}

/// The error for a [`SnapshotAsk`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum SnapshotRefusal {
    /// The node is busy, or cannot create a snapshot now. A retry may succeed.
    #[error("node {node} has no snapshot now: {reason}")]
    NotNow {
        /// The node that reports the error.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// The snapshot or the requested part does not exist, or no longer does. Start again with `Describe`.
    #[error("node {node} has no such snapshot any more")]
    Unknown {
        /// The node that reports the error.
        node: NodeId,
    },
    /// A file of the snapshot is damaged.
    #[error("the snapshot of node {node} is damaged and not sent: {reason}")]
    Damaged {
        /// The node that reports the error.
        node: NodeId,
        /// The file and the damage.
        reason: String,
    },
}
