//! The status of a replica, for `kvctl status` and for metrics.

use std::sync::Arc;

use raft_core::{LogIndex, Membership, Micros, NodeId, Quarantine, RoleKind, Term};

use crate::{Applied, Space};

/// The replica's part of [`NodeStatus`](kv_types::NodeStatus); the shell adds connections and counters of its own.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// This node.
    pub node_id: NodeId,
    /// The cluster.
    pub cluster_id: u128,
    /// Its role.
    pub role: RoleKind,
    /// Its term.
    pub term: Term,
    /// The leader it knows of; itself while it leads.
    pub leader: Option<NodeId>,
    /// The last index of its log.
    pub last_index: LogIndex,
    /// The last index that is on its disk.
    pub durable_index: LogIndex,
    /// Its commit index.
    pub commit_index: LogIndex,
    /// Its state machine, as last reported.
    pub applied: Applied,
    /// The membership in force.
    pub membership: Arc<Membership>,
    /// Elections begun since the start; pre-votes do not count.
    pub elections: u64,
    /// Changes of role since the start.
    pub role_changes: u64,
    /// Writes that wait for their answer.
    pub waiting_proposals: usize,
    /// Reads that wait for a read index.
    pub waiting_reads: usize,
    /// Why the replica has stopped, if it has.
    pub failure: Option<String>,
    /// How long it must not vote, because it has lost data.
    pub quarantine: Option<Quarantine>,
    /// Whether it has recovered everything that it had lost.
    pub is_whole: bool,
    /// Until when it may serve reads without asking the others, by its own clock.
    pub lease_until: Option<Micros>,
    /// The free disk space, while that is too little for new entries.
    pub space: Option<Space>,
    /// Whether the data takes more than its quota.
    pub is_over_quota: bool,
    /// Damage to the engine that was not set aside, because no other node has the data.
    pub damage: Option<String>,
    /// Whether a log write, or the apply of committed entries, has taken longer than `raft.disk-stall`.
    pub is_stalled: bool,
}
