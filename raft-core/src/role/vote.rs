//! Voting: how a node answers a candidate (Raft §5.2, §5.4.1), and when it does not answer at all.
//!
//! Members and strangers, voters and learners are answered alike, since the candidate may know a newer
//! membership than this node. In this order:
//! 1. A node that was removed for good is told so.
//! 2. A candidate of an earlier term is refused, and learns the term.
//! 3. While a leader is heard, or was promised a lease, everybody else is ignored (Raft §6, thesis §4.2.3):
//!    a node that lost touch with the leader must not depose it. Only a voter that the leader itself has told
//!    to stand may pass (thesis §3.10).
//! 4. The vote goes to the first candidate of the term whose log is at least as up to date as this node's.
//!
//! Answers wait until the ballot is durable (`outbox.rs`).

use super::{ElectionTimer, Follower, Role};
use crate::{Ballot, LogPos, Message, NodeId, Term, VoteKind, raft::Raft};

impl Raft {
    /// Answers a candidate that asks for a vote in term `asked`, with a log that ends at `last`.
    pub(crate) fn on_vote(&mut self, from: NodeId, asked: Term, kind: VoteKind, last: LogPos) {
        if let Some(at) = self.common.removed_at(from) {
            // It missed its removal, and would ask for ever.
            let term = self.common.term();
            self.common.outbox.send(from, term, Message::Removed { at });
            return;
        }
        let own = self.common.term();
        if asked < own {
            // Without this answer, a group with the higher term and one with the longer log would refuse
            // each other for ever.
            self.answer_vote(from, kind, asked, false);
            return;
        }
        let has_leader = self.is_sticky(from) || self.common.has_promised_another(from);
        let is_successor = kind == VoteKind::Transfer && self.common.membership().is_voter(from);
        if has_leader && !is_successor {
            return;
        }
        let up_to_date = last >= self.common.had_at_most();
        match kind {
            VoteKind::Pre => {
                let free = asked > own || self.may_vote_for(from);
                // A delayed grant would disrupt the election that has finished meanwhile. The request is repeated.
                if self.common.can_vote_promptly() {
                    self.answer_vote(from, kind, asked, free && up_to_date);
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
                self.answer_vote(from, kind, asked, granted);
            }
        }
    }

    /// Whether a leader other than `candidate` is heard: this node leads itself, or has heard from the leader
    /// within the shortest election timeout, over a connection that has not broken since.
    fn is_sticky(&self, candidate: NodeId) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(Follower { leader: Some(leader), .. }) => {
                // A leader that asks for votes has stepped down.
                leader.id != candidate
                    && leader.is_connected
                    && leader.last_contact.after(self.common.config.election_min) > self.common.now
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => false,
        }
    }

    /// Whether the vote of this term is free, or `candidate` has it already.
    fn may_vote_for(&self, candidate: NodeId) -> bool {
        self.common.ballot.voted_for.is_none_or(|voted| voted == candidate)
    }

    fn answer_vote(&mut self, to: NodeId, kind: VoteKind, asked: Term, granted: bool) {
        let term = self.common.term();
        self.common.outbox.send_after_ballot(to, term, Message::VoteReply { kind, granted, asked });
    }
}
