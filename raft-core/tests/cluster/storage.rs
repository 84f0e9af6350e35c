//! A test node's disk, pending writes and pending state machine jobs.
//!
//! Logs and states are complete vectors from index 1, even after compaction or a snapshot install, so that any two can
//! be compared. The core sees only the part after [`Disk::base`].

use std::sync::Arc;

use raft_core::{
    Ballot, Entry, FetchId, LogIndex, LogPos, NodeId, PersistSeq, Quarantine, SnapshotMeta, WriteOp,
};

use super::at;

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) ballot: Ballot,
    /// The position before the first entry that the core can see.
    pub(crate) base: LogPos,
    pub(crate) log: Vec<Entry>,
    pub(crate) commit_hint: LogIndex,
    pub(crate) quarantine: Option<Quarantine>,
}

impl Disk {
    pub(super) fn write(&mut self, op: &WriteOp) {
        if let Some(ballot) = op.ballot {
            self.ballot = ballot;
        }
        if let Some(from) = op.truncate_from {
            assert!(
                from > self.base.index,
                "truncation at {from} is not above the log's base {:?}",
                self.base
            );
            self.log.truncate(at(from) - 1);
        }
        self.log.extend(op.append.iter().cloned());
        self.commit_hint = self.commit_hint.max(op.commit_hint);
    }

    pub(super) fn install(
        &mut self,
        ballot: Option<Ballot>,
        meta: &SnapshotMeta,
        staged: Vec<Entry>,
    ) {
        self.ballot = ballot.unwrap_or(self.ballot);
        assert!(meta.pos.term <= self.ballot.term, "{meta:?} is of a term after {:?}", self.ballot);
        self.base = meta.pos;
        self.log = staged;
        self.commit_hint = meta.pos.index;
    }
}

/// A pending write.
#[derive(Clone, Debug)]
pub(crate) enum Write {
    Unit(WriteOp),
    Install { seq: PersistSeq, ballot: Option<Ballot>, meta: SnapshotMeta },
    Cut(LogPos),
    Quarantine { seq: PersistSeq, quarantine: Option<Quarantine> },
}

impl Write {
    pub(crate) const fn seq(&self) -> Option<PersistSeq> {
        match self {
            Self::Unit(op) => Some(op.seq),
            Self::Install { seq, .. } | Self::Quarantine { seq, .. } => Some(*seq),
            Self::Cut(_) => None,
        }
    }
}

/// A job for the state machine.
#[derive(Clone, Debug)]
pub(crate) enum Job {
    Batch(Arc<[Entry]>),
    Adopt(LogPos),
}

/// A snapshot fetch in progress.
#[derive(Clone, Debug)]
pub(crate) struct Fetching {
    pub(crate) id: FetchId,
    pub(crate) from: NodeId,
    pub(crate) at_least: LogIndex,
    /// The source's metadata and content, once known.
    pub(crate) meta: Option<(SnapshotMeta, Vec<Entry>)>,
}
