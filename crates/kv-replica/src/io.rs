//! The inputs and outputs of consensus, as plain owned values.
//!
//! ```text
//!            inputs                              outputs
//!  peers, clients, timer ──► ┌───────────┐ ──► envelopes, responses, reads that may be served
//!            job results ──► │ Consensus │ ──► jobs for log, state machine and snapshots
//!                            └───────────┘
//! ```
//!
//! Messages may be reordered, delayed or dropped. [`kv_state::jobs`] defines the jobs.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_state::{
    LeaseNews,
    jobs::{ApplyDone, ApplyJob},
};
use kv_types::{LeaseId, Outcome};
use raft_core::{Envelope, FatalError, LogIndex, NodeId, RoleChange};
use raft_log::{FetchDone, FetchJob, LogDone, LogJob};

use crate::{
    capacity::space::Space,
    membership::{changes::InForce, levels::PeerProgram, named::Plan},
    repair::RepairReport,
    snapshot::{MadeSnapshot, SnapshotJob, SnapshotNews},
};

/// A write to be appended to the log.
#[derive(Debug)]
pub struct Proposal<W> {
    /// The output of [`command::encode`](kv_state::command::encode), on this node or on the one that forwarded it.
    pub command: Bytes,
    /// Whether to return the previous value. This does not affect the state, so it is not part of the command.
    pub return_previous: bool,
    /// The caller waiting for the response.
    pub waiter: W,
}

/// An input to [`Consensus`](crate::Consensus).
#[derive(Debug)]
pub enum ReplicaInput<W> {
    /// A message from a peer whose identity has been verified.
    Message(Envelope),
    /// Writes, in order.
    Propose(Vec<Proposal<W>>),
    /// Linearizable reads that need a read index.
    Read(Vec<W>),
    /// Lease events from [`Applier::take_lease_news`](kv_state::Applier::take_lease_news).
    Leases(Vec<LeaseNews>),
    /// A request to renew or list leases, which only the leader can serve.
    KeepAlive {
        /// The leases to renew, or `None` to list all leases.
        leases: Option<Vec<LeaseId>>,
        /// The caller waiting for the response.
        waiter: W,
    },
    /// The deadline has passed. Drain the other inputs first: after a pause, a heartbeat may be among them.
    Timer,
    /// A result from [`LogWriter`](raft_log::LogWriter).
    LogDone(LogDone),
    /// A result from [`Applier`](kv_state::Applier).
    ApplyDone(ApplyDone),
    /// A result from [`LogReader`](raft_log::LogReader).
    Fetched(FetchDone),
    /// An event from [`SnapshotReceiver`](crate::snapshot::SnapshotReceiver).
    Snapshot(SnapshotNews),
    /// A measurement from [`SpaceWatch`](crate::SpaceWatch).
    Space(Space),
    /// Rejects writes that add data until it is `None`, for drivers that enforce a limit of their own. For
    /// `quota.size`, see [`Consensus::set_usage`](crate::Consensus::set_usage).
    Quota(Option<Space>),
    /// The location of damage found in an engine file. No operation has failed because of it yet.
    Damaged(String),
    /// The connection to a peer broke, or its queue was full and messages to it were dropped.
    PeerUnreachable(NodeId),
    /// A peer's inbound connection broke. Must follow all messages received on that connection.
    PeerDisconnected(NodeId),
    /// A request to raise the feature level. The caller receives the new level once it is applied.
    RaiseLevel {
        /// The target level. Intermediate levels are logged first.
        to: u16,
        /// The release and supported levels of each member that is connected to this node.
        programs: BTreeMap<NodeId, PeerProgram>,
        /// The caller waiting for the response.
        waiter: W,
    },
    /// A request to transfer leadership to another voter.
    TransferLeader {
        /// The target, or `None` for the most up-to-date voter.
        to: Option<NodeId>,
        /// The caller waiting for the response.
        waiter: W,
    },
    /// Messages to or from a peer are late, but data is still moving. See [`raft_core::Raft::link_congested`].
    LinkCongested(NodeId),
    /// This node has made a snapshot, whose receivers will need the log that follows it.
    SnapshotMade(MadeSnapshot),
    /// A request for the status of one lease, which only the leader can serve.
    LookUpLease {
        /// The id of the lease.
        lease: LeaseId,
        /// The caller waiting for the response.
        waiter: W,
    },
    /// An atomic membership change. The caller receives the members once it is complete.
    ChangeMembership {
        /// The changes.
        plan: Plan,
        /// The caller waiting for the response.
        waiter: W,
    },
    /// The result of [`Repairer::round`](crate::Repairer::round).
    Repair(RepairReport),
    /// Starts to remove all current entries from the disk. A leader keeps them until its reachable followers have them.
    /// [`LogWriter::purged`](raft_log::LogWriter::purged) shows the result.
    PurgeLog,
    /// The writes that a peer forwards take long to arrive. See [`raft_core::Raft::report_slow_forwarding`].
    SlowForwarding(NodeId),
    /// The result of the comparison that [`Consensus`](crate::Consensus) has requested.
    Compared {
        /// The voters that are clearly faster than this leader, and ready to lead.
        faster: Vec<NodeId>,
        /// Whether this node uses most of its processor.
        is_busy: bool,
    },
}

