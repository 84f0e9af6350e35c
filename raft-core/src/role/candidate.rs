//! Campaigning: a pre-vote (thesis §9.6), followed by the election (Raft §5.2).
//!
//! A pre-vote raises no term, so a partitioned node cannot disrupt the cluster when it returns. The pre-candidate
//! retries every heartbeat, with jitter, until it wins a quorum, hears from a leader or sees a higher term. A failed
//! election restarts with a pre-vote after a random delay. The target of a leadership transfer campaigns immediately,
//! without a pre-vote (thesis §3.10).
//!
//! Invariants
//! 1. Votes are requested only once the candidate's ballot and log are durable. Otherwise it could crash, campaign
//!    again in the same term with a shorter log, and be elected by the earlier responses.
//! 2. The candidate's own vote counts only once it is durable.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use core::time::Duration;

use super::{ElectionTimer, Leader, Role, succession::Turn};
use crate::{Ballot, Membership, Message, Micros, NodeId, Term, VoteKind, raft::Raft};

/// A pre-vote in progress.
#[derive(Debug)]
pub(crate) struct PreCandidacy {
    votes: BTreeMap<NodeId, bool>,
    pub(super) turn: Turn,
    /// This term's election, which has timed out. Votes delayed by slow disks can still win it.
    election: Option<Candidacy>,
    /// The time of the next attempt.
    pub(crate) retry_at: Micros,
}

/// An election in progress.
#[derive(Clone, Debug)]
pub(crate) struct Candidacy {
    /// `Real`, or `Transfer` if the leader initiated the election.
    kind: VoteKind,
    votes: BTreeMap<NodeId, bool>,
    since: Micros,
    /// The time to wait for votes.
    timeout: Duration,
    /// The time of the next attempt. Postponed until the node's own vote is durable, since no request is sent before
    /// that.
    pub(crate) retry_at: Micros,
}

impl Candidacy {
    pub(crate) fn restart_timeout(&mut self, from: Micros) {
        self.retry_at = from.after(self.timeout);
    }
}

/// Returns whether a quorum has voted for `candidate`, whose own vote is `own`.
fn is_won(
    membership: &Membership,
    votes: &BTreeMap<NodeId, bool>,
    candidate: NodeId,
    own: bool,
) -> bool {
    membership.quorum_value(
        |voter| {
            if voter == candidate { Some(own) } else { votes.get(&voter).copied() }
        },
    )
}

impl Raft {
    /// Returns whether this node can campaign: it is a voter (in either set) of the committed membership or a later
    /// one, is neither removed nor in quarantine, and has not reached the maximum term.
    ///
    /// A node that is not a voter in the latest membership must still campaign until that membership is committed,
    /// without counting its own vote (thesis §4.2.2). It may be the only node with the entry, while the others still
    /// need its vote and cannot get it with their shorter logs.
    pub(crate) fn can_campaign(&self) -> bool {
        let memberships = self.common.log.memberships_from(self.common.commit);
        let id = self.common.id;
        self.common.removed.is_none()
            && self.common.quarantine.is_none()
            && self.common.term() < self.common.term().next()
            && memberships.iter().any(|(_, it)| it.is_voter(id))
    }

    /// Starts a pre-vote.
    pub(crate) fn start_pre_election(&mut self) {
        let heartbeat = self.common.config.heartbeat;
        let pause = self.common.draw(heartbeat, heartbeat + heartbeat / 2);
        let retry_at = self.common.now.after(pause);
        self.common.counters.pre_elections += 1;
        let election = match &mut self.role {
            Role::Candidate(candidacy) => Some(candidacy.clone()),
            Role::PreCandidate(pre) => pre.election.take(),
            Role::Follower(_) | Role::Leader(_) | Role::Halted => None,
        };
        let is_first = self.common.campaigns_in_order && self.leader().is_some();
        let (votes, turn) = (BTreeMap::new(), if is_first { Turn::Contested } else { Turn::Free });
        self.change_role(Role::PreCandidate(PreCandidacy { votes, turn, election, retry_at }));
        self.request_votes(VoteKind::Pre, self.common.term().next());
        self.count_votes();
    }

    /// Sends a pre-vote request on behalf of a node that has no leader and cannot campaign. The node may have missed
    /// its removal, and any peer that knows of it responds with `Removed`. The request has no other effect, since a
    /// follower counts no votes.
    pub(crate) fn probe_for_removal(&mut self) {
        if self.common.removed.is_none() {
            self.request_votes(VoteKind::Pre, self.common.term().next());
        }
    }

    /// Enters the next term and campaigns in it. `kind` is `Real` or `Transfer`.
    pub(crate) fn start_election(&mut self, kind: VoteKind) {
        let term = self.common.term().next();
        self.common.set_ballot(Ballot { term, voted_for: Some(self.common.id) });
        self.common.counters.elections += 1;
        let (since, timeout) = (self.common.now, self.common.draw_retry());
        let retry_at = since.after(timeout);
        let votes = BTreeMap::new();
        self.change_role(Role::Candidate(Candidacy { kind, votes, since, timeout, retry_at }));
        self.request_votes(kind, term);
    }

