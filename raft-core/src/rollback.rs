//! Recovery of a node whose storage was rolled back to an earlier copy, ballot included.
//!
//! Only its peers can reveal such a loss, so detecting it is up to the driver. The node knows neither the entries that it
//! has acknowledged nor the terms in which it has voted, and regains its rights in three steps:
//!
//! 1. It ignores its peers. Otherwise it could help a deposed leader to commit.
//! 2. The driver supplies a bound on its former terms. The node enters that term without a vote to give, and follows leaders.
//! 3. Its quarantine ends like any other once a leader reports its last index (`quarantine.rs`). If there is no leader,
//!    the driver can supply the end of the most up-to-date log of all voters, and the node votes for any log that reaches it.
//!
//! Only the quarantine is persisted, so a restart returns to the first step.
//!
//! If the rollback is noticed too late, a leader may lack committed entries. A node that has them halts if it can tell
//! (`contradicts_commit`). It cannot tell if it did not learn of their commit, or if it is offered a later snapshot. The
//! driver can therefore suspend both ways of discarding entries (`may_discard`).

use crate::{
    Ballot, LogIndex, LogPos, Micros, NodeId, Quarantine, Term,
    common::Common,
    raft::Raft,
    role::{ElectionTimer, Role},
};

impl Quarantine {
    /// The quarantine of a node whose storage was rolled back: no term is known to be later than the loss.
    pub const ROLLED_BACK: Self = Self::After(Term(u64::MAX));
}

/// The bounds that the driver has supplied since the rollback was reported, or since the start.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RollbackBounds {
    None,
    /// The ballot is at least as late as the lost one.
    Term,
    /// In addition, no voter's log is more up to date than this position.
    Log(LogPos),
}

/// The driver's control over truncations and snapshot installs.
#[derive(Debug, Default)]
pub(crate) struct DiscardGuard {
    is_on: bool,
    has_withheld: bool,
    /// The last term in which it has withheld a discard since it was turned on.
    withheld_in: Option<Term>,
}

impl Common {
    /// Returns whether a log that has an entry at `pos` must lack one that is committed here.
    pub(crate) fn contradicts_commit(&self, pos: LogPos) -> bool {
        if pos.index > self.commit {
            return self.log.term_at(self.commit).is_some_and(|term| pos.term < term);
        }
        // Terms never fall along a log, which also bounds those of compacted entries.
        self.log.term_at(pos.index).map_or(pos.term > self.log.base().term, |term| term != pos.term)
    }

    /// Returns whether the log may be truncated, or replaced by a snapshot. Every such change passes this check.
    pub(crate) fn may_discard(&mut self) -> bool {
        let is_withheld = self.guard.is_on && self.log.last().index > LogIndex(0);
        self.guard.has_withheld |= is_withheld;
        self.guard.withheld_in = is_withheld.then_some(self.term());
        !is_withheld
    }

    /// Returns whether the guard keeps the node from following its current leader.
    pub(crate) fn is_withholding(&self) -> bool {
        self.guard.withheld_in == Some(self.term())
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.quarantine == Some(Quarantine::ROLLED_BACK)
    }

    /// Returns whether the node may have been in a later term than its ballot shows.
    pub(crate) fn has_lost_ballot(&self) -> bool {
        self.is_rolled_back() && matches!(self.rollback, RollbackBounds::None)
    }

    /// Returns the position that a log must reach to hold all that can be recovered after a rollback, if it is known.
    pub(crate) fn rollback_end(&self) -> Option<LogPos> {
        match self.rollback {
            RollbackBounds::Log(end) => self.is_rolled_back().then_some(end),
            RollbackBounds::None | RollbackBounds::Term => None,
        }
    }
}