/// The work requested by [`Consensus`](crate::Consensus). The driver drains and reuses it between calls.
#[derive(Debug)]
pub struct Outputs<W> {
    /// Messages for peers. They may be sent immediately, reordered or dropped.
    pub send: Vec<Envelope>,
    /// Jobs for the log writer, in order. Submit them together so that they share one sync.
    pub log: Vec<LogJob>,
    /// Jobs for the applier, in order.
    pub apply: Vec<ApplyJob<W>>,
    /// Jobs for the log reader.
    pub fetch: Vec<FetchJob>,
    /// Jobs for the snapshot receiver, in order.
    pub snapshot: Vec<SnapshotJob>,
    /// Reads whose index is known.
    pub reads_ready: Vec<ReadsReady<W>>,
    /// Responses for callers, mostly errors: overload, no leader, lost leadership.
    pub answers: Vec<(W, Outcome)>,
    /// Whether this leader is slow, and needs a [`ReplicaInput::Compared`] to decide whether to hand over. Each flush sets it.
    pub needs_comparison: bool,
    /// Changes of role, term or known leader, in order.
    pub events: Vec<RoleChange>,
    /// The effective membership. Set at startup, when it changes, and when it is known to be committed.
    pub membership: Option<InForce>,
    /// Set to `false` when the node has lost data, and to `true` once it has recovered. In between, its state may be
    /// much older than state that it has already served.
    pub is_whole: Option<bool>,
    /// A failure that requires the node to stop. No output follows it.
    pub fatal: Option<ReplicaFailure>,
}

impl<W> Outputs<W> {
    /// Creates an empty set of outputs.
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
            needs_comparison: false,
            events: Vec::new(),
            membership: None,
            is_whole: None,
            fatal: None,
        }
    }

    /// Returns `true` if there is no work.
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
    /// The read index; compare with [`Applied::index`](kv_state::jobs::Applied::index).
    pub index: LogIndex,
    /// The waiting callers.
    pub waiters: Vec<W>,
}

/// A failure that stops the node.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplicaFailure {
    /// The log could not be written or synced. There is no retry: a second sync may succeed without the lost data.
    #[error("the log could not be written: {reason}")]
    Log {
        /// A description of the failure.
        reason: String,
    },
    /// The log could not be read.
    #[error("the log could not be read: {reason}")]
    Fetch {
        /// A description of the failure.
        reason: String,
    },
    /// A file is corrupt. The next start sets it aside and recovers its contents from the other nodes, so the node
    /// should be restarted immediately.
    #[error("{reason}")]
    Damaged {
        /// The file and the location of the damage.
        reason: String,
    },
    /// The state machine failed.
    #[error("the state machine cannot continue: {reason}")]
    Apply {
        /// A description of the failure.
        reason: String,
    },
    /// The node was permanently removed from the cluster.
    #[error(
        "this node was removed from the cluster by the entry at log index {at}: start a new node with a new id and an empty directory instead. If other nodes were restored from old copies, keep this directory: it may have the only copy of acknowledged writes"
    )]
    Removed {
        /// The index of the entry that removed it.
        at: LogIndex,
    },
    /// The Raft core detected a violated invariant.
    #[error("consensus cannot continue: {0}")]
    Consensus(#[from] FatalError),
}
