//! What consensus takes, and what it wants done: owned values, plain data.
//!
//! ```text
//!            inputs                              outputs
//!  peers, clients, timer ──► ┌───────────┐ ──► envelopes, answers, reads that may be served
//!    reports of the jobs ──► │ Consensus │ ──► jobs for log, state machine and snapshots
//!                            └───────────┘
//! ```
//!
//! Messages may be sent in any order, late, or not at all. [`crate`] has the jobs and their order.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_state::{
    LeaseNews,
    jobs::{
        Answer, ApplyDone, ApplyJob, FetchDone, FetchJob, LogDone, LogJob, SnapshotJob,
        SnapshotNews,
    },
};
use raft_core::{Envelope, FatalError, LogIndex, MembershipChange, NodeId, RoleChange};

use crate::{InForce, PeerProgram, Space};

/// A write on its way into the log.
#[derive(Debug)]
pub struct Proposal<W> {
    /// The command as [`command::encode`](kv_state::command::encode) made it, on this
    /// node or on the one that handed it on.
    pub command: Bytes,
    /// Answer with what was there before. Not part of the command: it changes nothing.
    pub return_previous: bool,
    /// Who waits for the answer.
    pub waiter: W,
}

/// Everything [`Consensus`](crate::Consensus) learns.
#[derive(Debug)]
pub enum ConsensusInput<W> {
    /// A message from a peer, already checked to come from who it says.
    Message(Envelope),
    /// Writes, in order.
    Propose(Vec<Proposal<W>>),
    /// Linearizable reads: from which index on may they be served?
    Read(Vec<W>),
    /// What became of leases, from [`Applier::take_lease_news`](kv_state::Applier::take_lease_news).
    Leases(Vec<LeaseNews>),
    /// Renew leases or, with `None`, list them. Only the leader can answer.
    KeepAlive {
        /// Which.
        leases: Option<Vec<u64>>,
        /// Who waits for the answer.
        waiter: W,
    },
    /// Time has moved. Drain the other inputs first: after a pause, a heartbeat of the leader may be among them.
    Timer,
    /// From [`LogWriter`](crate::raft_log::LogWriter).
    LogDone(LogDone),
    /// From [`Applier`](kv_state::Applier).
    ApplyDone(ApplyDone),
    /// From [`LogReader`](crate::raft_log::LogReader).
    Fetched(FetchDone),
    /// From [`SnapshotReceiver`](crate::snapshot::SnapshotReceiver).
    Snapshot(SnapshotNews),
    /// From [`SpaceWatch`](crate::SpaceWatch).
    Space(Space),
    /// Rejects writes that add data until it is `None`, for drivers that enforce a limit of their own. For `quota.size`, see
    /// [`Consensus::set_usage`](crate::Consensus::set_usage).
    Quota(Option<Space>),
    /// A file of the engine is damaged: which, and where. Nothing has failed by it yet.
    Damaged(String),
    /// The connection to a peer broke, or its queue was full and messages to it were dropped.
    PeerUnreachable(NodeId),
    /// The connection that a peer's messages come over broke; to be given after all that came over it.
    PeerDisconnected(NodeId),
    /// Change the membership, all at once. The caller is told the members when the change is complete:
    /// committed, in force, and no longer joint.
    ChangeMembership {
        /// What shall become of which nodes.
        change: MembershipChange,
        /// Who waits for the answer.
        waiter: W,
    },
    /// Raise the level. The caller is told the level in force when that is applied.
    RaiseLevel {
        /// To this one, and to all below it before.
        to: u16,
        /// The programs of the members that are connected to this node.
        programs: BTreeMap<NodeId, PeerProgram>,
        /// Who waits for the answer.
        waiter: W,
    },
    /// Hand leadership to another voter.
    TransferLeader {
        /// To whom; `None`: to whoever has most of the log.
        to: Option<NodeId>,
        /// Who waits for the answer.
        waiter: W,
    },
}

/// Everything [`Consensus`](crate::Consensus) wants done. Reused between calls: the shell drains it.
#[derive(Debug)]
pub struct Outputs<W> {
    /// Send these; legal at once, in any order; may be dropped.
    pub send: Vec<Envelope>,
    /// For the log writer, in order. Hand over all of them at once: they share one sync.
    pub log: Vec<LogJob>,
    /// For the applier, in order.
    pub apply: Vec<ApplyJob<W>>,
    /// For the log reader.
    pub fetch: Vec<FetchJob>,
    /// For the receiver of snapshots, in order.
    pub snapshot: Vec<SnapshotJob>,
    /// Reads whose index is known.
    pub reads_ready: Vec<ReadsReady<W>>,
    /// Answers for callers, mostly errors: overload, no leader, lost leadership.
    pub answers: Vec<(W, Answer)>,
    /// Changes of role, term or known leader, in order.
    pub events: Vec<RoleChange>,
    /// The membership in force: at the start, when another one is, and when it is known to be committed.
    pub membership: Option<InForce>,
    /// The node lacks something that it once had, or has everything again: at the start if it does, and at every
    /// change. Until it is whole, its state may be much older than what it has told before.
    pub is_whole: Option<bool>,
    /// The node has to stop. Nothing comes out after this.
    pub fatal: Option<ReplicaFailure>,
}

impl<W> Outputs<W> {
    /// Nothing to do.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            send: Vec::new(),
            log: Vec::new(),
            apply: Vec::new(),
            fetch: Vec::new(),
            snapshot: Vec::new(),
            reads_ready: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
            membership: None,
            is_whole: None,
            fatal: None,
        }
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.log.is_empty()
            && self.apply.is_empty()
            && self.fetch.is_empty()
            && self.snapshot.is_empty()
            && self.reads_ready.is_empty()
            && self.answers.is_empty()
            && self.events.is_empty()
            && self.membership.is_none()
            && self.is_whole.is_none()
            && self.fatal.is_none()
    }
}

impl<W> Default for Outputs<W> {
    fn default() -> Self {
        Self::new()
    }
}

/// Reads that may be served by [`StateReader`](kv_state::StateReader) as soon as `index` is applied here.
#[derive(Debug)]
pub struct ReadsReady<W> {
    /// The read index; compare with [`Applied::index`](crate::Applied::index).
    pub index: LogIndex,
    /// Who waits.
    pub waiters: Vec<W>,
}

/// Why the node has to stop.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplicaFailure {
    /// The log could not be written or synced. It is not tried again: a second sync may succeed without the lost data.
    #[error("the log could not be written: {reason}")]
    Log {
        /// What failed.
        reason: String,
    },
    /// The log could not be read.
    #[error("the log could not be read: {reason}")]
    Fetch {
        /// What failed.
        reason: String,
    },
    /// A file is not what was written there. The next start sets it aside and gets what it held from the other
    /// nodes, so the node is to be started again at once.
    #[error("{reason}")]
    Damaged {
        /// Which, and where.
        reason: String,
    },
    /// The state machine could not go on.
    #[error("the state machine cannot continue: {reason}")]
    Apply {
        /// What failed.
        reason: String,
    },
    /// The node was removed from the cluster, for good.
    #[error(
        "this node was removed from the cluster by the entry at log index {at}: start a new node with a new id and an empty directory instead"
    )]
    Removed {
        /// Where the membership without it stands in the log.
        at: LogIndex,
    },
    /// Consensus saw what cannot be.
    #[error("consensus cannot continue: {0}")]
    Consensus(#[from] FatalError),
}
