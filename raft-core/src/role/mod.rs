//! The roles, their role-specific state, and the transitions between them.
//!
//! ```text
//!              timeout                 quorum would vote           quorum voted
//!  ┌──────────┐ ──────► ┌──────────────┐ ──────► ┌───────────┐ ──────► ┌────────┐
//!  │ Follower │         │ PreCandidate │         │ Candidate │         │ Leader │
//!  └──────────┘ ◄────── └──────────────┘ ◄────── └───────────┘         └────────┘
//!        ▲   a leader of the term, or a higher term        retry              │
//!        └────────────────────────────────────────────────────────────────────┘
//!             a higher term, no response from a quorum for `election_min`, or a committed
//!             membership in which it is not a voter
//!
//!  Follower ──► Candidate as well, without a pre-vote, on a leadership transfer (`transfer.rs`).
//! ```
//!
//! A node always starts as a follower, and becomes leader only by counting votes in memory. A transition replaces the
//! whole role, so none of its state survives: a leader that steps down cannot send another heartbeat, and a
//! pre-candidate has no known leader.
//!
//! `raft.rs` decides when a node adopts a higher term, and `vote.rs` how it votes.

mod candidate;
mod comparison;
mod follower;
pub(crate) mod leader;
pub(crate) mod pair;
mod reads;
mod reconfigure;
mod resign;
mod stall;
mod succession;
mod transfer;
mod uncommitted;
mod vote;

use alloc::boxed::Box;

pub(crate) use candidate::{Candidacy, PreCandidacy};
pub(crate) use follower::{Append, Follower, KnownLeader};
pub(crate) use leader::Leader;
pub(crate) use resign::Trials;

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

/// The handling of the election timer when a node becomes a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ElectionTimer {
    /// Restart with a full timeout, because there is a leader or this node has granted a vote.
    Reset,
    /// Restart with a longer timeout, because this node has resigned, or its links are slow. Its log is the longest, so it would
    /// win the election back.
    Abstain,
    /// Keep the timer running, because there is no reason to wait longer. A node that was not a follower has no timer,
    /// and uses the election retry delay.
    Keep,
}

impl Raft {
    /// Becomes a follower in `term`, which is the current term or a later one.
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
        let timeout = match leader {
            Some(_) if self.common.campaigns_in_order => self.common.config.election_min,
            Some(_) | None => self.common.draw_election_timeout(),
        };
        let election_at = match (timer, &self.role) {
            (ElectionTimer::Reset, _) => now.after(timeout),
            (ElectionTimer::Abstain, _) => now.after(timeout + self.common.config.persist_stall),
            (ElectionTimer::Keep, Role::Follower(follower)) => follower.election_at,
            (
                ElectionTimer::Keep,
                Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) | Role::Halted,
            ) => now.after(self.common.draw_retry()),
        };
        if leader.is_some() {
            self.common.max_vote_delay = self.common.config.election_min;
        }
        let leader = leader.map(|id| KnownLeader { id, last_contact: now, is_connected: true });
        self.change_role(Role::Follower(Follower::new(leader, timeout, election_at)));
    }

    /// Halts the node permanently.
    pub(crate) fn halt(&mut self, error: FatalError) {
        if !matches!(self.role, Role::Halted) {
            self.change_role(Role::Halted);
            self.common.forget_all_tickets();
            self.common.outbox.clear();
            self.fatal = Some(error);
        }
    }

    /// Handles a self-declared leader whose message contradicts the local log or the known leader. If the sender is a
    /// member, data is at risk and the node halts. A non-member cannot halt it.
    pub(crate) fn halt_if_member(&mut self, from: NodeId, error: FatalError) {
        if self.common.is_known_member(from) {
            self.halt(error);
        } else {
            self.common.counters.invalid_messages += 1;
        }
    }

    /// Replaces the role and completes the old role's pending requests.
    pub(crate) fn change_role(&mut self, role: Role) {
        let reason = match role {
            Role::Halted => Reject::Halted,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                Reject::NoQuorum
            }
        };
        match core::mem::replace(&mut self.role, role) {
            Role::Follower(follower) => follower.close(&mut self.common, reason),
            Role::Leader(leader) => leader.close(&mut self.common, reason),
            Role::Candidate(_) => self.common.outbox.withdraw_votes(),
            Role::PreCandidate(_) | Role::Halted => {}
        }
    }

    /// Returns the leader of the current term, if known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader.map(|leader| leader.id),
            Role::Leader(_) => Some(self.common.id),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => None,
        }
    }

    /// Handles a notification that a committed membership has removed this node. The driver may stop the node as a
    /// result, so only a member or the leader is trusted.
    pub(crate) fn on_removed(&mut self, from: NodeId, at: LogIndex) {
        if !self.common.is_known_member(from) && self.leader() != Some(from) {
            self.common.counters.invalid_messages += 1;
            return;
        }
        match &self.role {
            // A leader has the newest membership that can be committed, so it knows better or soon will.
            Role::Leader(_) | Role::Halted => {}
            Role::Follower(_) => self.common.record_removal(at),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.common.record_removal(at);
                self.become_follower(self.common.term(), None, ElectionTimer::Reset);
            }
        }
    }
}

/// Returns the earliest of `deadlines`.
pub(crate) fn earliest<const N: usize>(deadlines: [Option<Micros>; N]) -> Micros {
    deadlines.into_iter().flatten().min().unwrap_or(Micros(u64::MAX))
}
