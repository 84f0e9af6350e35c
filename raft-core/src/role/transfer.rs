//! Leadership transfer (thesis §3.10), on request or because the leader is no longer a voter.
//!
//! During a transfer the leader appends nothing, so the end of its log is fixed. Once the target has the whole log on
//! disk, it is sent `TimeoutNow` and campaigns immediately. It skips the pre-vote, and the others vote for it despite
//! having a leader, since that leader initiated the election. This node remains the leader until it sees a higher term.
//! If that takes longer than the minimum election timeout (more on slow disks and long links), it aborts the transfer.
//!
//! A leader that resigns (`resign.rs`) or is no longer a voter does the same, but waits until all entries are committed,
//! so that every caller gets a response, and then steps down. It does so at the deadline too, unless it has resigned and no
//! successor is ready any more.

use super::{Role, leader::Leader};
use crate::{
    LogIndex, LogPos, Message, Micros, NodeId, Outcome, Reject, Ticket, TransferError, VoteKind,
    Voters, common::Common, raft::Raft,
};

/// A transfer in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    to: NodeId,
    /// The caller's ticket, or `None` if the leader initiated the transfer.
    ticket: Option<Ticket>,
    /// The end of the log, beyond which nothing is appended.
    fence: LogIndex,
    pub(super) deadline: Micros,
    /// True if `TimeoutNow` must be sent or resent.
    pub(super) is_due: bool,
    /// True once `TimeoutNow` has been sent.
    is_sent: bool,
}

impl Leader {
    /// Returns the target of the transfer in progress.
    pub(crate) fn transferring_to(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.to)
    }

    /// Starts or rejects a transfer.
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
            Err(reason) => common.reject(ticket, Reject::Transfer(reason)),
        }
    }

    /// Validates the target `wanted` or, if none is given, picks the voter with the highest match index.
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
        // On a congested link, responses are late although entries still arrive.
        let Common { now, config, .. } = common;
        let heard = self.peers.iter().filter(|peer| {
            peer.is_heard(*now, config.election_min) || peer.can_store(*now, config)
        });
        let eligible = heard.filter(|peer| voters.contains(&peer.id) && is_eligible(peer.id));
        eligible.rev().max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }

    pub(super) fn begin_transfer(&mut self, common: &Common, to: NodeId, ticket: Option<Ticket>) {
        // The last entries, `TimeoutNow` and the target's request for a vote travel one after another.
        let round_trip = self.peer(to).map(|peer| peer.round_trip).unwrap_or_default();
        let travel = 2 * round_trip.min(common.config.election_min);
        self.transfer_until(
            common,
            to,
            ticket,
            common.now.after(common.transfer_timeout() + travel),
        );
    }

    /// Starts transferring leadership to `to`, and steps down at the deadline if a successor is ready.
    pub(super) fn begin_resignation(&mut self, common: &Common, to: NodeId) {
        // The backlog takes about one stall threshold. A trial is not worth a longer pause, but a faster successor is.
        let stalls = if common.trials.needs_comparison { 2 } else { 1 };
        let deadline = common
            .now
            .after((common.config.persist_stall * stalls).max(common.config.election_min));
        if self.step_down_by.is_none() {
            (self.step_down_by, self.slowness.is_resigning) = (Some(deadline), true);
        }
        self.transfer_until(common, to, None, deadline);
    }

    fn transfer_until(
        &mut self,
        common: &Common,
        to: NodeId,
        ticket: Option<Ticket>,
        deadline: Micros,
    ) {
        let fence = common.log.last().index;
        self.transfer =
            Some(Transfer { to, ticket, fence, deadline, is_due: true, is_sent: false });
    }

    /// Starts transferring leadership and stepping down, because the committed membership excludes this node from the
    /// voters.
    pub(super) fn begin_step_down(&mut self, common: &Common) {
        self.slowness.is_resigning = false;
        if self.step_down_by.is_none() {
            self.step_down_by = Some(common.now.after(common.config.election_min));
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
        let is_late = self.step_down_by.is_some_and(|at| at <= common.now);
        if is_late
            && core::mem::take(&mut self.slowness.is_resigning)
            && !self.has_successor(common)
        {
            self.step_down_by = None;
            self.expire_transfer(common);
            return false;
        }
        let is_stepping_down = self.step_down_by.is_some();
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
            && (!is_stepping_down || common.commit == transfer.fence);
        if ready && transfer.is_due {
            transfer.is_due = false;
            transfer.is_sent = true;
            self.has_sent_timeout_now = true;
            common.outbox.send(transfer.to, common.term(), Message::TimeoutNow { at: last });
        }
        is_late || (is_stepping_down && transfer.is_sent)
    }

    /// Returns whether the other voters could elect a leader at once.
    fn has_successor(&self, common: &Common) -> bool {
        let is_ready = |id| self.is_ready_to_lead(common, id, common.commit.next());
        self.is_dispensable(common) && self.best_successor(common, is_ready).is_some()
    }

    /// Aborts a transfer that has timed out.
    pub(super) fn expire_transfer(&mut self, common: &mut Common) {
        let now = common.now;
        if let Some(Transfer { to, ticket, .. }) =
            self.transfer.take_if(|transfer| transfer.deadline <= now)
            && let Some(ticket) = ticket
        {
            common.reject(ticket, Reject::Transfer(TransferError::TimedOut(to)));
        }
    }

    /// Completes the transfer when the role ends. It has succeeded if `TimeoutNow` was sent and the term has increased.
    pub(super) fn close_transfer(&mut self, common: &mut Common, reason: Reject) {
        let is_deposed = self.term < common.term();
        let Some(Transfer { to, ticket: Some(ticket), is_sent, .. }) = self.transfer.take() else {
            return;
        };
        if reason == Reject::Halted {
            common.reject(ticket, reason);
        } else if is_sent && (is_deposed || self.step_down_by.is_some()) {
            common.reply(ticket, Outcome::Done);
        } else {
            common.reject(ticket, Reject::Transfer(TransferError::Interrupted(to)));
        }
    }
}

impl Raft {
    /// Handles the leader's request to take over.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, at: LogPos) {
        let led_by_sender = match &self.role {
            Role::Follower(follower) => follower.follows(from),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) | Role::Halted => false,
        };
        // Without the leader's whole log, this node might lose the election.
        if led_by_sender && self.can_campaign() && self.common.log.last() == at {
            // The leader releases this node from its promise.
            self.common.promise = None;
            self.start_election(VoteKind::Transfer);
        }
    }
}
