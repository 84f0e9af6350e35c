//! The jobs that consensus hands out, and what is reported of them: owned values, plain data.
//!
//! ```text
//!   LogJob      ──► LogWriter        ──► LogDone
//!   ApplyJob    ──► Applier          ──► ApplyDone, answers
//!   FetchJob    ──► LogReader        ──► FetchDone
//!   SnapshotJob ──► SnapshotReceiver ──► SnapshotNews, questions to a peer
//! ```
//!
//! Log jobs and apply jobs are each done in the order they came out, by one owner. Fetches may be done in any order.
//!
//! `W` names a caller who waits: a one-shot channel in the server, a token in the simulation. Nobody here looks inside.

use std::sync::Arc;

use kv_types::{Response, WireError};
use raft_core::{
    Ballot, Entry, FetchFor, FetchId, LogIndex, LogPos, NodeId, PersistSeq, Quarantine,
    SnapshotMeta, WriteOp,
};

use crate::level::Level;

/// What a caller is told.
pub type Answer = Result<Response, WireError>;

/// What the log is to do, in the order of consensus' effects.
#[derive(Clone, Debug)]
pub enum LogJob {
    /// Make this durable.
    Write(WriteOp),
    /// Entries up to here are needed no more: they may go, some or all. Nothing is reported.
    Compact {
        /// The last of them.
        upto: LogPos,
    },
    /// Make it durable that the log is empty and begins after a snapshot.
    Install {
        /// Its number in the stream.
        seq: PersistSeq,
        /// The new ballot, if it changed; before the rest.
        ballot: Option<Ballot>,
        /// What the log begins with.
        meta: SnapshotMeta,
    },
    /// Make it durable that the node is in quarantine, or no longer is.
    Quarantine {
        /// Its number in the stream.
        seq: PersistSeq,
        /// What is to be found at the next start.
        quarantine: Option<Quarantine>,
    },
}

impl LogJob {
    /// Its number in the stream that [`LogDone::Persisted`] speaks of; `None`: it has none.
    #[must_use]
    pub const fn seq(&self) -> Option<PersistSeq> {
        match self {
            Self::Write(write) => Some(write.seq),
            Self::Compact { .. } => None,
            Self::Install { seq, .. } | Self::Quarantine { seq, .. } => Some(*seq),
        }
    }

    /// How many entries it writes.
    pub fn entries(&self) -> usize {
        match self {
            Self::Write(write) => write.append.len(),
            Self::Compact { .. } | Self::Install { .. } | Self::Quarantine { .. } => 0,
        }
    }

    /// The new ballot that it brings.
    #[must_use]
    pub const fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Write(write) => write.ballot,
            Self::Install { ballot, .. } => *ballot,
            Self::Compact { .. } | Self::Quarantine { .. } => None,
        }
    }
}

/// What became of a run of [`LogJob`]s.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogDone {
    /// Everything up to here is durable.
    Persisted {
        /// The last of them.
        upto: PersistSeq,
    },
    /// A write or a sync failed; nothing is known of the bytes. Never retried: the node stops.
    Failed {
        /// What failed: operation, file and reason.
        reason: String,
    },
}

/// Work of the applier.
#[derive(Debug)]
pub enum ApplyJob<W> {
    /// Apply these and answer who waits for them.
    Entries {
        /// Committed, durable here, consecutive.
        entries: Arc<[Entry]>,
        /// Who waits for which, by rising index.
        waiters: Vec<ApplyWaiter<W>>,
    },
    /// Bring everything applied into tables, so that less of the log is replayed at the next start.
    Flush,
    /// Become the snapshot that was received; the log begins after it already.
    Adopt {
        /// Where it stands.
        at: LogPos,
    },
}

/// Who waits for an entry.
#[derive(Debug)]
pub struct ApplyWaiter<W> {
    /// The entry's index; its term was compared.
    pub index: LogIndex,
    /// Answer with what was there before.
    pub return_previous: bool,
    /// Who waits.
    pub waiter: W,
}

/// What became of an [`ApplyJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ApplyDone {
    /// It is applied, and visible to readers.
    Applied(Applied),
    /// The state machine cannot go on; the node stops. Callers of the job got
    /// [`WireError::Storage`] (effect unknown).
    Failed {
        /// What failed.
        reason: String,
    },
    /// The same, because a file of the engine is damaged: see
    /// `ReplicaFailure::Damaged`.
    Damaged {
        /// Which, and where.
        reason: String,
    },
}

/// The state machine in numbers, after a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// Everything up to here is applied and visible.
    pub index: LogIndex,
    /// Everything up to here is in tables: a restart replays the log from the next index on.
    pub durable: LogIndex,
    /// The store's revision.
    pub revision: u64,
    /// The hash over everything applied; equal on all nodes at equal `index`.
    pub state_hash: u64,
    /// Cluster time in milliseconds.
    pub cluster_time_ms: u64,
    /// Open sessions.
    pub sessions: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
    /// The level in force from the next entry on.
    pub level: Level,
}

impl ApplyDone {
    /// Why nothing is applied any more; empty if something was.
    pub fn reason(&self) -> &str {
        match self {
            Self::Applied(_) => "",
            Self::Failed { reason } | Self::Damaged { reason } => reason,
        }
    }
}

/// Old entries to load, away from the log and consensus threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchJob {
    /// Names the request.
    pub id: FetchId,
    /// Whom they are for.
    pub purpose: FetchFor,
    /// First index.
    pub lo: LogIndex,
    /// Last index.
    pub hi: LogIndex,
    /// Limit on the sum of the bodies, in bytes; at least one entry is loaded.
    pub max_bytes: usize,
}

/// What became of a [`FetchJob`].
#[derive(Clone, Debug)]
pub struct FetchDone {
    /// From the job.
    pub id: FetchId,
    /// From the job.
    pub purpose: FetchFor,
    /// Consecutive entries from the index asked for, at least one.
    pub result: Result<Arc<[Entry]>, FetchError>,
}

/// Why entries could not be loaded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// They are not in the log now; asking again later may succeed.
    #[error("the entries are not in the log")]
    Unavailable,
    /// The log cannot be read: its file, the offset and the reason. The node stops.
    #[error("{reason}")]
    Storage {
        /// What failed.
        reason: String,
    },
    /// The log is damaged: which file, and where. See `ReplicaFailure::Damaged`.
    #[error("{reason}")]
    Damaged {
        /// What is wrong.
        reason: String,
    },
}

/// Work of the receiver of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotJob {
    /// Fetch a snapshot; it replaces an earlier request.
    Fetch {
        /// Names the request.
        id: FetchId,
        /// From this node.
        from: NodeId,
        /// It has to cover this.
        at_least: LogIndex,
    },
    /// That snapshot is not wanted.
    Discard {
        /// From the request.
        id: FetchId,
    },
    /// Whatever there is of a snapshot has no use any more: the log has brought what is in it.
    Clear,
}

/// What became of a [`SnapshotJob::Fetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotNews {
    /// It is known where the snapshot stands.
    Progress {
        /// From the request.
        id: FetchId,
        /// The last index it covers.
        at: LogIndex,
    },
    /// It is here: complete, checked and durable, beside the engine.
    Staged {
        /// From the request.
        id: FetchId,
        /// What its maker says of it.
        meta: SnapshotMeta,
        /// Bytes that were received of it for this request.
        bytes: u64,
    },
    /// It cannot be had now. What came of it is kept, for the next request to go on.
    Failed {
        /// From the request.
        id: FetchId,
        /// Why.
        reason: String,
    },
}
