//! Publishes role changes within the node, and logs each with its term.
//!
//! The log target is `kv_server::server::roles`.

use raft_core::{NodeId, RoleChange, RoleKind};

use crate::handle::ConsensusHandle;

const LOG_TARGET: &str = "kv_server::server::roles";

/// Logs and publishes a role change. Only consensus calls this, so changes stay in order.
pub(crate) fn publish(node: NodeId, consensus: &ConsensusHandle, change: RoleChange) {
    let term = change.term.0;
    match (change.role, change.leader.map(NodeId::get)) {
        (RoleKind::Leader, _) => {
            tracing::info!(target: LOG_TARGET, node = node.get(), term, "leads")
        }
        (RoleKind::Follower, Some(leader)) => {
            tracing::info!(target: LOG_TARGET, node = node.get(), term, leader, "follows")
        }
        (RoleKind::Follower, None) => {
            tracing::info!(target: LOG_TARGET, node = node.get(), term, "follows no leader")
        }
        (RoleKind::PreCandidate, _) => {
            tracing::info!(target: LOG_TARGET, node = node.get(), term, "election timeout; starting a pre-vote");
        }
        (RoleKind::Candidate, _) => {
            tracing::info!(target: LOG_TARGET, node = node.get(), term, "starting an election")
        }
        (RoleKind::Halted, _) => {
            tracing::error!(target: LOG_TARGET, node = node.get(), term, "has halted")
        }
    }
    consensus.publish_role(change);
}
