//! Leadership transfer (thesis §3.10), because the caller asks for it or because the leader is no voter any
//! more.
//!
//! During a transfer the leader appends nothing, so its log has a fixed end. Once the target has all of it,
//! durably, it is sent `TimeoutNow` and stands for election at once. It needs no pre-vote, and the others vote
//! for it although they hear a leader, since that leader itself wants it. Until this node sees a higher term it
//! still leads; if that takes longer than the shortest election timeout (more on slow disks), it goes on as before.
//!
//! A leader that is no voter does the same, but waits until everything is committed and then steps down for
//! good, so that no caller is left without an answer.

use super::{Role, leader::Leader};
use crate::{
    LogIndex, LogPos, Message, Micros, NodeId, Outcome, Reject, Ticket, TransferError, VoteKind,
    Voters, common::Common, raft::Raft,
};

/// A transfer under way.
#[derive(Debug)]
pub(super) struct Transfer {
    to: NodeId,
    /// The caller's; `None` if the transfer is the leader's own decision.
    ticket: Option<Ticket>,
    /// The end of the log, beyond which nothing is appended.
    fence: LogIndex,
    pub(super) give_up_at: Micros,
    /// `TimeoutNow` is to be sent, or sent again.
    pub(super) is_due: bool,
    /// `TimeoutNow` was sent at least once.
    is_sent: bool,
}

impl Leader {
    /// The target of the transfer under way.
    pub(crate) fn transferring_to(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.to)
    }

    /// Begins a transfer, or refuses it with the reason.
    pub(crate) fn on_transfer(&mut self, common: &mut Common, ticket: Ticket, to: Option<NodeId>) {
        if let Some(to) = self.transferring_to() {
            common.reject(ticket, Reject::Transferring { to });
            return;
        }
        if to == Some(common.id) {
            common.reply(ticket, Outcome::Done);
            return;
        }
        match self.successor(common, to) {
            Ok(to) => self.begin_transfer(common, to, Some(ticket)),
            Err(why) => common.reject(ticket, Reject::Transfer(why)),
        }
    }

    /// The node to take over: `wanted` if it can, otherwise the one with the highest match index.
    fn successor(&self, common: &Common, wanted: Option<NodeId>) -> Result<NodeId, TransferError> {
        let (now, span) = (common.now, common.config.election_min);
        let votes = |id| common.membership().is_voter(id);
        let Some(id) = wanted else {
            return self.best_successor(common, |_id| true).ok_or(TransferError::NoTarget);
        };
        if !votes(id) {
            return Err(TransferError::NotVoter(id));
        }
        let heard = self.peer(id).is_some_and(|peer| peer.is_heard(now, span));
        if heard { Ok(id) } else { Err(TransferError::Silent(id)) }
    }

    /// Returns the eligible, responsive voter with the highest match index; among equals, the lowest id.
    pub(super) fn best_successor(
        &self,
        common: &Common,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let (Voters::Uniform(voters) | Voters::Joint { new: voters, .. }) =
            common.membership().voters();
        let heard =
            self.peers.iter().filter(|peer| peer.is_heard(common.now, common.config.election_min));
        let eligible = heard.filter(|peer| voters.contains(&peer.id) && is_eligible(peer.id));
        eligible.rev().max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }

    pub(super) fn begin_transfer(&mut self, common: &Common, to: NodeId, ticket: Option<Ticket>) {
        let give_up_at = common.now.after(common.transfer_timeout());
        let fence = common.log.last().index;
        self.transfer =
            Some(Transfer { to, ticket, fence, give_up_at, is_due: true, is_sent: false });
    }

    /// This node is no voter in a committed membership: it hands over and steps down.
    pub(super) fn begin_to_leave(&mut self, common: &Common) {
        if self.leave_by.is_none() {
            self.leave_by = Some(common.now.after(common.config.election_min));
        }
        if self.transfer.is_none()
            && let Ok(to) = self.successor(common, None)
        {
            self.begin_transfer(common, to, None);
        }
    }

    /// Sends `TimeoutNow` once the target has the whole log. Returns whether this node has to step down now.
    #[must_use]
    pub(super) fn drive_transfer(&mut self, common: &mut Common) -> bool {
        let is_late = self.leave_by.is_some_and(|at| at <= common.now);
        let leaves = self.leave_by.is_some();
        let Some(transfer) = &mut self.transfer else { return is_late };
        let last = common.log.last();
        assert!(
            last.index == transfer.fence,
            "the log grew to {} during a transfer begun at {}",
            last.index,
            transfer.fence
        );
        let peer = self.peers.iter().find(|peer| peer.id == transfer.to);
        let ready = peer.is_some_and(|peer| peer.matched == transfer.fence)
            && (!leaves || common.commit == transfer.fence);
        if ready && transfer.is_due {
            transfer.is_due = false;
            transfer.is_sent = true;
            self.has_sent_timeout_now = true;
            common.outbox.send(transfer.to, common.term(), Message::TimeoutNow { at: last });
        }
        is_late || (leaves && transfer.is_sent)
    }

    /// Gives up a transfer that takes too long.
    pub(super) fn expire_transfer(&mut self, common: &mut Common) {
        let now = common.now;
        if let Some(Transfer { to, ticket, .. }) =
            self.transfer.take_if(|transfer| transfer.give_up_at <= now)
            && let Some(ticket) = ticket
        {
            common.reject(ticket, Reject::Transfer(TransferError::TimedOut(to)));
        }
    }

    /// The role ends. If `TimeoutNow` was sent and the term is higher now, the transfer has succeeded.
    pub(super) fn close_transfer(&mut self, common: &mut Common, why: Reject) {
        let is_deposed = self.term < common.term();
        let Some(Transfer { to, ticket: Some(ticket), is_sent, .. }) = self.transfer.take() else {
            return;
        };
        if why == Reject::Halted {
            common.reject(ticket, why);
        } else if is_sent && (is_deposed || self.leave_by.is_some()) {
            common.reply(ticket, Outcome::Done);
        } else {
            common.reject(ticket, Reject::Transfer(TransferError::Interrupted(to)));
        }
    }
}

impl Raft {
    /// The leader asks this node to take over.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, at: LogPos) {
        let led_by_sender = match &self.role {
            Role::Follower(follower) => follower.follows(from),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) | Role::Halted => false,
        };
        // With less than the leader's whole log it could not be sure to win.
        if led_by_sender && self.may_stand() && self.common.log.last() == at {
            // The leader releases this node from its promise.
            self.common.promise = None;
            self.start_election(VoteKind::Transfer);
        }
    }
}
