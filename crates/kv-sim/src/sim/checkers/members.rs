//! Checks of the membership (I13 to I15), and of the outcomes of requested changes and transfers.
//!
//! Every membership that enters a log is recorded by its position. A leader may append one only to leave a joint
//! membership, or because it received a request for exactly that change. A response can therefore be verified:
//! *refused* means that nothing entered the log, and *done* that the change is committed, in force and no longer joint.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_replica::ReplicaStatus;
use kv_types::{AdminResponse, Fault, MemberStatus, Outcome, Response};
use raft_core::{LogIndex, Membership, MembershipChange, NodeId, Voters};

use super::view::{Mark, Marks};
use super::{Checked, Checkers};
use crate::sim::node::{Token, node_id};

/// A pending operator request at a node.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    node: usize,
    operator_request: OperatorRequest,
    appended: Option<Appended>,
}

/// An operator request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperatorRequest {
    /// A membership change.
    Change(MembershipChange),
    /// A leadership transfer to the given node, or to any.
    Transfer(Option<NodeId>),
    /// A raise of the feature level to at least this one.
    Raise(u16),
}

/// A change that has entered the log.
#[derive(Clone, Debug)]
struct Appended {
    index: u64,
    term: u64,
    before: Arc<Membership>,
    after: Arc<Membership>,
}

/// Returns whether a majority agrees, in both sets of a joint membership. This is independent of the core's own
/// counting, so that it detects mistakes there.
#[must_use]
pub fn decides(membership: &Membership, agrees: impl Fn(NodeId) -> bool) -> bool {
    let majority = |voters: &BTreeSet<NodeId>| {
        2 * voters.iter().filter(|id| agrees(**id)).count() > voters.len()
    };
    match membership.voters() {
        Voters::Uniform(voters) => majority(voters),
        Voters::Joint { old, new } => majority(old) && majority(new),
    }
}

/// Returns whether all majorities of two consecutive memberships intersect: their voters are the same, or one is joint
/// and includes the voters of the other.
fn majorities_meet(before: &Membership, after: &Membership) -> bool {
    match (before.voters(), after.voters()) {
        (Voters::Uniform(voters), Voters::Uniform(next)) => voters == next,
        (Voters::Uniform(voters), Voters::Joint { old, .. }) => voters == old,
        (Voters::Joint { new, .. }, Voters::Uniform(next)) => new == next,
        (Voters::Joint { .. }, Voters::Joint { .. }) => false,
    }
}

impl Checkers {
    /// Returns the membership in force after the entries of `log` up to `index`.
    pub(super) fn membership_in(&self, log: &Marks, index: u64) -> &Arc<Membership> {
        let config = log.at(index.min(log.last())).unwrap_or_default().config;
        let term = log.at(config).unwrap_or_default().term;
        self.memberships.get(&(config, term)).unwrap_or(&self.bootstrap)
    }

    /// Returns the committed membership and its index.
    #[must_use]
    pub fn membership(&self) -> (u64, &Arc<Membership>) {
        (self.committed.tip().config, self.committed_membership_at(self.committed.last()))
    }

    /// Returns the membership in force after the committed entries up to `index`.
    #[must_use]
    pub fn committed_membership_at(&self, index: u64) -> &Arc<Membership> {
        self.membership_in(&self.committed, index)
    }

    /// Returns every membership that is or may come into force: the committed one, and all later ones in any log.
    #[must_use]
    pub fn possible_memberships(&self) -> Vec<Membership> {
        let open = self.memberships.range((self.committed.last() + 1, 0)..);
        let mut possible = vec![(**self.membership().1).clone()];
        possible.extend(open.map(|(_, membership)| (**membership).clone()));
        possible
    }

    /// Returns whether a node believes that it may campaign, in which case it must learn of its removal.
    #[must_use]
    pub fn may_stand(&self, node: usize) -> bool {
        let view = &self.views[node];
        let in_force = view.log.at(view.commit.min(view.log.last())).unwrap_or_default().config;
        let mut known = view.log.configs_down_to(view.commit);
        in_force == 0 && !view.joined && self.bootstrap.is_voter(node_id(node))
            || known.any(|at| self.membership_in(&view.log, at).is_voter(node_id(node)))
    }

