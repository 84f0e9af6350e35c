//! Voting: how a node responds to a candidate (Raft §5.2, §5.4.1), and when it ignores the request.
//!
//! Members and non-members, voters and learners are treated alike, since the candidate may know a newer membership than
//! this node. The rules apply in this order:
//! 1. A removed node is notified of its removal.
//! 2. A candidate of an earlier term is rejected, and learns the current term.
//! 3. While this node hears from a leader or has promised it a lease, other candidates are ignored (Raft §6, thesis
//!    §4.2.3): a node that has lost contact with the leader must not depose it. The only exception is a voter that is
//!    the target of a leadership transfer (thesis §3.10).
//! 4. The vote goes to the first candidate of the term whose log is at least as up to date as this node's.
//!
//! Responses wait until the ballot is durable (`outbox.rs`).

use super::{ElectionTimer, Follower, Role};
use crate::{Ballot, LogPos, Message, NodeId, Term, VoteKind, raft::Raft};

impl Raft {
    /// Handles a request for a vote in term `asked` from a candidate whose log ends at `last`.
    pub(crate) fn on_vote(&mut self, from: NodeId, asked: Term, kind: VoteKind, last: LogPos) {
        if let Some(at) = self.common.removed_at(from) {
            // The candidate has missed its removal, and would retry forever.
            let term = self.common.term();
            self.common.outbox.send(from, term, Message::Removed { at });
            return;
        }
        let own = self.common.term();
        if asked < own {
            // Without this response, a group with the higher term and a group with the longer log would reject each
            // other forever.
            self.reply_to_vote(from, kind, asked, false);
            return;
        }
        let has_leader = self.is_sticky(from) || self.common.has_promised_another(from);
        let is_successor = kind == VoteKind::Transfer && self.common.membership().is_voter(from);
        if has_leader && !is_successor {
            return;
        }
        let up_to_date = last >= self.common.last_pos_upper_bound();
        match kind {
            VoteKind::Pre => {
                let free = asked > own || self.may_vote_for(from);
                // A delayed grant would disrupt the election that has finished meanwhile. The request is retried.
                if self.common.can_vote_promptly() {
                    let granted = free && up_to_date && !self.wins_tie(from, asked, last);
                    self.reply_to_vote(from, kind, asked, granted);
                    self.settle_turn(from, asked, granted);
                }
            }
            VoteKind::Real | VoteKind::Transfer => {
                if asked > own {
                    self.become_follower(asked, None, ElectionTimer::Keep);
                }
                let granted = up_to_date && self.may_vote_for(from);
                if granted {
                    self.common.set_ballot(Ballot { term: asked, voted_for: Some(from) });
                    let now = self.common.now;
                    if let Role::Follower(follower) = &mut self.role {
                        follower.restart_timeout(now);
                    } else {
                        // A pre-candidate gives way to the candidate it voted for.
                        self.become_follower(asked, None, ElectionTimer::Reset);
                    }
                }
                self.reply_to_vote(from, kind, asked, granted);
            }
        }
    }

    /// Returns whether there is an active leader other than `candidate`: either this node, or one that it has heard
    /// from within the minimum election timeout over a connection that is still up.
    fn is_sticky(&self, candidate: NodeId) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(Follower { leader: Some(leader), .. }) => {
                // A leader that requests votes has stepped down.
                leader.id != candidate
                    && leader.is_connected
                    && leader.last_contact.after(self.common.config.election_min) > self.common.now
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => false,
        }
    }

    /// Returns whether this node has not voted in this term, or has voted for `candidate`.
    fn may_vote_for(&self, candidate: NodeId) -> bool {
        self.common.ballot.voted_for.is_none_or(|voted| voted == candidate)
    }

    fn reply_to_vote(&mut self, to: NodeId, kind: VoteKind, asked: Term, granted: bool) {
        let term = self.common.term();
        self.common.outbox.send_after_ballot(to, term, Message::VoteReply { kind, granted, asked });
    }
}
