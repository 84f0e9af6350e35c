//! The jobs of [`LogWriter`](crate::LogWriter) and [`LogReader`](crate::LogReader), and their results.
//!
//! Log jobs must run in order, on one owner. Fetches may run in any order.

use std::sync::Arc;

use raft_core::{
    Ballot, Entry, FetchFor, FetchId, LogIndex, LogPos, PersistSeq, Quarantine, SnapshotMeta,
    WriteOp,
};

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
    /// Starts a new segment, so that a later `Compact` can remove all earlier entries from the disk. It is skipped if the disk is
    /// full, and no result is reported.
    Roll,
}

impl LogJob {
    /// Returns the sequence number that [`LogDone::Persisted`] reports, if the job has one.
    #[must_use]
    #[inline]
    pub const fn seq(&self) -> Option<PersistSeq> {
        match self {
            Self::Write(write) => Some(write.seq),
            Self::Compact { .. } | Self::Roll => None,
            Self::Install { seq, .. } | Self::Quarantine { seq, .. } => Some(*seq),
        }
    }

    /// Returns the number of entries to append.
    #[inline]
    pub fn entries(&self) -> usize {
        match self {
            Self::Write(write) => write.append.len(),
            Self::Compact { .. } | Self::Install { .. } | Self::Quarantine { .. } | Self::Roll => 0,
        }
    }

    /// Returns the new ballot, if any.
    #[must_use]
    #[inline]
    pub const fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Write(write) => write.ballot,
            Self::Install { ballot, .. } => *ballot,
            Self::Compact { .. } | Self::Quarantine { .. } | Self::Roll => None,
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
    /// The log is damaged.
    #[error("{reason}")]
    Damaged {
        /// The file and the location of the damage.
        reason: String,
    },
}
