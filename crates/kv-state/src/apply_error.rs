//! [`ApplyError`]: fatal errors of the state machine.

use lsm_store::{Error, small_file::SmallFileError};
use lsm_table::coding::DecodeError;
use raft_core::{LogIndex, LogPos};

use crate::{command::CommandError, level::UnknownLevel};

/// An error that stops the state machine, or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] Error),
    /// An entry cannot be decoded.
    #[error("entry {index} of the log: {source}")]
    Command {
        /// The index of the entry.
        index: LogIndex,
        /// The decoding error.
        source: CommandError,
    },
    /// The cluster is at a feature level that this release does not support.
    #[error(transparent)]
    Level(#[from] UnknownLevel),
    /// A new feature level cannot be recorded in the data directory.
    #[error(transparent)]
    Mark(#[from] SmallFileError),
    /// Data in the engine cannot be decoded.
    #[error("{what} in the engine cannot be read: {source}")]
    Row {
        /// The kind of data.
        what: &'static str,
        /// The decoding error.
        source: DecodeError,
    },
    /// The session rows do not match the engine's position.
    #[error(
        "the engine's position saw {position} changes of sessions, the rows of sessions {rows}: retries could apply twice"
    )]
    SessionsBehind {
        /// The number of session changes according to the position.
        position: u64,
        /// The number of session changes according to the rows.
        rows: u64,
    },
    /// The log starts after a snapshot that is missing or incomplete.
    #[error(
        "the log begins after index {} of term {}, but the snapshot that ends there is not complete in {dir}", at.index, at.term
    )]
    SnapshotMissing {
        /// The last position in the snapshot.
        at: LogPos,
        /// The directory that should contain it.
        dir: String,
    },
}