    /// Makes a leader below `term` step down and campaign at once in the term after it. Has no effect on any other node, or
    /// on a leader that is handing over.
    ///
    /// This lets a cluster continue the terms of one that it replaces. To the other nodes, it looks as if the leader had
    /// lost the elections in between. They ignore a term that is more than 2³² above their own, which is 0 on a new node.
    pub fn skip_to_term(&mut self, now: Micros, term: Term) {
        let Role::Leader(leader) = &self.role else { return };
        if self.common.term() >= term
            || leader.transferring_to().is_some()
            || !self.common.membership().is_voter(self.common.id)
        {
            return;
        }
        self.common.now = self.common.now.max(now);
        self.become_follower(term, None, ElectionTimer::Reset);
        if self.can_campaign() {
            self.start_election(VoteKind::Real);
        }
    }

    /// Restarts the election timer once the ballot is durable, which is when a vote request or response is sent.
    ///
    /// The voters must persist their votes too, and their disks may be as slow as the candidate's, so the candidate
    /// extends its timeout by the time that its own write took. The extension is initially capped at one election
    /// timeout, since a disk that was briefly full or stalled says nothing about the others; the cap quadruples after
    /// each failed election. If the disk is consistently slow, the extension is twice the write time from the start. A
    /// voter starts waiting for its candidate at this point.
    pub(crate) fn on_ballot_durable(&mut self) {
        let (now, longest) = (self.common.now, self.common.max_vote_delay);
        match &mut self.role {
            Role::Candidate(candidacy) => {
                let took = now.since(candidacy.since);
                let on_slow_disks = (took * 2).min(self.common.ballot_time());
                candidacy.restart_timeout(now.after(took.min(longest).max(on_slow_disks)));
            }
            Role::Follower(follower) if self.common.ballot.voted_for.is_some() => {
                follower.restart_timeout(now);
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Leader(_) | Role::Halted => {}
        }
    }

    fn request_votes(&mut self, kind: VoteKind, asked: Term) {
        let last = self.common.log.last();
        let id = self.common.id;
        let membership = self.common.membership();
        // Pre-vote requests also go to learners. Their votes do not count, but if this node was removed, they may be
        // the only remaining nodes that can notify it.
        let is_recipient = |node: &NodeId| kind == VoteKind::Pre || membership.is_voter(*node);
        let others = membership.nodes().keys().copied().filter(|node| *node != id);
        let recipients: Vec<NodeId> = others.filter(is_recipient).collect();
        for node in recipients {
            let msg = Message::Vote { kind, last };
            match kind {
                VoteKind::Pre => self.common.outbox.send(node, asked, msg),
                VoteKind::Real | VoteKind::Transfer => {
                    self.common.outbox.send_after_stream(node, asked, msg)
                }
            }
        }
    }

    /// Handles the response of a voter whose own term is `term`. Rejections with a higher term are handled earlier.
    pub(crate) fn on_vote_reply(
        &mut self,
        from: NodeId,
        term: Term,
        kind: VoteKind,
        granted: bool,
        asked: Term,
    ) {
        if !self.common.membership().is_voter(from) {
            return;
        }
        let own = self.common.term();
        let votes = match (&mut self.role, kind) {
            // The voter may already be in the requested term. Its pre-vote still counts: the node with the longest log
            // may be the only one campaigning (Raft §5.4.1).
            (Role::PreCandidate(pre), VoteKind::Pre) if asked == own.next() && term <= asked => {
                &mut pre.votes
            }
            (
                Role::Candidate(candidacy)
                | Role::PreCandidate(PreCandidacy { election: Some(candidacy), .. }),
                VoteKind::Real | VoteKind::Transfer,
            ) if asked == own && term == own && kind == candidacy.kind => &mut candidacy.votes,
            (
                Role::Follower(_)
                | Role::PreCandidate(_)
                | Role::Candidate(_)
                | Role::Leader(_)
                | Role::Halted,
                VoteKind::Pre | VoteKind::Real | VoteKind::Transfer,
            ) => return,
        };
        votes.insert(from, granted);
        self.count_votes();
    }

    /// Starts the election if the pre-vote is won, and becomes leader if the election is won.
    pub(crate) fn count_votes(&mut self) {
        let id = self.common.id;
        let membership = self.common.membership();
        match &self.role {
            Role::PreCandidate(pre)
                if pre.turn != Turn::Yielded && is_won(membership, &pre.votes, id, true) =>
            {
                self.start_election(VoteKind::Real);
            }
            Role::Candidate(candidacy)
            | Role::PreCandidate(PreCandidacy { election: Some(candidacy), .. })
                if is_won(membership, &candidacy.votes, id, self.common.ballot_is_durable()) =>
            {
                self.common.counters.elections_won += 1;
                self.common.max_vote_delay = self.common.config.election_min;
                let leader = Leader::new(&mut self.common);
                self.change_role(Role::Leader(Box::new(leader)));
            }
            Role::Follower(_)
            | Role::PreCandidate(_)
            | Role::Candidate(_)
            | Role::Leader(_)
            | Role::Halted => {}
        }
    }
}
