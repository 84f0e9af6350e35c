//! Cluster membership and the quorum function.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// A member's addresses and storage id. Opaque to consensus.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The address for peer connections.
    pub peer_addr: String,
    /// The address for client connections.
    pub client_addr: String,
    /// The random id assigned to the member's storage when it was formatted, once known.
    pub storage_id: Option<u128>,
}

/// A member's name and URLs. Opaque to consensus.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Attributes {
    /// The member's name, or an empty string if it is not known yet.
    pub name: String,
    /// The URLs for peer connections. Cleared when [`NodeInfo::peer_addr`] changes.
    pub peer_urls: Vec<String>,
    /// The URLs for client connections. Cleared when [`NodeInfo::client_addr`] changes.
    pub client_urls: Vec<String>,
    /// Whether this learner is to become a voter once it has caught up. Cleared by the promotion.
    pub promote_when_ready: bool,
}

/// The voters: one set, or two during a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Voters {
    /// One set.
    Uniform(BTreeSet<NodeId>),
    /// During a change: a decision needs a majority of both sets.
    Joint {
        /// The set before the change.
        old: BTreeSet<NodeId>,
        /// The set after it.
        new: BTreeSet<NodeId>,
    },
}

impl Voters {
    /// Returns the only set, or the old and the new set.
    fn halves(&self) -> (&BTreeSet<NodeId>, Option<&BTreeSet<NodeId>>) {
        match self {
            Self::Uniform(voters) => (voters, None),
            Self::Joint { old, new } => (old, Some(new)),
        }
    }
}

/// The reason why a membership is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembershipError {
    /// A set of voters is empty.
    #[error("a membership needs at least one voter")]
    NoVoters,
    /// A member is missing from the node list, or the list contains a non-member.
    #[error("node {0} is a member without an entry in the list of nodes, or the other way round")]
    Unlisted(NodeId),
    /// A node is both voter and learner.
    #[error("node {0} is both voter and learner")]
    VoterAndLearner(NodeId),
    /// A node to be demoted is not exclusively in the old set, or the membership is not joint.
    #[error("node {0} is to become a learner but is no voter of the old set")]
    NotDemotable(NodeId),
    /// An id is above the highest id ever assigned.
    #[error("node {0} is above the highest id ever given")]
    AboveHighest(NodeId),
}

/// The members of the cluster. Validated on construction: no voter set is empty, voters and learners are disjoint, and
/// every member is listed with its addresses. Transitions are in `change.rs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    voters: Voters,
    learners: BTreeSet<NodeId>,
    demote_on_leave: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, NodeInfo>,
    attributes: BTreeMap<NodeId, Attributes>,
    highest_id: NodeId,
}

impl Membership {
    /// Creates the membership of a new cluster, in which all `nodes` are voters.
    ///
    /// # Errors
    /// [`MembershipError::NoVoters`] if `nodes` is empty.
    pub fn of_voters(nodes: BTreeMap<NodeId, NodeInfo>) -> Result<Self, MembershipError> {
        let highest_id = *nodes.keys().next_back().ok_or(MembershipError::NoVoters)?;
        let voters = Voters::Uniform(nodes.keys().copied().collect());
        Self::from_parts(voters, BTreeSet::new(), BTreeSet::new(), nodes, highest_id)
    }

    /// Returns the placeholder for a joining node that has not received the log yet. It has no members and therefore no
    /// quorum. It never appears in a log and cannot be decoded.
    #[must_use]
    pub const fn unknown() -> Self {
        Self {
            voters: Voters::Uniform(BTreeSet::new()),
            learners: BTreeSet::new(),
            demote_on_leave: BTreeSet::new(),
            nodes: BTreeMap::new(),
            attributes: BTreeMap::new(),
            highest_id: NodeId(NonZeroU64::MIN),
        }
    }