    /// Returns the newest membership that a node knows, which determines the peers that it contacts.
    #[must_use]
    pub fn known_to(&self, node: usize) -> &Membership {
        let log = &self.views[node].log;
        self.membership_in(log, log.last())
    }

    /// Returns the number of committed memberships.
    #[must_use]
    pub fn memberships_committed(&self) -> u64 {
        self.committed.configs_down_to(0).count() as u64
    }

    /// Records an operator request at a node.
    pub fn operator_requested(
        &mut self,
        node: usize,
        token: Token,
        operator_request: OperatorRequest,
    ) {
        self.pending.insert(token, PendingRequest { node, operator_request, appended: None });
    }

    /// Forgets the pending requests at a node that has stopped.
    pub fn stopped(&mut self, node: usize) {
        self.pending.retain(|_, pending| pending.node != node);
    }

    /// Checks a membership that enters a log for the first time, which is the log of its author.
    pub(super) fn membership_made(
        &mut self,
        node: usize,
        before: Mark,
        (index, term): (u64, u64),
        after: &Arc<Membership>,
    ) -> Checked {
        let place =
            (before.config, self.views[node].log.at(before.config).unwrap_or_default().term);
        let before = Arc::clone(self.memberships.get(&place).unwrap_or(&self.bootstrap));
        self.memberships.insert((index, term), Arc::clone(after));
        require!(
            !self.enabled || majorities_meet(&before, after),
            "I13: node {node} goes from {before:?} to {after:?}, of which two majorities need not meet"
        );
        if before.leave_joint().as_ref() == Ok(after) {
            return Ok(());
        }
        let pending = self.pending.values_mut().find(|pending| {
            pending.node == node
                && pending.appended.is_none()
                && pending.operator_request.makes(&before, after)
        });
        match pending {
            Some(pending) => {
                pending.appended = Some(Appended { index, term, before, after: Arc::clone(after) });
                Ok(())
            }
            None if !self.enabled => Ok(()),
            None => Err(format!(
                "I13: node {node} had no request for the membership at {index}: from {before:?} to {after:?}"
            )),
        }
    }

