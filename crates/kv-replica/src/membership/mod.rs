//! Cluster members: their addresses, storage ids and feature levels, and changes to the membership.

pub(crate) mod address;
pub(crate) mod changes;
pub(crate) mod levels;
pub(crate) mod named;
pub(crate) mod peer_pins;
pub(crate) mod urls;

use std::collections::BTreeSet;

use raft_core::{Membership, NodeId, Voters};

/// Returns whether `node` may be the only one that holds all committed entries.
pub(crate) fn is_only_voter(membership: &Membership, node: NodeId) -> bool {
    let is_only = |voters: &BTreeSet<NodeId>| voters.len() == 1 && voters.contains(&node);
    match membership.voters() {
        Voters::Uniform(voters) => is_only(voters),
        Voters::Joint { old, new } => is_only(old) || is_only(new),
    }
}

/// Returns the voters: two sets if the membership is joint, and none if it is unknown.
pub(crate) fn voter_sets(membership: &Membership) -> Vec<BTreeSet<NodeId>> {
    let mut voters = match membership.voters() {
        Voters::Uniform(voters) => vec![voters.clone()],
        Voters::Joint { old, new } => vec![old.clone(), new.clone()],
    };
    voters.retain(|set| !set.is_empty());
    voters
}
