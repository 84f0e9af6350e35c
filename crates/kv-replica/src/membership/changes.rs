//! Membership changes and leadership transfers: planning them, tracking their callers, and explaining rejections.
//!
//! raft-core decides whether a change is allowed. This module adds the details that an operator needs, such as how
//! many voters would remain and how many of those are healthy.
//!
//! Invariant: a caller is tracked from its request until its single outcome. The core runs at most one change and one
//! transfer at a time and rejects others immediately, so no backlog builds up across flushes.

use std::{collections::BTreeMap, sync::Arc};

use kv_types::{ChangeRefusal, Fault, MemberChange, MemberStatus};
use raft_core::{
    ChangeError, LogIndex, Membership, MembershipChange, NodeChange, NodeId, NodeInfo, Reject,
    Status, Ticket, Voters,
};

use crate::membership::{address::check_address, named::Plan};

/// The retry delay for transient rejections: roughly the time to commit an entry.
const RETRY_AFTER_MS: u32 = 50;

/// The effective membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InForce {
    /// The members of the cluster.
    pub membership: Arc<Membership>,
    /// The index of the entry that introduced it, or 0 for the initial membership.
    pub at: LogIndex,
    /// Whether that entry is committed. Until then, another leader may revert it.
    pub is_committed: bool,
}

/// The callers waiting for a membership change or a leadership transfer.
#[derive(Debug)]
pub(crate) struct Changes<W> {
    waiting: Vec<Waiting<W>>,
}

#[derive(Debug)]
pub(crate) struct Waiting<W> {
    ticket: Ticket,
    /// `None` for a leadership transfer.
    pub(crate) change: Option<MembershipChange>,
    pub(crate) waiter: W,
}

impl<W> Changes<W> {
    pub(crate) const fn new() -> Self {
        Self { waiting: Vec::new() }
    }

    pub(crate) fn push(&mut self, ticket: Ticket, change: Option<MembershipChange>, waiter: W) {
        self.waiting.push(Waiting { ticket, change, waiter });
    }