    /// Checks I13 and I14 for a node after a step.
    pub(super) fn check_membership(&mut self, node: usize, status: &ReplicaStatus) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let view = &self.views[node];
        let config = view.log.tip().config;
        let mark = view.log.at(config).unwrap_or_default();
        // In every log, all changes but the last are committed.
        require!(
            config == 0
                || view.log.at(config - 1).unwrap_or_default().config <= self.committed.last(),
            "I13: node {node} has a membership at {config} and one before it that is not committed"
        );
        let same = view.compared.as_ref().is_some_and(|(compared, reported)| {
            *compared == mark && Arc::ptr_eq(reported, &status.membership)
        });
        if same {
            return Ok(());
        }
        let unknown = Membership::unknown();
        let expected = match config {
            0 if view.joined => &unknown,
            _ => self.membership_in(&view.log, config),
        };
        require!(
            status.membership.as_ref() == expected,
            "I14: node {node} reports {:?}, but its log has {expected:?}",
            status.membership
        );
        self.views[node].compared = Some((mark, Arc::clone(&status.membership)));
        Ok(())
    }

    /// Checks I15: only a voter of a membership that may be in force is elected.
    pub(super) fn check_leader(&self, node: usize, term: u64) -> Checked {
        require!(
            !self.enabled || self.may_stand(node),
            "I15: node {node} leads term {term} and has no vote"
        );
        Ok(())
    }

    /// Checks a node's report that the membership at `at` has removed it.
    ///
    /// # Errors
    /// Fails if it was not removed.
    pub fn removed(&self, node: usize, at: LogIndex) -> Checked {
        let is_gone = at.0 <= self.committed.last()
            && self.membership_in(&self.committed, at.0).is_removed(node_id(node));
        require!(
            !self.enabled || is_gone,
            "I15: node {node} is reported as removed at {at}; committed up to {} is {:?}",
            self.committed.last(),
            self.membership_in(&self.committed, at.0)
        );
        Ok(())
    }

    /// Checks a node's response to an operator request.
    ///
    /// # Errors
    /// Fails if the response contradicts the log.
    pub fn granted(&mut self, token: Token, answer: &Outcome<Response>) -> Checked {
        let Some(PendingRequest { node, operator_request, appended }) = self.pending.remove(&token)
        else {
            return Err(format!("I26: {token:?} gets a response without a request: {answer:?}"));
        };
        if !self.enabled {
            return Ok(());
        }
        match (&operator_request, answer) {
            (
                OperatorRequest::Change(_),
                Ok(Response::Admin(AdminResponse::Members { members, .. })),
            ) => {
                let in_force = appended.as_ref().and_then(|appended| self.in_force_after(appended));
                require!(
                    in_force.is_some_and(|in_force| *members == listed(in_force)),
                    "I13: node {node} reports {operator_request:?} as done with {members:?}; of {appended:?} is in \
                     force {in_force:?}"
                );
            }
            (
                OperatorRequest::Transfer(to),
                Ok(Response::Admin(AdminResponse::HandedOver { leader, term })),
            ) => {
                let kept = *to == Some(node_id(node));
                let known = leader.is_none_or(|id| {
                    self.leaders.get(term).is_some_and(|leads| node_id(*leads).get() == id)
                });
                require!(
                    known && (kept || !self.views[node].leads),
                    "node {node} reports a transfer to {leader:?} in term {term}, asked for {to:?}; \
                     leaders were {:?}",
                    self.leaders
                );
            }
            (
                OperatorRequest::Raise(to),
                Ok(Response::Admin(AdminResponse::LevelRaised { level })),
            ) => {
                require!(
                    level >= to && self.model.level() >= *level,
                    "I29: node {node} reports level {level} after a request for {to}; it is {}",
                    self.model.level()
                );
            }
            (_, Ok(other)) => {
                return Err(format!("node {node} answers {other:?} to {operator_request:?}"));
            }
            // The outcome is unknown, or the node is halting.
            (_, Err(Fault::OutcomeUnknown { .. } | Fault::Storage { .. })) => {}
            (_, Err(refusal)) => {
                let Some(appended) = appended else { return Ok(()) };
                // Two requests may name the same change, of which one is rejected.
                let other = self.pending.values_mut().find(|pending| {
                    pending.node == node
                        && pending.appended.is_none()
                        && pending.operator_request.makes(&appended.before, &appended.after)
                });
                match other {
                    Some(other) => other.appended = Some(appended),
                    None => {
                        return Err(format!(
                            "I13: node {node} refuses {operator_request:?} with {refusal}, and has it at {}",
                            appended.index
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the final membership of a change, if it is fully committed.
    fn in_force_after(&self, appended: &Appended) -> Option<&Membership> {
        let &Appended { index, term, .. } = appended;
        if self.committed.at(index)?.term != term {
            return None;
        }
        let first = if appended.after.is_joint() { index + 1 } else { index };
        let config = self.committed.configs_down_to(first).take_while(|at| *at >= first).last()?;
        let membership = self.membership_in(&self.committed, config);
        (!membership.is_joint()).then_some(membership)
    }
}

impl OperatorRequest {
    fn makes(&self, before: &Membership, after: &Membership) -> bool {
        match self {
            Self::Change(change) => before.changed_by(change).as_ref() == Ok(after),
            Self::Transfer(_) | Self::Raise(_) => false,
        }
    }
}

/// Returns the members as a node lists them.
fn listed(membership: &Membership) -> Vec<MemberStatus> {
    let member = |(id, info): (&NodeId, &raft_core::NodeInfo)| MemberStatus {
        id: id.get(),
        peer_addr: info.peer_addr.clone(),
        client_addr: info.client_addr.clone(),
        voter: membership.is_voter(*id),
    };
    membership.nodes().iter().map(member).collect()
}
