//! The rules that turn the reports of the nodes into a verdict on the cluster.

use std::collections::BTreeMap;

use raft_rpc::{NodeStatus, Role, StorageState};

use crate::cluster::{ClusterStatus, NodeReport};

/// The condition of a cluster. If several apply, the first takes precedence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    /// Too few nodes have reported for a verdict.
    Unknown,
    /// Too few voters are up to elect a leader.
    NoQuorum,
    /// Enough voters are up, but there is no leader.
    NoLeader,
    /// The leader is stalled, or so many voters are that the rest do not form a quorum.
    Stalled,
    /// The nodes hold different data.
    Diverged,
    /// A snapshot restore or an import from etcd is incomplete.
    Restoring,
    /// Only reads and requests that free space succeed.
    Full,
    Ok,
}

/// The source of the information about a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contact {
    /// Neither this client nor any node that responded can reach it.
    None,
    /// It is running, but not at its registered address. Its `status` has the explanation.
    Misaddressed,
    /// It is connected to another node, but one of the two is too old to relay a status.
    Connected {
        via: u64,
    },
    Relayed {
        via: u64,
    },
    Direct,
}

/// Returns whether a node left out the details that require the permission `operate`. All releases report a state hash
/// otherwise.
pub(crate) const fn is_redacted(status: &NodeStatus) -> bool {
    status.state_hash.is_empty()
}

impl NodeReport {
    /// Returns whether its status and description lack the details that only operators may see.
    pub(crate) fn is_redacted(&self) -> bool {
        self.status.as_ref().is_ok_and(is_redacted)
    }

    /// Returns whether the node is known to be running and reachable.
    pub(crate) const fn is_up(&self) -> bool {
        !matches!(self.contact, Contact::None | Contact::Misaddressed)
    }

    pub(crate) fn storage(&self) -> Option<StorageState> {
        self.status.as_ref().ok().map(|status| status.storage)
    }

    pub(crate) fn can_vote(&self) -> bool {
        let role = self.status.as_ref().map(|status| status.role);
        self.is_up()
            && !self.details.is_misaddressed
            && !matches!(role, Ok(Role::Quarantined | Role::Halted))
    }

    /// Returns whether a quorum can rely on the node. One over its quota still replicates; one with a full disk may
    /// not.
    pub(crate) fn is_healthy(&self) -> bool {
        let stores = match self.storage() {
            Some(StorageState::Ok) | None => true,
            Some(StorageState::Full) => self.details.has_disk_space,
            Some(StorageState::Damaged | StorageState::Quarantined | StorageState::Stalled) => {
                false
            }
        };
        stores && self.can_vote()
    }
}

impl ClusterStatus {
    pub(crate) fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    fn has_quorum_of(&self, counts: impl Fn(&NodeReport) -> bool) -> bool {
        self.voters().filter(|node| node.is_up() && counts(node)).count() >= self.quorum_size()
    }

    pub(crate) fn health(&self) -> Health {
        let leader = self.nodes.iter().find(|node| node.id.is_some() && node.id == self.leader);
        let Some(leader) = leader.filter(|_| self.has_quorum_of(NodeReport::is_up)) else {
            return self.health_without_leader();
        };
        let is_stalled = |node: &NodeReport| node.storage() == Some(StorageState::Stalled);
        let is_full = |node: &NodeReport| node.storage() == Some(StorageState::Full);
        if is_stalled(leader) || !self.has_quorum_of(|node| !is_stalled(node)) {
            Health::Stalled
        } else if self.is_diverged() {
            Health::Diverged
        } else if leader.details.is_restoring {
            Health::Restoring
        } else if is_full(leader) || !self.has_quorum_of(|it| !is_full(it) || it.is_healthy()) {
            Health::Full
        } else {
            Health::Ok
        }
    }

    fn health_without_leader(&self) -> Health {
        // A leader steps down without a quorum, and a voter soon forgets a silent leader.
        let mut statuses = self.nodes.iter().flat_map(|node| &node.status);
        let may_have_quorum = statuses
            .any(|it| it.leader.is_some() && matches!(it.role, Role::Leader | Role::Follower));
        if self.has_quorum_of(NodeReport::can_vote) {
            Health::NoLeader
        } else if may_have_quorum || self.voters().next().is_none() {
            Health::Unknown
        } else {
            Health::NoQuorum
        }
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.nodes.iter().any(|node| node.details.is_diverged)
            || self.state_hashes().values().any(|groups| groups.len() > 1)
    }

    /// Groups the nodes by applied index, then by state hash. Hashes are comparable only at the same index.
    pub(crate) fn state_hashes(&self) -> BTreeMap<u64, BTreeMap<&str, Vec<u64>>> {
        let mut hashes: BTreeMap<u64, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
        let statuses = self.nodes.iter().flat_map(|node| &node.status);
        for node in statuses.filter(|node| !is_redacted(node)) {
            let groups = hashes.entry(node.applied_index).or_default();
            groups.entry(&node.state_hash).or_default().push(node.id);
        }
        hashes
    }
}
