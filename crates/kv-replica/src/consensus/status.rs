//! The status of a replica, for `kvctl status` and for metrics.

use std::sync::Arc;

use kv_state::jobs::Applied;
use raft_core::{LogIndex, Membership, Micros, NodeId, Quarantine, RoleKind, Term};

use crate::capacity::space::Space;

/// The replica's part of [`NodeStatus`](kv_types::NodeStatus). The server adds connections and its own counters.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// The id of this node.
    pub node_id: NodeId,
    /// The id of the cluster.
    pub cluster_id: u128,
    /// The current role.
    pub role: RoleKind,
    /// The current term.
    pub term: Term,
    /// The known leader, which may be this node.
    pub leader: Option<NodeId>,
    /// The last index in the log.
    pub last_index: LogIndex,
    /// The last index that is durable in the log.
    pub durable_index: LogIndex,
    /// The commit index.
    pub commit_index: LogIndex,
    /// The last reported progress of the state machine.
    pub applied: Applied,
    /// The effective membership.
    pub membership: Arc<Membership>,
    /// The number of elections started since startup, excluding pre-votes.
    pub elections: u64,
    /// The number of role changes since startup.
    pub role_changes: u64,
    /// The number of writes waiting for a response.
    pub waiting_proposals: usize,
    /// The number of reads waiting for a read index.
    pub waiting_reads: usize,
    /// The reason that the replica has stopped, if it has.
    pub failure: Option<String>,
    /// The period during which the node must not vote because it has lost data.
    pub quarantine: Option<Quarantine>,
    /// Whether the node has recovered all data that it lost.
    pub is_whole: bool,
    /// The local time until which the node may serve reads without contacting a quorum.
    pub lease_until: Option<Micros>,
    /// The free disk space, while it is too low for new entries.
    pub space: Option<Space>,
    /// Whether the data takes more than its quota.
    pub is_over_quota: bool,
    /// Damage to the engine that no reachable node can repair.
    pub damage: Option<String>,
    /// Whether a log write, or the apply of committed entries, has taken longer than `raft.disk-stall`.
    pub is_stalled: bool,
}
