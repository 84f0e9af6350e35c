//! [`OpenError`]: the reasons why a node cannot start on a directory.

use std::{io, path::PathBuf};

use kv_state::{ApplyError, identity::IdentityError};
use lsm_store::small_file::SmallFileError;
use raft_core::{LogIndex, LogPos, NodeId, StartError};
use raft_log::FetchError;

/// An error that prevents a replica from starting.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An operation on the data directory failed.
    #[error("cannot {operation} data directory {dir}: {source}")]
    Directory {
        /// The operation that failed.
        operation: &'static str,
        /// The directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error("data directory {dir} is in use by another process: stop it first")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory does not belong to this node.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The pinned peers cannot be read.
    #[error(transparent)]
    Peers(#[from] SmallFileError),
    /// The engine or the log cannot be opened. For corruption, the error names the file and offset.
    #[error(transparent)]
    Storage(#[from] lsm_store::Error),
    /// The log cannot be read back.
    #[error("the log cannot be replayed: {0}")]
    Replay(#[from] FetchError),
    /// The state machine cannot start from the contents of the engine and the log.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The log begins after a snapshot that the engine does not have.
    #[error(
        "the log in {dir} begins after index {}, but the tables end at index {applied}, and the snapshot between them is missing or incomplete", base.index
    )]
    SnapshotMissing {
        /// The data directory.
        dir: PathBuf,
        /// The position before the first entry of the log.
        base: LogPos,
        /// The last index that the engine holds.
        applied: LogIndex,
    },
    /// The log, the engine and the configuration are inconsistent.
    #[error(transparent)]
    Consensus(#[from] StartError),
    /// Data is damaged, and no other node has a copy.
    #[error(
        "{damage}; no other voter has the data, so this node does not set it aside: restore a backup, or save what is readable with `lsmctl repair {store} NEW_DIR --accept-loss`"
    )]
    OnlyCopy {
        /// The error that revealed the damage.
        damage: Box<Self>,
        /// The engine's directory.
        store: PathBuf,
    },
    /// Both the log and the ballot file are damaged.
    #[error(
        "{damage}; its promises to the other nodes are lost too, since BALLOT is missing or damaged, so it must not come back under its id: remove it with `kvctl members remove {node}`, then add a new one with `kvctl members add {addresses}`, which prints the command that starts it in an empty directory"
    )]
    BallotLost {
        /// The error that revealed the damage.
        damage: Box<Self>,
        /// The id of this node.
        node: NodeId,
        /// The node's peer and client addresses.
        addresses: String,
    },
}
