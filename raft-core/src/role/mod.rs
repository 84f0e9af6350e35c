//! The roles, each with the state that exists only in it, and the changes between them.
//!
//! ```text
//!              timeout                 quorum would vote           quorum voted
//!  ┌──────────┐ ──────► ┌──────────────┐ ──────► ┌───────────┐ ──────► ┌────────┐
//!  │ Follower │         │ PreCandidate │         │ Candidate │         │ Leader │
//!  └──────────┘ ◄────── └──────────────┘ ◄────── └───────────┘         └────────┘
//!        ▲   a leader of the term, or a higher term        retry              │
//!        └────────────────────────────────────────────────────────────────────┘
//!             a higher term, no answer from a quorum for `election_min`, or a committed
//!             membership in which it is no voter
//!
//!  Follower ──► Candidate as well, without a pre-vote, when the leader hands over (`transfer.rs`).
//! ```
//!
//! A node always starts as a follower, and becomes leader only by counting votes in memory. A role is
//! replaced as a whole, so nothing of it survives: a leader that steps down cannot send another
//! heartbeat, a pre-candidate knows no leader.
//!
//! When a node adopts a higher term is decided in `raft.rs`, how it votes in `vote.rs`.

mod candidate;
mod follower;
pub(crate) mod leader;
mod reconfigure;
mod stall;
mod transfer;
mod vote;

use alloc::boxed::Box;

pub(crate) use candidate::{Candidacy, PreCandidacy};
pub(crate) use follower::{Append, Follower, KnownLeader};
pub(crate) use leader::Leader;

use crate::{Ballot, FatalError, LogIndex, Micros, NodeId, Reject, RoleKind, Term, raft::Raft};

/// A role with its state.
#[derive(Debug)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidacy),
    Candidate(Candidacy),
    Leader(Box<Leader>),
    Halted,
}

impl Role {
    pub(crate) const fn kind(&self) -> RoleKind {
        match self {
            Self::Follower(_) => RoleKind::Follower,
            Self::PreCandidate(_) => RoleKind::PreCandidate,
            Self::Candidate(_) => RoleKind::Candidate,
            Self::Leader(_) => RoleKind::Leader,
            Self::Halted => RoleKind::Halted,
        }
    }
}

/// What becomes of the election timer when a node becomes a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ElectionTimer {
    /// It starts again with a full timeout: there is a leader, or a candidate that got this node's vote.
    Reset,
    /// It runs on: nothing happened that would be a reason to wait longer. A node that was no follower
    /// has none, and waits as before another try.
    Keep,
}

impl Raft {
    /// Becomes a follower in `term`, which is this one or a later one.
    pub(crate) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        timer: ElectionTimer,
    ) {
        let now = self.common.now;
        // Within a term the vote is kept: forgetting it would allow a second one.
        if term > self.common.term() {
            self.common.set_ballot(Ballot { term, voted_for: None });
        }
        let timeout = self.common.draw_election_timeout();
        let election_at = match (timer, &self.role) {
            (ElectionTimer::Reset, _) => now.after(timeout),
            (ElectionTimer::Keep, Role::Follower(follower)) => follower.election_at,
            (
                ElectionTimer::Keep,
                Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) | Role::Halted,
            ) => now.after(self.common.draw_retry()),
        };
        if leader.is_some() {
            self.common.votes_may_take = self.common.config.election_min;
        }
        let leader = leader.map(|id| KnownLeader { id, last_contact: now, is_connected: true });
        self.change_role(Role::Follower(Follower::new(leader, timeout, election_at)));
    }

    /// Stops for good.
    pub(crate) fn halt(&mut self, error: FatalError) {
        if !matches!(self.role, Role::Halted) {
            self.change_role(Role::Halted);
            self.common.forget_all_tickets();
            self.common.outbox.clear();
            self.fatal = Some(error);
        }
    }

    /// A node that claims to lead has sent what contradicts this node's log or its leader. If it is a
    /// member, data is at stake and the node halts; a stranger cannot stop it.
    pub(crate) fn halt_if_member(&mut self, from: NodeId, error: FatalError) {
        if self.common.knows(from) {
            self.halt(error);
        } else {
            self.common.counters.invalid_messages += 1;
        }
    }

    /// Replaces the role. Whoever waits for an answer from the old one gets it.
    pub(crate) fn change_role(&mut self, role: Role) {
        let why = match role {
            Role::Halted => Reject::Halted,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                Reject::NoQuorum
            }
        };
        match core::mem::replace(&mut self.role, role) {
            Role::Follower(follower) => follower.close(&mut self.common, why),
            Role::Leader(leader) => leader.close(&mut self.common, why),
            Role::Candidate(_) => self.common.outbox.withdraw_votes(),
            Role::PreCandidate(_) | Role::Halted => {}
        }
    }

    /// The leader of this term, if known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader.map(|leader| leader.id),
            Role::Leader(_) => Some(self.common.id),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => None,
        }
    }

    /// Another node says that a committed membership removed this one for good. The driver may stop the
    /// node then, so only a member or the leader is believed.
    pub(crate) fn on_removed(&mut self, from: NodeId, at: LogIndex) {
        if !self.common.knows(from) && self.leader() != Some(from) {
            self.common.counters.invalid_messages += 1;
            return;
        }
        match &self.role {
            // A leader knows better, or soon will: its membership is the newest that can be committed.
            Role::Leader(_) | Role::Halted => {}
            Role::Follower(_) => self.common.note_removal(at),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.common.note_removal(at);
                self.become_follower(self.common.term(), None, ElectionTimer::Reset);
            }
        }
    }
}

/// The earliest of some deadlines.
pub(crate) fn earliest<const N: usize>(deadlines: [Option<Micros>; N]) -> Micros {
    deadlines.into_iter().flatten().min().unwrap_or(Micros(u64::MAX))
}