impl Raft {
    /// Reports that this node's storage is older than a state that a peer has seen. The node enters
    /// [`Quarantine::ROLLED_BACK`], and ignores its peers until [`Raft::bound_rollback`] is called. So does a node that
    /// starts in that quarantine.
    pub fn report_rollback(&mut self, now: Micros) {
        if matches!(self.role, Role::Halted) {
            return;
        }
        self.common.now = self.common.now.max(now);
        self.common.rollback = RollbackBounds::None;
        self.common.loss.begin_term();
        self.common.set_quarantine(Some(Quarantine::ROLLED_BACK));
        self.become_follower(self.common.term(), None, ElectionTimer::Reset);
    }

    /// Bounds the loss of a node in [`Quarantine::ROLLED_BACK`], with what other voters have reported since the rollback.
    ///
    /// `term` is the highest term among all other voters. A majority is not enough, because it may exclude a candidate
    /// that has the lost vote and has not won yet. `last` is the end of the most up-to-date log of any voter, if known.
    pub fn bound_rollback(&mut self, now: Micros, term: Term, last: Option<LogPos>) {
        if matches!(self.role, Role::Halted) || !self.common.is_rolled_back() {
            return;
        }
        self.common.now = self.common.now.max(now);
        if self.common.has_lost_ballot() {
            self.become_follower(term.max(self.common.term()), None, ElectionTimer::Reset);
            // The lost ballot may have held a vote in this term. One for the node itself is of no use to any candidate.
            let voted_for = self.common.ballot.voted_for.or(Some(self.common.id));
            self.common.set_ballot(Ballot { voted_for, ..self.common.ballot });
            self.common.rollback = RollbackBounds::Term;
        }
        if let (RollbackBounds::Term, Some(last)) = (self.common.rollback, last) {
            self.common.rollback = RollbackBounds::Log(last);
        }
    }

    /// Returns whether a log that ends at `pos` holds only entries that are committed here, or `None` if this node has
    /// compacted too much to tell.
    #[must_use]
    pub fn has_committed(&self, pos: LogPos) -> Option<bool> {
        let Common { log, commit, .. } = &self.common;
        if pos.index > *commit || self.common.contradicts_commit(pos) {
            return Some(false);
        }
        // One leader wrote both entries if they have the same term.
        (pos.index >= log.base().index || pos.term == log.base().term).then_some(true)
    }

    /// Suspends or resumes the discarding of entries. While the guard is on, the node ignores an append that would truncate
    /// its log and a snapshot that would replace it, as if they had been lost. Off by default.
    ///
    /// Turn it on while the leader may have been elected with the vote of a node whose storage was rolled back.
    pub const fn guard_log(&mut self, is_on: bool) {
        self.common.guard.is_on = is_on;
        if !is_on {
            self.common.guard.withheld_in = None;
        }
    }

    /// Returns whether [the guard](Self::guard_log) has kept the node from discarding entries since the last call.
    pub fn take_withheld_discard(&mut self) -> bool {
        core::mem::take(&mut self.common.guard.has_withheld)
    }

    /// Returns the highest index that is both committed and durable, which is safe to record as a commit hint at any later
    /// time. Writes carry a hint too, but it cannot cover their own entries.
    #[must_use]
    pub fn durable_commit(&self) -> LogIndex {
        self.common.commit.min(self.common.writer.durable_index())
    }

    /// Returns the current term, if it is durable. Unless the storage is rolled back, the node never returns to an earlier one.
    #[must_use]
    pub fn durable_term(&self) -> Option<Term> {
        self.common.ballot_is_durable().then_some(self.common.term())
    }

    /// Returns the last committed index that `peer` has acknowledged to this node, in its current or last term as leader,
    /// or that it has announced as durable while it led this node. Unless the peer loses data, its log never ends
    /// before that index.
    #[must_use]
    pub fn committed_on(&self, peer: NodeId) -> LogIndex {
        match &self.role {
            Role::Leader(leader) => {
                leader.peer(peer).map_or(LogIndex(0), |it| it.matched.min(self.common.commit))
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                let announced = self.common.leader_had.filter(|(leader, _)| *leader == peer);
                self.common.acknowledged_by(peer).max(announced.map_or(LogIndex(0), |it| it.1))
            }
        }
    }
}
