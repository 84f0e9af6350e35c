//! Derives the events of `dev` from node statuses. It does no I/O and reads no clock.

use std::collections::BTreeMap;

use kv_types::{NodeStatus, Role};
use raft_core::NodeId;

/// The state of the cluster, tracked from status responses.
#[derive(Debug)]
pub(super) struct Watch {
    nodes: BTreeMap<NodeId, NodeState>,
    endpoints: String,
    announced: Option<(NodeId, u64)>,
    ready: bool,
}

/// The last known state of a node.
#[derive(Clone, Debug, Default)]
struct NodeState {
    /// The last status, or `None` if the last request failed.
    status: Option<StatusSummary>,
    /// True once the child process for this node has exited.
    down: bool,
}

#[derive(Clone, Copy, Debug)]
struct StatusSummary {
    leads: bool,
    term: u64,
    leader: Option<u64>,
}

/// An event to report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Event {
    /// A node leads a term that has not been reported yet.
    Leader { node: NodeId, term: u64 },
    /// All live nodes agree on a leader for the first time.
    Ready { leader: NodeId, endpoints: String },
    /// A node whose process exited responds again, because it was started manually.
    Back { node: NodeId },
    /// A manually started node no longer responds.
    Gone { node: NodeId },
}

impl Event {
    /// Returns the line for scripts, if this event has one.
    pub(super) fn line(&self) -> Option<String> {
        match self {
            Self::Leader { node, term } => Some(format!("leader: node={node} term={term}")),
            Self::Ready { leader, endpoints } => {
                Some(format!("ready: leader={leader} endpoints={endpoints}"))
            }
            Self::Back { .. } | Self::Gone { .. } => None,
        }
    }
}

impl Watch {
    pub(super) fn new(nodes: impl IntoIterator<Item = NodeId>, endpoints: String) -> Self {
        let nodes = nodes.into_iter().map(|id| (id, NodeState::default())).collect();
        Self { nodes, endpoints, announced: None, ready: false }
    }

    /// Returns whether to poll frequently, because there is no leader or the cluster is not ready yet.
    pub(super) fn is_unsettled(&self) -> bool {
        let leader_responds = self.announced.is_some_and(|(id, term)| {
            self.nodes
                .get(&id)
                .and_then(|state| state.status)
                .is_some_and(|status| status.leads && status.term == term)
        });
        !self.ready || !leader_responds
    }

    /// Returns whether the `ready` line has been reported.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// Returns the nodes that respond although their child process has exited.
    pub(super) fn started_manually(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter();
        nodes.filter(|(_, state)| state.down && state.status.is_some()).map(|(id, _)| *id)
    }

    /// Records that the child process for `node` has exited.
    pub(super) fn died(&mut self, node: NodeId) {
        if let Some(state) = self.nodes.get_mut(&node) {
            *state = NodeState { status: None, down: true };
        }
    }

    /// Records the result of polling `node`, and returns the resulting events.
    pub(super) fn observe(&mut self, node: NodeId, response: Option<&NodeStatus>) -> Vec<Event> {
        let mut events = Vec::new();
        let Some(state) = self.nodes.get_mut(&node) else { return events };
        let before = state.status;
        state.status = response.map(|status| StatusSummary {
            leads: status.role == Role::Leader,
            term: status.term,
            leader: status.leader,
        });
        if state.down && before.is_none() && state.status.is_some() {
            events.push(Event::Back { node });
        }
        if state.down && before.is_some() && state.status.is_none() {
            events.push(Event::Gone { node });
        }
        self.announce_leader(&mut events);
        self.announce_ready(&mut events);
        events
    }

    /// Reports a new leader. If several nodes claim leadership, the highest term wins; the others are stale.
    fn announce_leader(&mut self, events: &mut Vec<Event>) {
        let leader = self
            .nodes
            .iter()
            .filter_map(|(id, state)| Some((*id, state.status?)))
            .filter(|(_, status)| status.leads)
            .max_by_key(|(_, status)| status.term);
        let Some((node, status)) = leader else { return };
        if self.announced.is_none_or(|(_, term)| status.term > term) {
            self.announced = Some((node, status.term));
            events.push(Event::Leader { node, term: status.term });
        }
    }

