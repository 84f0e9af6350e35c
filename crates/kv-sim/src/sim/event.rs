//! [`Event`]: everything that can happen in a world.

use kv_replica::{ReplicaInput, snapshot::SnapshotAnswer};
use raft_core::Envelope;
use raft_log::FetchJob;

use super::calls::{Call, Reply};
use super::node::Token;
use super::plan::{PlannedFault, PlannedTask};
use super::snapshots::SnapshotCall;

/// An event of the simulation.
#[derive(Debug)]
pub(super) enum Event {
    /// Consensus handles its inbox and its timer.
    Wake { node: usize, boot: u64 },
    /// A message arrives.
    Message { node: usize, envelope: Envelope },
    /// The log writer appends and syncs.
    LogWritten { node: usize, boot: u64 },
    /// A full disk is measured again.
    DiskFull { node: usize, boot: u64 },
    /// The applier executes its job.
    Applied { node: usize, boot: u64 },
    /// The log reader executes a job.
    Fetched { node: usize, boot: u64, job: FetchJob },
    /// Consensus receives a report.
    Input { node: usize, boot: u64, input: Box<ReplicaInput<Token>> },
    /// The snapshot thread handles its next item.
    Snapshot { node: usize, boot: u64 },
    /// A snapshot request arrives.
    SnapshotCall { node: usize, snapshot_call: SnapshotCall },
    /// A snapshot request gets its response or times out.
    SnapshotAnswer { node: usize, boot: u64, request_id: u64, answer: Box<SnapshotAnswer> },
    /// The repair thread runs a round.
    Repair { node: usize, boot: u64 },
    /// A read is served.
    Serve { node: usize, boot: u64, token: Token },
    /// A client's request arrives.
    Request { node: usize, call: Box<Call> },
    /// A forwarded request arrives.
    Forwarded { node: usize, via: usize, call: Box<Call> },
    /// A response arrives at the node that forwarded or dispatched the request.
    Returned { node: usize, call: Box<Call>, reply: Box<Reply> },
    /// A response arrives at the client.
    Reply { call: Box<Call>, reply: Box<Reply> },
    /// A lane of a client begins an operation or the next attempt.
    Lane { client: usize, lane: usize, serial: u64 },
    /// A client's attempt times out.
    Timeout { client: usize, lane: usize, attempt: u64 },
    /// A watcher sends a request and abandons its previous one.
    Watcher { number: usize, serial: u64 },
    /// The administrator changes the guest's permissions.
    Admin { serial: u64 },
    /// The guest sends a request.
    Guest { serial: u64 },
    /// A command of the divergence check is proposed.
    Audit,
    /// A slow leader has compared itself with its followers.
    Compared { node: usize, boot: u64 },
    /// A fault of the plan.
    Fault { planned: PlannedFault },
    /// An operator task begins.
    Wanted { planned: PlannedTask },
    /// The operator checks the progress of a task.
    Task { number: u64, serial: u64 },
    /// An operator request arrives.
    Order { node: usize, token: Token },
    /// A node starts.
    Start { node: usize, boot: u64 },
    /// A paused node resumes.
    Resume { node: usize },
    /// All links are restored to their usual quality.
    HealNetwork,
    /// A disk regains its speed and capacity.
    HealDisk { node: usize },
}

impl Event {
    /// Returns the node whose process handles the event, if any.
    pub(super) const fn process(&self) -> Option<usize> {
        match self {
            Self::Wake { node, .. }
            | Self::Message { node, .. }
            | Self::LogWritten { node, .. }
            | Self::DiskFull { node, .. }
            | Self::Applied { node, .. }
            | Self::Fetched { node, .. }
            | Self::Input { node, .. }
            | Self::Repair { node, .. }
            | Self::Serve { node, .. }
            | Self::Request { node, .. }
            | Self::Forwarded { node, .. }
            | Self::Returned { node, .. }
            | Self::Snapshot { node, .. }
            | Self::SnapshotCall { node, .. }
            | Self::SnapshotAnswer { node, .. }
            | Self::Compared { node, .. }
            | Self::Order { node, .. } => Some(*node),
            Self::Reply { .. }
            | Self::Lane { .. }
            | Self::Timeout { .. }
            | Self::Watcher { .. }
            | Self::Admin { .. }
            | Self::Guest { .. }
            | Self::Audit
            | Self::Fault { .. }
            | Self::Wanted { .. }
            | Self::Task { .. }
            | Self::Start { .. }
            | Self::Resume { .. }
            | Self::HealNetwork
            | Self::HealDisk { .. } => None,
        }
    }

    /// Returns the kind and the subject of the event, for the trace hash.
    pub(super) const fn parts(&self) -> [u64; 2] {
        match self {
            Self::Wake { node, .. } => [1, *node as u64],
            Self::Message { node, .. } => [2, *node as u64],
            Self::LogWritten { node, .. } => [3, *node as u64],
            Self::Applied { node, .. } => [4, *node as u64],
            Self::Fetched { node, .. } => [5, *node as u64],
            Self::Input { node, .. } => [6, *node as u64],
            Self::Serve { node, .. } => [7, *node as u64],
            Self::Request { node, .. } => [8, *node as u64],
            Self::Forwarded { node, .. } => [9, *node as u64],
            Self::Returned { node, .. } => [10, *node as u64],
            Self::Reply { call, .. } => [11, call.attempt],
            Self::Lane { client, .. } => [12, *client as u64],
            Self::Timeout { attempt, .. } => [13, *attempt],
            Self::Fault { planned } => [14, planned.seed],
            Self::Start { node, .. } => [15, *node as u64],
            Self::Resume { node } => [16, *node as u64],
            Self::HealNetwork => [17, 0],
            Self::HealDisk { node } => [18, *node as u64],
            Self::Wanted { planned } => [23, planned.seed],
            Self::Task { number, .. } => [24, *number],
            Self::Order { node, .. } => [25, *node as u64],
            Self::Snapshot { node, .. } => [26, *node as u64],
            Self::SnapshotCall { node, .. } => [27, *node as u64],
            Self::SnapshotAnswer { node, request_id, .. } => [28, *node as u64 + 100 * *request_id],
            Self::DiskFull { node, .. } => [29, *node as u64],
            Self::Watcher { number, .. } => [30, *number as u64],
            Self::Admin { serial } => [32, *serial],
            Self::Guest { serial } => [33, *serial],
            Self::Audit => [34, 0],
            Self::Repair { node, .. } => [50, *node as u64],
            Self::Compared { node, .. } => [70, *node as u64],
        }
    }
}
