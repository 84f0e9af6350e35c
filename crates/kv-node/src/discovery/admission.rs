//! The leader's decision on a node that asks to be added.

use kv_replica::{peer_addresses, url_address};
use kv_types::{Growing, MemberChange, NewMember};
use raft_core::{Membership, NodeId};

use super::message::Application;

/// Returns the members that have the applicant's name or one of its addresses.
///
/// # Errors
/// A URL is invalid.
pub(super) fn predecessors(
    membership: &Membership,
    application: &Application,
) -> Result<Vec<NodeId>, String> {
    let Application { name, peer_urls, .. } = application;
    let addresses = peer_urls.iter().map(|url| url_address(url)).collect::<Result<Vec<_>, _>>()?;
    let is_predecessor = |id: &NodeId| {
        membership.attributes().get(id).is_some_and(|it| !it.name.is_empty() && it.name == *name)
            || peer_addresses(membership, *id).iter().any(|it| addresses.contains(it))
    };
    Ok(membership.nodes().keys().copied().filter(is_predecessor).collect())
}

pub(super) fn still_running(id: NodeId) -> String {
    format!("node {id} has the same name or peer URL, and is running")
}

/// Returns the changes that add the applicant as a learner under a new id. Members with its name or one of its addresses
/// are its predecessors, whose storage is lost, and are removed in the same step.
///
/// # Errors
/// A predecessor is still running, or a URL is invalid.
pub fn changes_for(
    membership: &Membership,
    application: &Application,
    is_running: impl Fn(NodeId) -> bool,
) -> Result<Vec<MemberChange>, String> {
    let Application { name, peer_urls, storage_id, is_standby, .. } = application;
    if membership.nodes().values().any(|it| it.storage_id == Some(*storage_id)) {
        return Ok(Vec::new());
    }
    let attributes = |id: &NodeId| membership.attributes().get(id);
    let predecessors = predecessors(membership, application)?;
    if let Some(id) = predecessors.iter().find(|id| is_running(**id)) {
        return Err(still_running(*id));
    }
    // A replacement takes the member's current role, which a switch or an operator may have changed.
    let is_to_vote = |id: &NodeId| {
        membership.is_voter(*id) || attributes(id).is_some_and(|it| it.promote_when_ready)
    };
    let new = NewMember {
        name: name.clone(),
        peer_urls: peer_urls.clone(),
        promote_when_ready: predecessors.is_empty() && !is_standby
            || predecessors.iter().any(is_to_vote),
        storage_id: Some(*storage_id),
        learners_max: None,
    };
    let removals = predecessors.iter().map(|id| MemberChange::Remove { id: id.get() });
    Ok(removals.chain([MemberChange::AddByUrls(Growing(new))]).collect())
}