    fn announce_ready(&mut self, events: &mut Vec<Event>) {
        if self.ready {
            return;
        }
        let Some((leader, term)) = self.announced else { return };
        let all_follow = self.nodes.values().filter(|state| !state.down).all(|state| {
            state
                .status
                .is_some_and(|status| status.term == term && status.leader == Some(leader.get()))
        });
        if all_follow {
            self.ready = true;
            events.push(Event::Ready { leader, endpoints: self.endpoints.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{Revision, StorageState};

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    fn status(node: u64, role: Role, term: u64, leader: Option<u64>) -> NodeStatus {
        NodeStatus {
            id: node,
            cluster_id: String::new(),
            version: String::new(),
            role,
            voter: true,
            term,
            leader,
            revision: Revision(1),
            last_index: 0,
            commit_index: 0,
            applied_index: 0,
            state_hash: String::new(),
            storage: StorageState::Ok,
            alarms: Vec::new(),
            elections: 0,
            role_changes: 0,
            connection_changes: 0,
            forwarded: 0,
            members: Vec::new(),
            peers: Vec::new(),
        }
    }

    fn lines(watch: &mut Watch, responses: &[(u64, Role, u64, Option<u64>)]) -> Vec<String> {
        responses
            .iter()
            .flat_map(|(node, role, term, leader)| {
                watch.observe(id(*node), Some(&status(*node, *role, *term, *leader)))
            })
            .filter_map(|event| event.line())
            .collect()
    }

    fn watch() -> Watch {
        Watch::new([id(1), id(2), id(3)], "a,b,c".to_owned())
    }

    #[test]
    fn ready_is_reported_once() {
        let mut watch = watch();
        let early = lines(
            &mut watch,
            &[
                (1, Role::Follower, 0, None),
                (2, Role::Leader, 1, Some(2)),
                (1, Role::Follower, 1, Some(2)),
            ],
        );
        assert_eq!(early, ["leader: node=2 term=1"], "node 3 has not responded");
        let then =
            lines(&mut watch, &[(3, Role::Follower, 1, Some(2)), (3, Role::Follower, 1, Some(2))]);
        assert_eq!(then, ["ready: leader=2 endpoints=a,b,c"]);
        assert!(!watch.is_unsettled(), "the cluster is stable");
    }

    #[test]
    fn stale_leader_is_ignored() {
        let mut watch = watch();
        let found = lines(
            &mut watch,
            &[
                (2, Role::Leader, 1, Some(2)),
                (3, Role::Leader, 2, Some(3)),
                (2, Role::Leader, 1, Some(2)),
                (3, Role::Leader, 2, Some(3)),
                (2, Role::Follower, 2, Some(3)),
                (3, Role::Leader, 4, Some(3)),
            ],
        );
        assert_eq!(
            found,
            ["leader: node=2 term=1", "leader: node=3 term=2", "leader: node=3 term=4"]
        );
    }

    #[test]
    fn dead_node_is_skipped_until_it_returns() {
        let mut watch = watch();
        lines(&mut watch, &[(1, Role::Leader, 1, Some(1)), (2, Role::Follower, 1, Some(1))]);
        watch.died(id(3));
        let found = lines(&mut watch, &[(2, Role::Follower, 1, Some(1))]);
        assert_eq!(found, ["ready: leader=1 endpoints=a,b,c"]);
        let back = status(3, Role::Follower, 1, Some(1));
        assert_eq!(watch.observe(id(3), Some(&back)), [Event::Back { node: id(3) }]);
        assert_eq!(watch.observe(id(3), Some(&back)), []);
        assert_eq!(watch.observe(id(3), None), [Event::Gone { node: id(3) }]);
        assert_eq!(watch.observe(id(3), None), []);
    }

    #[test]
    fn unresponsive_leader_speeds_up_polling() {
        let mut watch = watch();
        for node in [1, 2, 3] {
            let role = if node == 1 { Role::Leader } else { Role::Follower };
            watch.observe(id(node), Some(&status(node, role, 1, Some(1))));
        }
        assert!(!watch.is_unsettled(), "settled at first");
        watch.observe(id(1), None);
        assert!(watch.is_unsettled(), "the leader is unknown");
    }
}
