//! The released inputs and methods of [`Consensus`], as adapters of [`ReplicaInput`] and [`Outbox`].

use std::collections::BTreeMap;

use kv_state::{LeaseNews, jobs::ApplyDone};
use kv_types::legacy;
use raft_core::{Envelope, MembershipChange, Micros, NodeId};
use raft_log::{FetchDone, LogDone};

use super::Consensus;
use crate::{
    capacity::space::Space,
    io::{Outbox, Outputs, Proposal, ReplicaInput},
    membership::{levels::PeerProgram, named::Plan},
    repair::RepairReport,
    snapshot::{MadeSnapshot, SnapshotNews},
};

/// An input to [`Consensus`].
#[derive(Debug)]
pub enum ConsensusInput<W> {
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
        leases: Option<Vec<u64>>,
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
    /// `quota.size`, see [`Consensus::set_usage`].
    Quota(Option<Space>),
    /// The location of damage found in an engine file. No operation has failed because of it yet.
    Damaged(String),
    /// The connection to a peer broke, or its queue was full and messages to it were dropped.
    PeerUnreachable(NodeId),
    /// A peer's inbound connection broke. Must follow all messages received on that connection.
    PeerDisconnected(NodeId),
    /// An atomic membership change. The caller receives the members once the change is committed, in effect, and no
    /// longer joint.
    ChangeMembership {
        /// The changes to individual nodes.
        change: MembershipChange,
        /// The caller waiting for the response.
        waiter: W,
    },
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
}

#[doc(hidden)]
impl<W> From<ConsensusInput<W>> for ReplicaInput<W> {
    fn from(input: ConsensusInput<W>) -> Self {
        match input {
            ConsensusInput::Message(envelope) => Self::LegacyPacket(envelope.into()),
            ConsensusInput::ChangeMembership { change, waiter } => {
                Self::ChangeMembership { plan: change.into(), waiter }
            }
            ConsensusInput::Propose(it) => Self::Propose(it),
            ConsensusInput::Read(it) => Self::Read(it),
            ConsensusInput::Leases(it) => Self::Leases(it),
            ConsensusInput::KeepAlive { leases, waiter } => Self::KeepAlive { leases, waiter },
            ConsensusInput::Timer => Self::Timer,
            ConsensusInput::LogDone(it) => Self::LogDone(it),
            ConsensusInput::ApplyDone(it) => Self::ApplyDone(it),
            ConsensusInput::Fetched(it) => Self::Fetched(it),
            ConsensusInput::Snapshot(it) => Self::Snapshot(it),
            ConsensusInput::Space(it) => Self::Space(it),
            ConsensusInput::Quota(it) => Self::Quota(it),
            ConsensusInput::Damaged(it) => Self::Damaged(it),
            ConsensusInput::PeerUnreachable(it) => Self::PeerUnreachable(it),
            ConsensusInput::PeerDisconnected(it) => Self::PeerDisconnected(it),
            ConsensusInput::RaiseLevel { to, programs, waiter } => {
                Self::RaiseLevel { to, programs, waiter }
            }
            ConsensusInput::TransferLeader { to, waiter } => Self::TransferLeader { to, waiter },
            ConsensusInput::LinkCongested(it) => Self::LinkCongested(it),
            ConsensusInput::SnapshotMade(it) => Self::SnapshotMade(it),
        }
    }
}

impl<W> Consensus<W> {
    /// Processes one input. Never blocks, and produces no output until the next flush.
    ///
    /// `now` must be monotonic. Pass in all queued inputs first, since a heartbeat may be among them, then
    /// [`ConsensusInput::Timer`] if [`Consensus::deadline`] has passed. Then call [`Consensus::flush`].
    pub fn handle(&mut self, now: Micros, input: ConsensusInput<W>) {
        self.input(now, input.into());
    }

    /// Lists one lease. Call it like [`handle`](Self::handle).
    pub fn look_up_lease(&mut self, now: Micros, lease: u64, waiter: W) {
        self.input(now, ReplicaInput::LookUpLease { lease, waiter });
    }

    /// Like [`ConsensusInput::ChangeMembership`], with names and URLs.
    pub fn change_membership(&mut self, now: Micros, plan: Plan, waiter: W) {
        self.input(now, ReplicaInput::ChangeMembership { plan, waiter });
    }

    /// Processes the result of [`Repairer::round`](crate::Repairer::round), like an input.
    pub fn on_repair(&mut self, now: Micros, report: RepairReport) {
        self.input(now, ReplicaInput::Repair(report));
    }

    /// Batches the pending work and appends the resulting outputs to `out`.
    pub fn flush(&mut self, now: Micros, out: &mut Outputs<W>) {
        let mut outbox = Outbox::default();
        self.flush_into(now, out, &mut outbox);
        out.send.extend(outbox.packets.into_iter().map(Into::into));
        let outcomes = outbox.outcomes.into_iter();
        out.answers.extend(outcomes.map(|(waiter, outcome)| (waiter, legacy::answer(outcome))));
    }
}
