//! The jobs that consensus issues, and their results. All are plain owned data.
//!
//! ```text
//!   LogJob      ──► LogWriter        ──► LogDone
//!   ApplyJob    ──► Applier          ──► ApplyDone, responses
//!   FetchJob    ──► LogReader        ──► FetchDone
//!   SnapshotJob ──► SnapshotReceiver ──► SnapshotNews, requests to a peer
//! ```
//!
//! Log jobs and apply jobs must each run in order, on one owner. Fetches may run in any order.
//!
//! `W` is an opaque handle to a waiting caller: a one-shot channel in the server, a token in the simulation.

use std::sync::Arc;

use kv_types::{Response, WireError};
use raft_core::{
    Ballot, Entry, FetchFor, FetchId, LogIndex, LogPos, NodeId, PersistSeq, Quarantine,
    SnapshotMeta, WriteOp,
};

use crate::level::Level;

/// The result of a request.
pub type Answer = Result<Response, WireError>;

/// A job for the log writer.
#[derive(Clone, Debug)]
pub enum LogJob {
    /// Persists entries and the ballot.
    Write(WriteOp),
    /// Allows the log to discard some or all of a prefix. No result is reported.
    Compact {
        /// The last entry that may be discarded.
        upto: LogPos,
    },
    /// Durably resets the log, so that it starts after a snapshot.
    Install {
        /// The sequence number of this write.
        seq: PersistSeq,
        /// The new ballot, if it has changed. It is persisted first.
        ballot: Option<Ballot>,
        /// The snapshot that the log starts after.
        meta: SnapshotMeta,
    },
    /// Persists that the node enters or leaves quarantine.
    Quarantine {
        /// The sequence number of this write.
        seq: PersistSeq,
        /// The quarantine state for the next start.
        quarantine: Option<Quarantine>,
    },
}

impl LogJob {
    /// Returns the sequence number that [`LogDone::Persisted`] reports, if the job has one.
    #[must_use]
    #[inline]
    pub const fn seq(&self) -> Option<PersistSeq> {
        match self {
            Self::Write(write) => Some(write.seq),
            Self::Compact { .. } => None,
            Self::Install { seq, .. } | Self::Quarantine { seq, .. } => Some(*seq),
        }
    }

    /// Returns the number of entries to append.
    #[inline]
    pub fn entries(&self) -> usize {
        match self {
            Self::Write(write) => write.append.len(),
            Self::Compact { .. } | Self::Install { .. } | Self::Quarantine { .. } => 0,
        }
    }

    /// Returns the new ballot, if any.
    #[must_use]
    #[inline]
    pub const fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Write(write) => write.ballot,
            Self::Install { ballot, .. } => *ballot,
            Self::Compact { .. } | Self::Quarantine { .. } => None,
        }
    }
}

/// The result of a batch of [`LogJob`]s.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogDone {
    /// The jobs are durable.
    Persisted {
        /// The sequence number of the last one.
        upto: PersistSeq,
    },
    /// A write or sync failed, so the contents of the file are unknown. It is never retried: the node stops.
    Failed {
        /// The operation, the file and the cause.
        reason: String,
    },
}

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
    /// The state machine has failed, and the node stops. The job's waiters got [`WireError::Storage`], which means that the
    /// outcome is unknown.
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
    pub revision: u64,
    /// The hash over everything applied; equal on all nodes at equal `index`.
    pub state_hash: u64,
    /// Cluster time in milliseconds.
    pub cluster_time_ms: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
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

/// A job that loads old entries, off the log and consensus threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchJob {
    /// The id of the request.
    pub id: FetchId,
    /// The consumer of the entries.
    pub purpose: FetchFor,
    /// The first index.
    pub lo: LogIndex,
    /// The last index.
    pub hi: LogIndex,
    /// The limit on the total size of the bodies. At least one entry is loaded.
    pub max_bytes: usize,
}

/// The result of a [`FetchJob`].
#[derive(Clone, Debug)]
pub struct FetchDone {
    /// The id of the job.
    pub id: FetchId,
    /// The purpose of the job.
    pub purpose: FetchFor,
    /// At least one entry, consecutive from the requested index.
    pub result: Result<Arc<[Entry]>, FetchError>,
}

/// An error from loading entries.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// The entries are not in the log. A later attempt may succeed.
    #[error("the entries are not in the log")]
    Unavailable,
    /// The log cannot be read, and the node stops.
    #[error("{reason}")]
    Storage {
        /// The file, the offset and the cause.
        reason: String,
    },
    /// The log is damaged. See `ReplicaFailure::Damaged`.
    #[error("{reason}")]
    Damaged {
        /// The file and the location of the damage.
        reason: String,
    },
}

/// A job for the snapshot receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotJob {
    /// Fetches a snapshot, superseding any earlier request.
    Fetch {
        /// The id of the request.
        id: FetchId,
        /// The node to fetch from.
        from: NodeId,
        /// The index that the snapshot must cover.
        at_least: LogIndex,
    },
    /// Discards the snapshot of a request.
    Discard {
        /// The id of the request.
        id: FetchId,
    },
    /// Deletes any partial or staged snapshot, because the node has caught up through the log.
    Clear,
}

/// The progress or result of a [`SnapshotJob::Fetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotNews {
    /// The position of the snapshot is known.
    Progress {
        /// The id of the request.
        id: FetchId,
        /// The last index it covers.
        at: LogIndex,
    },
    /// The snapshot is complete, verified and durable, next to the engine.
    Staged {
        /// The id of the request.
        id: FetchId,
        /// The metadata from the sender.
        meta: SnapshotMeta,
        /// The number of bytes received for this request.
        bytes: u64,
    },
    /// The transfer failed. The received part is kept, so that the next request can resume.
    Failed {
        /// The id of the request.
        id: FetchId,
        /// The cause.
        reason: String,
    },
}
