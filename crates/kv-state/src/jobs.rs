//! The jobs of [`Applier`](crate::Applier), and their results. They must run in order, on one owner.
//!
//! `W` is an opaque handle to a waiting caller: a one-shot channel in the server, a token in the simulation.

use std::sync::Arc;

use kv_types::Revision;
use raft_core::{Entry, LogIndex, LogPos};

use crate::level::Level;

/// A job for the applier.
#[derive(Debug)]
pub enum ApplyJob<W> {
    /// Applies entries and responds to their waiters.
    Entries {
        /// Consecutive entries that are committed and locally durable.
        entries: Arc<[Entry]>,
        /// The waiting callers, sorted by index.
        waiters: Vec<ApplyWaiter<W>>,
    },
    /// Starts a flush of everything applied, so that the next start replays less of the log.
    Flush,
    /// Replaces the state with the received snapshot. The log already starts after it.
    Adopt {
        /// The last position in the snapshot.
        at: LogPos,
    },
}

/// A caller that waits for an entry to be applied.
#[derive(Debug)]
pub struct ApplyWaiter<W> {
    /// The index of the entry. Its term has already been checked.
    pub index: LogIndex,
    /// Whether to include the previous value in the response.
    pub return_previous: bool,
    /// The handle to the caller.
    pub waiter: W,
}

/// The result of an [`ApplyJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ApplyDone {
    /// The job succeeded, and its effects are visible to readers.
    Applied(Applied),
    /// The state machine has failed, and the node stops. The job's waiters got [`kv_types::Fault::Storage`], which means
    /// that the outcome is unknown.
    Failed {
        /// The cause.
        reason: String,
    },
    /// Like `Failed`, but caused by a damaged file of the engine. See `ReplicaFailure::Damaged`.
    Damaged {
        /// The file and the location of the damage.
        reason: String,
    },
}

/// A summary of the applied state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The last index that is applied and visible.
    pub index: LogIndex,
    /// The last index that has been flushed. A restart replays the log after it.
    pub durable: LogIndex,
    /// The store's revision.
    pub revision: Revision,
    /// The hash over everything applied; equal on all nodes at equal `index`.
    pub state_hash: u64,
    /// Cluster time in milliseconds.
    pub cluster_time_ms: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: Revision,
    /// The feature level that applies from the next entry on.
    pub level: Level,
    /// The time of the state in the latest backup, in milliseconds since the Unix epoch; 0 if none was recorded.
    pub backup_unix_ms: u64,
}

impl ApplyDone {
    /// Returns the cause of the failure, or an empty string on success.
    pub fn reason(&self) -> &str {
        match self {
            Self::Applied(_) => "",
            Self::Failed { reason } | Self::Damaged { reason } => reason,
        }
    }
}
