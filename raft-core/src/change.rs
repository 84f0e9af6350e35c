//! Membership changes (Raft §6): requests, validation errors, and the two steps of a change.
//!
//! ```text
//!              changed_by                          leave_joint
//!  Uniform ───────────────► Joint { old, new } ───────────────► Uniform (new)
//!     ▲ │                                                          by the leader itself, once the
//!     └─┘ changed_by, if the voters stay the same                  joint one is committed
//! ```
//!
//! Any number of nodes may change at once. Whenever the set of voters changes, the change goes through a joint
//! membership, in which a decision needs a majority of both sets; so majorities of consecutive memberships always
//! overlap. Learners that join or leave change no majority, and need one step.
//!
//! This file only computes memberships. `role/reconfigure.rs` decides whether the state of the log and the peers admits
//! a change.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::{Attributes, LogIndex, Membership, MembershipError, NodeId, NodeInfo, Voters};

/// A change to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeChange {
    /// Adds a node that receives the log but does not vote until it is promoted.
    AddLearner {
        /// The node's id, which must be above [`Membership::highest_id`].
        id: NodeId,
        /// The node's addresses.
        info: NodeInfo,
    },
    /// Updates a member's addresses, or records its storage id.
    SetInfo {
        /// The member.
        id: NodeId,
        /// The member's new addresses and storage id.
        info: NodeInfo,
    },
    /// A learner becomes a voter.
    Promote(NodeId),
    /// A voter becomes a learner.
    Demote(NodeId),
    /// A member is removed permanently. Its id is never reused.
    Remove(NodeId),
    /// A learner is promoted and another member is removed permanently.
    Replace {
        /// The member to remove.
        remove: NodeId,
        /// The learner to promote.
        promote: NodeId,
    },
}

/// A set of node changes that are applied atomically. Each node may appear at most once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MembershipChange(pub Vec<NodeChange>);

impl From<NodeChange> for MembershipChange {
    fn from(change: NodeChange) -> Self {
        Self(Vec::from([change]))
    }
}

impl MembershipChange {
    /// Returns the learners that this change promotes.
    pub fn promoted(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.iter().filter_map(|change| match change {
            NodeChange::Promote(id) | NodeChange::Replace { promote: id, .. } => Some(*id),
            NodeChange::AddLearner { .. }
            | NodeChange::SetInfo { .. }
            | NodeChange::Demote(_)
            | NodeChange::Remove(_) => None,
        })
    }
}

/// The reason for rejecting a membership change. A rejected change has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// The change is empty.
    #[error("the change names no node")]
    Empty,
    /// A node is named twice.
    #[error("the change names node {0} twice")]
    Repeated(NodeId),
    /// A node is not a member.
    #[error("node {0} is no member")]
    NotMember(NodeId),
    /// A node to be added is already a member.
    #[error("node {0} is a member already")]
    AlreadyMember(NodeId),
    /// The id was used before. Ids cannot be reused, because the old node may return with its old votes.
    #[error("id {id} was used before: the next free id is {}", highest.get() + 1)]
    IdUsed {
        /// The requested id.
        id: NodeId,
        /// The highest id ever assigned.
        highest: NodeId,
    },
    /// A voter cannot be promoted.
    #[error("node {0} is a voter already")]
    AlreadyVoter(NodeId),
    /// Only a voter can be demoted.
    #[error("node {0} is a learner already")]
    AlreadyLearner(NodeId),
    /// The member already has a different storage id.
    #[error("node {0} has another storage id: new storage needs a new node id")]
    OtherStorage(NodeId),
    /// The change would leave no voter.
    #[error("no voter would be left")]
    NoVoters,
    /// The previous membership change is uncommitted or still joint.
    #[error("the change at index {at} is still under way")]
    Pending {
        /// The index of the latest membership in the log.
        at: LogIndex,
    },
    /// The leader has not committed an entry in its term yet, so it cannot know whether an earlier change is still in
    /// progress elsewhere.
    #[error("the leader has not committed an entry of its own term yet: try again in a moment")]
    TooEarly,
    /// A learner has not responded within the minimum election timeout.
    #[error("learner {0} does not answer: as a voter it would only hold up the others")]
    LearnerSilent(NodeId),
    /// A learner has not kept up with the log for long enough.
    #[error("learner {id} has the log up to index {matched} of {last} and is still catching up")]
    LearnerBehind {
        /// The learner.
        id: NodeId,
        /// The learner's match index.
        matched: LogIndex,
        /// The leader's last index.
        last: LogIndex,
    },
    /// A majority of the old or the new voters has not responded within the minimum election timeout, so the change
    /// could not complete.
    #[error("no majority of the voters before and after the change answers: it could not finish")]
    NoQuorum,
    /// There is no joint membership to leave.
    #[error("no change is under way")]
    NotJoint,
    /// The resulting membership is invalid.
    #[error(transparent)]
    Invalid(#[from] MembershipError),
}

/// The parts of a membership while a change is applied to them.
struct Draft {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, NodeInfo>,
    highest_id: NodeId,
    named: BTreeSet<NodeId>,
}

impl Draft {
    /// Checks that `id` is a member and has not appeared earlier in the change.
    fn member(&mut self, id: NodeId) -> Result<NodeId, ChangeError> {
        if !self.nodes.contains_key(&id) {
            return Err(ChangeError::NotMember(id));
        }
        self.name(id)
    }

