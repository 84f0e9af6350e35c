//! Records the storage id of each member in the membership: the leader proposes it for all members whose storage it has
//! seen.
//!
//! From then on every node, even one that joins later, recognises a wiped disk that comes back under an old node id.

use std::time::Duration;

use kv_replica::PeerPins;
use raft_core::{Membership, MembershipChange, Micros, NodeChange, NodeId, NodeInfo};

/// How often a leader looks for storage ids to record.
const INTERVAL: Duration = Duration::from_millis(200);

/// Finds the members whose storage id is known but not recorded.
pub(crate) struct StorageIds {
    pins: PeerPins,
    /// The node id and storage id of this node.
    own: (NodeId, u128),
    next_check: Micros,
}

impl StorageIds {
    pub(crate) const fn new(pins: PeerPins, own: (NodeId, u128)) -> Self {
        Self { pins, own, next_check: Micros(0) }
    }

    /// Returns a change that records the storage ids missing from `membership`, at most once per [`INTERVAL`]. A change
    /// that is refused because another is in progress is proposed again the next time.
    pub(crate) fn due(&mut self, now: Micros, membership: &Membership) -> Option<MembershipChange> {
        if now < self.next_check {
            return None;
        }
        self.next_check = now.after(INTERVAL);
        let missing = membership.nodes().iter().filter(|(_, info)| info.storage_id.is_none());
        let changes = missing.filter_map(|(&id, info)| {
            let storage_id = if id == self.own.0 { self.own.1 } else { self.pins.known(id)? };
            let info = NodeInfo { storage_id: Some(storage_id), ..info.clone() };
            Some(NodeChange::SetInfo { id, info })
        });
        let changes: Vec<NodeChange> = changes.collect();
        (!changes.is_empty()).then_some(MembershipChange(changes))
    }
}
