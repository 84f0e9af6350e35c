//! [`ApplyError`]: why the state machine cannot go on.

use lsm_store::{Error, coding::DecodeError};
use raft_core::{LogIndex, LogPos};

use crate::{command::CommandError, datadir::small_file::SmallFileError, level::UnknownLevel};

/// Why the state machine cannot go on, or cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] Error),
    /// An entry is not a command this program applies.
    #[error("entry {index} of the log: {source}")]
    Command {
        /// Where.
        index: LogIndex,
        /// What is wrong with it.
        source: CommandError,
    },
    /// The cluster is at a level that this program does not know.
    #[error(transparent)]
    Level(#[from] UnknownLevel),
    /// The data directory cannot be marked with a level.
    #[error(transparent)]
    Mark(#[from] SmallFileError),
    /// Bytes in the engine are not this program's.
    #[error("{what} in the engine cannot be read: {source}")]
    Row {
        /// Which bytes.
        what: &'static str,
        /// What is wrong with them.
        source: DecodeError,
    },
    /// The rows of sessions do not belong to the engine's position.
    #[error(
        "the engine's position saw {position} changes of sessions, the rows of sessions {rows}: retries could apply twice"
    )]
    SessionsBehind {
        /// Changes according to the position.
        position: u64,
        /// Changes according to the rows.
        rows: u64,
    },
    /// The log on disk begins after a snapshot that is not there.
    #[error(
        "the log begins after index {} of term {}, but the snapshot that ends there is not complete in {dir}", at.index, at.term
    )]
    SnapshotMissing {
        /// Where it ends.
        at: LogPos,
        /// Where it should be.
        dir: String,
    },
}