    fn name(&mut self, id: NodeId) -> Result<NodeId, ChangeError> {
        if self.named.insert(id) { Ok(id) } else { Err(ChangeError::Repeated(id)) }
    }

    fn apply(&mut self, change: &NodeChange) -> Result<(), ChangeError> {
        match change {
            NodeChange::AddLearner { id, info } => {
                let id = self.name(*id)?;
                if self.nodes.contains_key(&id) {
                    return Err(ChangeError::AlreadyMember(id));
                }
                if id <= self.highest_id {
                    return Err(ChangeError::IdUsed { id, highest: self.highest_id });
                }
                self.nodes.insert(id, info.clone());
                self.learners.insert(id);
            }
            NodeChange::SetInfo { id, info } => {
                let id = self.member(*id)?;
                let known = self.nodes.get(&id).and_then(|node| node.storage_id);
                if known.is_some() && known != info.storage_id {
                    return Err(ChangeError::OtherStorage(id));
                }
                self.nodes.insert(id, info.clone());
            }
            NodeChange::Promote(id) => self.promote(*id)?,
            NodeChange::Demote(id) => {
                let id = self.member(*id)?;
                if !self.voters.remove(&id) {
                    return Err(ChangeError::AlreadyLearner(id));
                }
                self.learners.insert(id);
            }
            NodeChange::Remove(id) => self.remove(*id)?,
            NodeChange::Replace { remove, promote } => {
                self.remove(*remove)?;
                self.promote(*promote)?;
            }
        }
        Ok(())
    }

    fn promote(&mut self, id: NodeId) -> Result<(), ChangeError> {
        let id = self.member(id)?;
        if !self.learners.remove(&id) {
            return Err(ChangeError::AlreadyVoter(id));
        }
        self.voters.insert(id);
        Ok(())
    }

    fn remove(&mut self, id: NodeId) -> Result<(), ChangeError> {
        let id = self.member(id)?;
        self.voters.remove(&id);
        self.learners.remove(&id);
        Ok(())
    }
}

impl Membership {
    /// Returns the membership for the first step of `change`. If the set of voters changes, the result is joint, and
    /// nodes to be demoted still vote in the old set.
    ///
    /// # Errors
    /// Returns the first rule that `change` violates, or [`ChangeError::Pending`] at index 0 if this membership is
    /// already joint.
    pub fn changed_by(&self, change: &MembershipChange) -> Result<Self, ChangeError> {
        let Voters::Uniform(old) = self.voters() else {
            return Err(ChangeError::Pending { at: LogIndex(0) });
        };
        let mut draft = Draft {
            voters: old.clone(),
            learners: self.learners().clone(),
            nodes: self.nodes().clone(),
            highest_id: self.highest_id(),
            named: BTreeSet::new(),
        };
        if change.0.is_empty() {
            return Err(ChangeError::Empty);
        }
        for node in &change.0 {
            draft.apply(node)?;
        }
        let Draft { voters: new, mut learners, mut nodes, .. } = draft;
        if new.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        // A voter to be demoted becomes a learner only when the joint membership is left.
        let demoted: BTreeSet<NodeId> = learners.intersection(old).copied().collect();
        learners.retain(|id| !demoted.contains(id));
        nodes.retain(|id, _| old.contains(id) || new.contains(id) || learners.contains(id));
        let highest_id =
            nodes.keys().next_back().map_or(self.highest_id(), |id| self.highest_id().max(*id));
        let voters = if *old == new {
            Voters::Uniform(new)
        } else {
            Voters::Joint { old: old.clone(), new }
        };
        Ok(Self::from_parts(voters, learners, demoted, nodes, highest_id)?.inheriting(self))
    }

    /// Copies the attributes of `before`, except for those that the change has made obsolete.
    fn inheriting(self, before: &Self) -> Self {
        let inherit = |(id, attributes): (&NodeId, &Attributes)| {
            let (old, new) = (before.nodes().get(id)?, self.nodes().get(id)?);
            let mut attributes = attributes.clone();
            if old.peer_addr != new.peer_addr {
                attributes.peer_urls.clear();
            }
            if old.client_addr != new.client_addr {
                attributes.client_urls.clear();
            }
            attributes.promote_when_ready &= !self.is_voter(*id);
            Some((*id, attributes))
        };
        let inherited: Vec<_> = before.attributes().iter().filter_map(inherit).collect();
        self.with_attributes(inherited)
    }

    /// Returns the uniform membership that follows this joint one.
    ///
    /// # Errors
    /// Returns [`ChangeError::NotJoint`] if this membership is not joint.
    pub fn leave_joint(&self) -> Result<Self, ChangeError> {
        let Voters::Joint { new, .. } = self.voters() else {
            return Err(ChangeError::NotJoint);
        };
        let learners: BTreeSet<NodeId> =
            self.learners().union(self.demote_on_leave()).copied().collect();
        let mut nodes = self.nodes().clone();
        nodes.retain(|id, _| new.contains(id) || learners.contains(id));
        let voters = Voters::Uniform(new.clone());
        let next = Self::from_parts(voters, learners, BTreeSet::new(), nodes, self.highest_id())?;
        Ok(next.inheriting(self))
    }
}
