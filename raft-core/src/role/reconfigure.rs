//! The leader's part in a membership change (Raft §6, thesis §4).
//!
//! An admitted change is appended and takes effect immediately. The leader leaves a joint membership automatically once
//! both voter sets have committed it, and reports the change as done when the last step is committed.
//!
//! Invariants
//! 1. No change starts until an entry of the leader's own term and all earlier memberships are committed. Without the
//!    first condition, two leaders could each commit a change with disjoint majorities (Ongaro, raft-dev, 10 July
//!    2015).
//! 2. A joint membership is left only after both sets have committed it, even if the leader inherited it.
//! 3. A removed node receives the log until its removal is committed: another leader may still undo the change,
//!    and need the node.
//! 4. A leader that is no longer a voter keeps leading, without counting itself, until the change is committed. It then
//!    transfers leadership and steps down.

use alloc::{collections::BTreeSet, sync::Arc, vec::Vec};

use super::leader::Leader;
use crate::{
    Attributes, Body, ChangeError, LogIndex, Membership, MembershipChange, Message, NodeId,
    Outcome, Reject, Ticket, common::Common, progress::Progress,
};

/// Returns the replication targets: all other nodes of the committed membership and of later ones.
pub(super) fn replicated_to(common: &Common) -> BTreeSet<NodeId> {
    let memberships = common.log.memberships_from(common.commit);
    let ids = memberships.iter().flat_map(|(_, membership)| membership.nodes().keys());
    ids.copied().filter(|id| *id != common.id).collect()
}

impl Leader {
    /// Starts or rejects a membership change.
    pub(crate) fn on_change(
        &mut self,
        common: &mut Common,
        ticket: Ticket,
        change: &MembershipChange,
        attributes: Vec<(NodeId, Attributes)>,
    ) {
        if let Some(to) = self.transferring_to() {
            common.reject(ticket, Reject::Transferring { to });
            return;
        }
        match self.admit(common, change) {
            Ok(next) => {
                self.append_membership(common, next.with_attributes(attributes));
                self.change = Some(ticket);
            }
            Err(reason) => common.reject(ticket, Reject::Change(reason)),
        }
    }

    /// Returns the membership for the first step of `change`, if the change is currently admissible.
    fn admit(&self, common: &Common, change: &MembershipChange) -> Result<Membership, ChangeError> {
        let (at, membership) = common.log.membership();
        if common.commit < self.term_start {
            return Err(ChangeError::TooEarly);
        }
        if at > common.commit || membership.is_joint() {
            return Err(ChangeError::Pending { at });
        }
        let next = membership.changed_by(change)?;
        let (now, span) = (common.now, common.config.election_min);
        for id in change.promoted() {
            let peer = self.peer(id).filter(|peer| peer.is_heard(now, span));
            let Some(peer) = peer else { return Err(ChangeError::LearnerSilent(id)) };
            if !peer.is_caught_up(now, span) {
                let (matched, last) = (peer.matched, common.log.last().index);
                return Err(ChangeError::LearnerBehind { id, matched, last });
            }
        }
        // Both sets have to commit the change, so a node that leaves may still be needed.
        let can_finish = next.quorum_value(|voter| {
            let heard = self.peer(voter).is_some_and(|peer| peer.is_heard(now, span));
            Some(voter == common.id || heard)
        });
        if next.is_joint() && !can_finish {
            return Err(ChangeError::NoQuorum);
        }
        Ok(next)
    }

    pub(super) fn append_membership(&mut self, common: &mut Common, next: Membership) {
        common.append_own(Body::Config(Arc::new(next)));
        self.sync_peers(common);
    }

    /// Takes the next step of a change once the previous one is committed. Returns whether a new membership took
    /// effect.
    pub(super) fn advance_membership(&mut self, common: &mut Common) -> bool {
        if common.commit < self.term_start {
            return false;
        }
        self.sync_peers_on_commit(common);
        let (at, membership) = common.log.membership();
        let membership = Arc::clone(membership);
        if at > common.commit {
            return false;
        }
        match membership.leave_joint() {
            // During a transfer nothing is appended.
            Ok(next) if self.transfer.is_none() => {
                self.append_membership(common, next);
                true
            }
            Ok(_) => false,
            Err(_uniform) => {
                if let Some(ticket) = self.change.take() {
                    common.reply(ticket, Outcome::Done);
                }
                if !membership.is_voter(common.id) {
                    self.begin_step_down(common);
                }
                false
            }
        }
    }

    /// Syncs the peers if a newer membership has been committed since the last sync.
    fn sync_peers_on_commit(&mut self, common: &mut Common) {
        let synced_membership =
            common.log.membership_at(common.commit).map_or(LogIndex(0), |(at, _)| at);
        if synced_membership > self.synced_membership {
            self.synced_membership = synced_membership;
            self.sync_peers(common);
        }
    }

    /// Updates the peers to match the memberships that may be effective. A node whose removal is committed is notified
    /// once; if that message is lost, it finds out when it requests a vote.
    fn sync_peers(&mut self, common: &mut Common) {
        let wanted = replicated_to(common);
        let (synced_membership, term) = (self.synced_membership, common.term());
        self.peers.retain(|peer| {
            let stays = wanted.contains(&peer.id);
            if !stays {
                common.outbox.send(peer.id, term, Message::Removed { at: synced_membership });
            }
            stays
        });
        let (next, now) = (common.log.last().index.next(), common.now);
        for id in wanted {
            if let Err(slot) = self.peers.binary_search_by_key(&id, |peer| peer.id) {
                self.peers.insert(slot, Progress::new(id, next, now));
            }
        }
    }
}