    pub(crate) fn take(&mut self, ticket: Ticket) -> Option<Waiting<W>> {
        let at = self.waiting.iter().position(|waiting| waiting.ticket == ticket)?;
        Some(self.waiting.swap_remove(at))
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = W> + use<W> {
        std::mem::take(&mut self.waiting).into_iter().map(|waiting| waiting.waiter)
    }
}

/// Returns the error for a rejected change or transfer, or `None` if the rejection is unrelated to the change.
pub(crate) fn refusal(
    change: Option<&MembershipChange>,
    reject: Reject,
    status: &Status<'_>,
) -> Option<Fault> {
    let (reason, retry_after_ms) = match reject {
        Reject::Change(error @ (ChangeError::TooEarly | ChangeError::Pending { .. })) => {
            (error.to_string(), RETRY_AFTER_MS)
        }
        Reject::Change(ChangeError::NoQuorum) => {
            let short = change.and_then(|change| explain_lost_quorum(change, status));
            (short.unwrap_or_else(|| ChangeError::NoQuorum.to_string()), 0)
        }
        Reject::Change(error) => (error.to_string(), 0),
        Reject::Transfer(error) => (error.to_string(), 0),
        Reject::Transferring { to } => {
            (format!("leadership is being transferred to node {to}"), RETRY_AFTER_MS)
        }
        Reject::NotLeader { .. }
        | Reject::Overloaded
        | Reject::Empty
        | Reject::NoQuorum
        | Reject::Halted => return None,
    };
    Some(Fault::ChangeRefused { node: status.id, reason: reason.into(), retry_after_ms })
}

/// Returns an explanation if the healthy voters would not be a majority after `change`.
fn explain_lost_quorum(change: &MembershipChange, status: &Status<'_>) -> Option<String> {
    let next = status.membership.changed_by(change).ok()?;
    let (Voters::Uniform(voters) | Voters::Joint { new: voters, .. }) = next.voters();
    let is_healthy =
        |id| id == status.id || status.peers.iter().any(|peer| peer.id == id && peer.is_heard);
    let healthy = voters.iter().filter(|id| is_healthy(**id)).count();
    if healthy > voters.len() / 2 {
        return None;
    }
    let what = match change.0.as_slice() {
        [NodeChange::Remove(id)] => format!("removing node {id}"),
        [NodeChange::Demote(id)] => format!("demoting node {id}"),
        [NodeChange::Promote(id)] => format!("promoting node {id}"),
        [NodeChange::Replace { remove, promote }] => {
            format!("replacing node {remove} by node {promote}")
        }
        _ => "the change".to_owned(),
    };
    let s = if healthy == 1 { "" } else { "s" };
    Some(format!(
        "{what} would leave {healthy} healthy voter{s} of {}; nothing was changed",
        voters.len()
    ))
}

/// Returns the members in the form reported to clients, ordered by id.
pub fn members(membership: &Membership) -> Vec<MemberStatus> {
    let nodes = membership.nodes().iter();
    nodes
        .map(|(id, info)| MemberStatus {
            id: id.get(),
            peer_addr: info.peer_addr.clone(),
            client_addr: info.client_addr.clone(),
            voter: membership.is_voter(*id),
        })
        .collect()
}

/// Translates `changes` into a Raft membership change. Changes that are already in effect are omitted, which makes
/// retries idempotent.
///
/// # Errors
/// Returns the reason if a change is invalid in a way that the core does not check.
pub fn plan(membership: &Membership, changes: &[MemberChange]) -> Result<MembershipChange, String> {
    plan_with_attributes(membership, changes).map(|plan| plan.change).map_err(|it| it.to_string())
}

/// Like [`plan`], and also returns the names and URLs that change.
///
/// # Errors
/// See [`plan`].
pub fn plan_with_attributes(
    membership: &Membership,
    changes: &[MemberChange],
) -> Result<Plan, ChangeRefusal> {
    let mut plan = Plan { change: MembershipChange(Vec::new()), attributes: Vec::new() };
    // Members that move together may take each other's addresses.
    let leaving: Vec<NodeId> = changes.iter().filter_map(moved_member).collect();
    let mut moved = BTreeMap::new();
    for change in changes {
        match change {
            MemberChange::Add { peer_addr, client_addr } => {
                let is_same_node = |(id, info): &(&NodeId, &NodeInfo)| {
                    info.peer_addr == *peer_addr
                        && info.client_addr == *client_addr
                        && info.storage_id.is_none()
                        && !membership.is_voter(**id)
                };
                // An earlier attempt added this node, and it has not started yet.
                if membership.nodes().iter().any(|node| is_same_node(&node)) {
                    continue;
                }
                let id = plan.next_id(membership)?;
                let info = addresses(membership.nodes().iter(), id, peer_addr, client_addr)?;
                plan.change.0.push(NodeChange::AddLearner { id, info });
            }
            MemberChange::AddByUrls(new) => plan.add(membership, new)?,
            MemberChange::Update(update) => {
                plan.update(membership, node_id(update.id)?, update, &leaving)?
            }
            MemberChange::Move { id, peer_addr, client_addr } => {
                let id = node_id(*id)?;
                let staying = membership.nodes().iter().filter(|(id, _)| !leaving.contains(id));
                let info = addresses(staying.chain(&moved), id, peer_addr, client_addr)?;
                moved.insert(id, info.clone());
                let known = membership.nodes().get(&id);
                let info = NodeInfo { storage_id: known.and_then(|it| it.storage_id), ..info };
                if known != Some(&info) {
                    plan.change.0.push(NodeChange::SetInfo { id, info });
                }
            }
            MemberChange::Promote { id } => {
                let id = node_id(*id)?;
                if !membership.is_voter(id) {
                    plan.change.0.push(NodeChange::Promote(id));
                }
            }
            MemberChange::Demote { id } => {
                let id = node_id(*id)?;
                if !membership.learners().contains(&id) {
                    plan.change.0.push(NodeChange::Demote(id));
                }
                plan.cancel_promotion(membership, id);
            }
            MemberChange::Remove { id } => {
                let id = node_id(*id)?;
                if !membership.is_removed(id) {
                    plan.change.0.push(NodeChange::Remove(id));
                }
            }
            MemberChange::Replace { remove, promote } => {
                let (remove, promote) = (node_id(*remove)?, node_id(*promote)?);
                if !membership.is_removed(remove) || !membership.is_voter(promote) {
                    plan.change.0.push(NodeChange::Replace { remove, promote });
                }
            }
        }
    }
    plan.check_distinct(membership, &leaving)?;
    Ok(plan)
}

/// Returns the member whose peer address `change` replaces.
fn moved_member(change: &MemberChange) -> Option<NodeId> {
    if let MemberChange::Update(update) = change {
        return NodeId::new(update.id).filter(|_| !update.peer_urls.is_empty());
    }
    let MemberChange::Move { id, .. } = change else { return None };
    NodeId::new(*id)
}

fn node_id(id: u64) -> Result<NodeId, String> {
    NodeId::new(id).ok_or_else(|| "0 is not a node id".to_owned())
}

/// Validates the addresses of node `id`, which no other of `nodes` may use.
fn addresses<'a>(
    nodes: impl Iterator<Item = (&'a NodeId, &'a NodeInfo)> + Clone,
    id: NodeId,
    peer_addr: &str,
    client_addr: &str,
) -> Result<NodeInfo, String> {
    if peer_addr == client_addr {
        return Err(format!(
            "clients and peers need different addresses, but both are {peer_addr}"
        ));
    }
    for address in [peer_addr, client_addr] {
        check_address(address)?;
        let mut others = nodes.clone().filter(|(other, _)| **other != id);
        let taken = others
            .find(|(_, info)| [&info.peer_addr, &info.client_addr].contains(&&address.to_owned()));
        if let Some((other, _)) = taken {
            return Err(format!("{address} is an address of node {other}"));
        }
    }
    let (peer_addr, client_addr) = (peer_addr.to_owned(), client_addr.to_owned());
    Ok(NodeInfo { peer_addr, client_addr, storage_id: None })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    /// Returns voters 1 and 2 and learners 4 (running) and 5 (never started). Node 3 was removed.
    fn membership() -> Membership {
        let info = |number: u64| NodeInfo {
            peer_addr: format!("h:433{number}"),
            client_addr: format!("h:333{number}"),
            storage_id: (number != 5).then_some(number.into()),
        };
        let nodes = [1, 2, 4, 5].map(|number| (id(number), info(number)));
        let voters = Voters::Uniform(BTreeSet::from([id(1), id(2)]));
        let learners = BTreeSet::from([id(4), id(5)]);
        Membership::from_parts(voters, learners, BTreeSet::new(), BTreeMap::from(nodes), id(5))
            .unwrap()
    }

    fn add(peer: &str, client: &str) -> MemberChange {
        MemberChange::Add { peer_addr: peer.to_owned(), client_addr: client.to_owned() }
    }

    #[test]
    fn plan_omits_changes_already_in_effect() {
        let (peer_addr, client_addr) = ("h:4331".to_owned(), "h:3331".to_owned());
        let redundant = [
            MemberChange::Remove { id: 3 },
            MemberChange::Promote { id: 2 },
            MemberChange::Demote { id: 4 },
            MemberChange::Replace { remove: 3, promote: 1 },
            MemberChange::Move { id: 1, peer_addr, client_addr },
            add("h:4335", "h:3335"),
        ];
        assert_eq!(plan(&membership(), &redundant).unwrap().0, []);
        let again = plan(&membership(), &[MemberChange::Replace { remove: 2, promote: 4 }]);
        assert_eq!(again.unwrap().0, [NodeChange::Replace { remove: id(2), promote: id(4) }]);
    }

    #[test]
    fn new_nodes_get_unique_ids_and_addresses() {
        let planned = plan(&membership(), &[add("h:1", "h:2"), add("h:3", "h:4")]).unwrap();
        let ids = planned.0.iter().map(|change| {
            let NodeChange::AddLearner { id, .. } = change else { panic!("{change:?}") };
            id.get()
        });
        assert_eq!(ids.collect::<Vec<_>>(), [6, 7]);
        for (peer, client, expected) in [
            ("h:4334", "h:3334", "h:4334 is an address of node 4"),
            ("h:3331", "h:1", "h:3331 is an address of node 1"),
            ("h:1", "h:1", "clients and peers need different addresses, but both are h:1"),
            ("h", "h:1", "invalid address `h`: expected HOST:PORT, but the port is missing"),
        ] {
            assert_eq!(plan(&membership(), &[add(peer, client)]).unwrap_err(), expected);
        }
    }
}
