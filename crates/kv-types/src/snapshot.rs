//! How a node that lacks more than the log still has fetches a snapshot of the state from another.
//!
//! ```text
//! receiver                                          sender
//!   │ Describe { at_least, begun } ──────────────────► makes a snapshot, or has one
//!   │◄──────────── Description { id, position, … }     │
//!   │ Read { id, table 0: the store's description } ──►│
//!   │ Read { id, table, offset } ─────────────────────►│   one after the other, from where it stopped
//!   │◄──────────────────── Chunk { bytes, digest }     │
//! ```
//!
//! The receiver asks for every piece, so it goes on where it was after any break of the connection or end of
//! either process, as long as the sender still has that snapshot.

use bytes::Bytes;
use raft_core::{LogIndex, LogPos};
use serde::{Deserialize, Serialize};

/// The table that stands for the store's own description of its tables.
pub const DESCRIPTION_TABLE: u128 = 0;

/// What a receiver asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotAsk {
    /// Which snapshot is there? One is made if none will do.
    Describe {
        /// It has to cover this.
        at_least: LogIndex,
        /// The receiver has a part of this one, and would rather go on with it.
        begun: Option<u128>,
    },
    /// Some bytes of a table.
    Read {
        /// The snapshot.
        snapshot: u128,
        /// The table, or [`DESCRIPTION_TABLE`].
        table: u128,
        /// The first byte.
        offset: u64,
        /// Not more than this; there may be fewer though the table goes on.
        max_bytes: u32,
    },
}

/// The answer to a [`SnapshotAsk`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotPart {
    /// To `Describe`.
    Description(SnapshotDescription),
    /// To `Read`.
    Chunk(SnapshotChunk),
}

/// What consensus has to know of a snapshot, and how to ask for the rest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotDescription {
    /// Names it in every `Read`.
    pub id: u128,
    /// The last log entry it covers.
    pub pos: LogPos,
    /// The membership in force there, in the encoding of [`raft_core::codec`].
    pub membership: Bytes,
    /// The index of the entry that brought it.
    pub membership_at: LogIndex,
    /// Length of [`DESCRIPTION_TABLE`] in bytes.
    pub description_bytes: u64,
}

/// Some bytes of a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// From the offset asked for. At least one.
    pub bytes: Bytes,
    /// XXH3-64 of them. The seed is the lower half of the table's number plus the offset, so that bytes of another
    /// place do not pass.
    pub digest: u64,
}

/// Why a question about a snapshot is not answered.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum SnapshotRefusal {
    /// None can be made now, or the node is busy; asking again later may succeed.
    #[error("node {node} has no snapshot now: {reason}")]
    NotNow {
        /// Who says so.
        node: u64,
        /// Why.
        reason: String,
    },
    /// That snapshot, or that part of one, is not there, or not any more: ask for a description.
    #[error("node {node} has no such snapshot any more")]
    Unknown {
        /// Who says so.
        node: u64,
    },
    /// The snapshot cannot be sent, because a file of it is damaged: which, and where.
    #[error("the snapshot of node {node} is damaged and not sent: {reason}")]
    Damaged {
        /// Who says so.
        node: u64,
        /// The file and what is wrong with it.
        reason: String,
    },
}
