//! Role changes: told to everybody in the node, and logged once each with their numbers.
//!
//! A module of its own, so that the log can be filtered for just these: `kv_server::server::roles`.

use raft_core::{NodeId, RoleChange, RoleKind};

use crate::handle::ConsensusHandle;

const LOG_TARGET: &str = "kv_server::server::roles";

/// Publishes who leads and in which role this node is. Called by the consensus thread alone, in order.
pub(crate) fn publish(node: u64, consensus: &ConsensusHandle, change: RoleChange) {
    let term = change.term.0;
    match (change.role, change.leader.map(NodeId::get)) {
        (RoleKind::Leader, _) => tracing::info!(target: LOG_TARGET, node, term, "leads"),
        (RoleKind::Follower, Some(leader)) => {
            tracing::info!(target: LOG_TARGET, node, term, leader, "follows")
        }
        (RoleKind::Follower, None) => {
            tracing::info!(target: LOG_TARGET, node, term, "follows no leader yet")
        }
        (RoleKind::PreCandidate, _) => {
            tracing::info!(target: LOG_TARGET, node, term, "hears no leader: asks whether an election would succeed");
        }
        (RoleKind::Candidate, _) => {
            tracing::info!(target: LOG_TARGET, node, term, "begins an election")
        }
        (RoleKind::Halted, _) => tracing::error!(target: LOG_TARGET, node, term, "has halted"),
    }
    consensus.publish_role(change);
}
