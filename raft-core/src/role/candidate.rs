//! Standing for election: a pre-vote (thesis §9.6), then the election itself (Raft §5.2).
//!
//! A pre-vote raises no term, so a node that was cut off cannot disturb the others when it returns. The
//! pre-candidate repeats its request every heartbeat, with jitter, until a quorum, a leader or a higher term
//! answers. An election that fails starts over with a pre-vote after a random time. A node that the leader
//! has told to take its place stands at once, without a pre-vote (thesis §3.10).
//!
//! Invariants
//! 1. Votes are asked for only once the candidate's ballot and log are durable: after a crash it might stand
//!    again in the same term with a shorter log, and be elected by the earlier answers.
//! 2. The candidate's own vote counts only once it is durable.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use core::time::Duration;

use super::{Leader, Role};
use crate::{Ballot, Membership, Message, Micros, NodeId, Term, VoteKind, raft::Raft};

/// A pre-vote under way.
#[derive(Debug)]
pub(crate) struct PreCandidacy {
    votes: BTreeMap<NodeId, bool>,
    /// The election of this term, which has timed out. Votes that slow disks have delayed can still win it.
    election: Option<Candidacy>,
    /// Asks again then.
    pub(crate) retry_at: Micros,
}

/// An election under way.
#[derive(Clone, Debug)]
pub(crate) struct Candidacy {
    /// Real, or a transfer that the leader asked for.
    kind: VoteKind,
    votes: BTreeMap<NodeId, bool>,
    since: Micros,
    /// How long it waits for votes.
    patience: Duration,
    /// Starts over then, if its own vote is durable: before that, nobody was asked.
    pub(crate) retry_at: Micros,
}

impl Candidacy {
    /// From this time on.
    pub(crate) fn go_on_waiting(&mut self, from: Micros) {
        self.retry_at = from.after(self.patience);
    }
}

/// Whether a quorum has voted for `candidate`, whose own vote is `own`.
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
    /// Whether this node may stand for election: it is a voter in the committed membership or in a later one,
    /// in either set of a joint one, was not removed, is not in quarantine, and a term is left.
    ///
    /// A node without a vote in the latest membership has to stand until that is committed, though it does not
    /// count itself then (thesis §4.2.2): it may be the only one with the entry, while the others still need
    /// its vote and cannot get it with their shorter logs.
    pub(crate) fn may_stand(&self) -> bool {
        let memberships = self.common.log.memberships_from(self.common.commit);
        let id = self.common.id;
        self.common.removed.is_none()
            && self.common.quarantine.is_none()
            && self.common.term() < self.common.term().next()
            && memberships.iter().any(|(_, it)| it.is_voter(id))
    }

    /// Asks whether an election would succeed.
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
        let votes = BTreeMap::new();
        self.change_role(Role::PreCandidate(PreCandidacy { votes, election, retry_at }));
        self.ask_for_votes(VoteKind::Pre, self.common.term().next());
        self.count_votes();
    }

    /// No leader is heard, and this node may not stand for election. Perhaps it was removed and missed the
    /// message: whoever knows of that answers every request for a vote with it. Nothing else comes of the
    /// request, since a follower counts no votes.
    pub(crate) fn ask_whether_removed(&mut self) {
        if self.common.removed.is_none() {
            self.ask_for_votes(VoteKind::Pre, self.common.term().next());
        }
    }

    /// Enters the next term and stands for election in it; `kind` is real or transfer.
    pub(crate) fn start_election(&mut self, kind: VoteKind) {
        let term = self.common.term().next();
        self.common.set_ballot(Ballot { term, voted_for: Some(self.common.id) });
        self.common.counters.elections += 1;
        let (since, patience) = (self.common.now, self.common.draw_retry());
        let retry_at = since.after(patience);
        let votes = BTreeMap::new();
        self.change_role(Role::Candidate(Candidacy { kind, votes, since, patience, retry_at }));
        self.ask_for_votes(kind, term);
    }

    /// The ballot is on disk: the request of a candidate leaves, or the answer to one.
    ///
    /// The others have to make their votes durable, too, and their disks may be as slow as the candidate's: they get as long
    /// before the election starts over. At first not longer than an election timeout, since a disk that was full or stalled
    /// for a while says nothing about others, and four times longer after each election without a leader. If the disk is
    /// consistently slow, they get twice as long at once. A voter waits for its candidate from here on.
    pub(crate) fn on_ballot_durable(&mut self) {
        let (now, longest) = (self.common.now, self.common.votes_may_take);
        match &mut self.role {
            Role::Candidate(candidacy) => {
                let took = now.since(candidacy.since);
                let on_slow_disks = (took * 2).min(self.common.ballot_time());
                candidacy.go_on_waiting(now.after(took.min(longest).max(on_slow_disks)));
            }
            Role::Follower(follower) if self.common.ballot.voted_for.is_some() => {
                follower.restart_timeout(now);
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Leader(_) | Role::Halted => {}
        }
    }

    fn ask_for_votes(&mut self, kind: VoteKind, asked: Term) {
        let last = self.common.log.last();
        let id = self.common.id;
        let membership = self.common.membership();
        // A pre-vote is asked of learners too. Their votes do not count, but if this node was removed, they may
        // be the only ones it knows that are still there to say so.
        let is_asked = |node: &NodeId| kind == VoteKind::Pre || membership.is_voter(*node);
        let others = membership.nodes().keys().copied().filter(|node| *node != id);
        let asked_nodes: Vec<NodeId> = others.filter(is_asked).collect();
        for node in asked_nodes {
            let msg = Message::Vote { kind, last };
            match kind {
                VoteKind::Pre => self.common.outbox.send(node, asked, msg),
                VoteKind::Real | VoteKind::Transfer => {
                    self.common.outbox.send_after_stream(node, asked, msg)
                }
            }
        }
    }

    /// Takes the answer of a voter that is in `term` itself. Refusals because of a higher term never come here.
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
            // The voter may be in the term asked for already. Its pre-vote counts all the same: the node with the
            // longest log may be the only one that asks (Raft §5.4.1).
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

    /// Stands for election after a pre-vote that was won, and leads after an election that was won.
    pub(crate) fn count_votes(&mut self) {
        let id = self.common.id;
        let membership = self.common.membership();
        match &self.role {
            Role::PreCandidate(pre) if is_won(membership, &pre.votes, id, true) => {
                self.start_election(VoteKind::Real);
            }
            Role::Candidate(candidacy)
            | Role::PreCandidate(PreCandidacy { election: Some(candidacy), .. })
                if is_won(membership, &candidacy.votes, id, self.common.ballot_is_durable()) =>
            {
                self.common.counters.elections_won += 1;
                self.common.votes_may_take = self.common.config.election_min;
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