    /// Creates and validates a membership from its parts.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn from_parts(
        voters: Voters,
        learners: BTreeSet<NodeId>,
        demote_on_leave: BTreeSet<NodeId>,
        nodes: BTreeMap<NodeId, NodeInfo>,
        highest_id: NodeId,
    ) -> Result<Self, MembershipError> {
        let attributes = BTreeMap::new();
        let membership = Self { voters, learners, demote_on_leave, nodes, attributes, highest_id };
        membership.check()?;
        Ok(membership)
    }

    /// Sets the attributes of the given members. Ids of non-members are ignored.
    #[must_use]
    pub fn with_attributes(
        mut self,
        given: impl IntoIterator<Item = (NodeId, Attributes)>,
    ) -> Self {
        self.attributes.extend(given.into_iter().filter(|(id, _)| self.nodes.contains_key(id)));
        self
    }

    fn check(&self) -> Result<(), MembershipError> {
        let (first, second) = self.voters.halves();
        if first.is_empty() || second.is_some_and(BTreeSet::is_empty) {
            return Err(MembershipError::NoVoters);
        }
        if let Some(&both) = self.learners.iter().find(|id| self.is_voter(**id)) {
            return Err(MembershipError::VoterAndLearner(both));
        }
        for &id in &self.demote_on_leave {
            // Only a voter of the old set that is not in the new one can become a learner.
            let demotable = second.is_some_and(|new| first.contains(&id) && !new.contains(&id));
            if !demotable {
                return Err(MembershipError::NotDemotable(id));
            }
        }
        let members: BTreeSet<NodeId> = first
            .iter()
            .chain(second.into_iter().flatten())
            .chain(&self.learners)
            .copied()
            .collect();
        let listed: BTreeSet<NodeId> = self.nodes.keys().copied().collect();
        if let Some(&id) = members.symmetric_difference(&listed).next() {
            return Err(MembershipError::Unlisted(id));
        }
        match listed.last() {
            Some(&id) if id > self.highest_id => Err(MembershipError::AboveHighest(id)),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the largest value that a majority of every voter set has reached. A voter without a value counts as
    /// `T::default()`, which must be the minimum.
    ///
    /// This is the crate's only quorum computation. Commits (Raft §5.3), votes (§5.2), read confirmation (§8), leases
    /// and the quorum check all use it, so all of them respect a joint membership (§6).
    pub fn quorum_value<T: Ord + Copy + Default>(&self, value: impl Fn(NodeId) -> Option<T>) -> T {
        let of_majority = |voters: &BTreeSet<NodeId>| {
            // Sorting a handful of values on every call is cheap, and avoids maintaining an order.
            let mut few = [T::default(); 7];
            let mut many = Vec::new();
            let values = match few.get_mut(..voters.len()) {
                Some(values) => values,
                None => {
                    many.resize(voters.len(), T::default());
                    many.as_mut_slice()
                }
            };
            for (slot, &voter) in values.iter_mut().zip(voters) {
                *slot = value(voter).unwrap_or_default();
            }
            values.sort_unstable();
            let majority = values.len() / 2 + 1;
            // Without voters there is no majority: the membership is unknown.
            values.len().checked_sub(majority).map_or(T::default(), |at| values[at])
        };
        match &self.voters {
            Voters::Uniform(voters) => of_majority(voters),
            Voters::Joint { old, new } => of_majority(old).min(of_majority(new)),
        }
    }

    /// Returns whether `id` is a voter, in either set of a joint membership.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        let (first, second) = self.voters.halves();
        first.contains(&id) || second.is_some_and(|set| set.contains(&id))
    }

    /// Returns whether a change is in progress, with two sets of voters.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        matches!(self.voters, Voters::Joint { .. })
    }

    /// Returns whether `id` has been removed permanently: it is not a member, and is at most the highest id ever
    /// assigned. Ids are never reused.
    #[must_use]
    pub fn is_removed(&self, id: NodeId) -> bool {
        !self.nodes.is_empty() && id <= self.highest_id && !self.contains(id)
    }

    /// Returns whether `id` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.nodes.contains_key(&id)
    }

    /// Returns the voters.
    #[must_use]
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Returns the learners.
    #[must_use]
    pub const fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Returns the voters of the old set that become learners when the change completes.
    #[must_use]
    pub const fn demote_on_leave(&self) -> &BTreeSet<NodeId> {
        &self.demote_on_leave
    }

    /// Returns all members with their addresses.
    #[must_use]
    pub const fn nodes(&self) -> &BTreeMap<NodeId, NodeInfo> {
        &self.nodes
    }

    /// Returns the attributes of the members that have any.
    #[must_use]
    pub const fn attributes(&self) -> &BTreeMap<NodeId, Attributes> {
        &self.attributes
    }

    /// Returns the highest id ever assigned. A non-member at or below it has been removed permanently.
    #[must_use]
    pub const fn highest_id(&self) -> NodeId {
        self.highest_id
    }
}
