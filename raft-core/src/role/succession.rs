//! The order in which followers campaign after their leader has fallen silent.
//!
//! Random timeouts prevent split votes, but lengthen every failover. Instead, all followers start a pre-vote at the
//! minimum election timeout, and the requests themselves settle who goes first: the most up-to-date log, and among equal
//! logs the lowest id.
//!
//! The order applies only to the first attempt. The best follower may be unable to win, as behind a one-way link, so the
//! retries are random and break no ties. Only pre-votes are affected, so safety does not depend on any of this.

use super::Role;
use crate::{LogPos, Message, NodeId, Term, VoteKind, raft::Raft};

/// A pre-candidate's standing among the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    /// The first attempt, which the other followers make at about the same time.
    Contested,
    /// The first attempt, given up in favour of a better follower.
    Yielded,
    /// An attempt at a random time.
    Free,
}

impl Raft {
    /// Makes a follower campaign as soon as its leader has been silent for [`election_min`](crate::Config::election_min),
    /// without the random delay. The most up-to-date follower then goes first. Off by default.
    pub const fn campaign_in_order(&mut self) {
        self.common.campaigns_in_order = true;
    }

    /// Returns whether `rival`'s request for a pre-vote in term `asked` competes with this node's own.
    fn is_rival(&self, rival: NodeId, asked: Term) -> bool {
        self.common.campaigns_in_order
            && asked == self.common.term().next()
            && self.common.membership().is_voter(rival)
    }

    /// Returns whether this node goes before `rival`, whose log ends at `last`, only because of its id.
    pub(super) fn wins_tie(&self, rival: NodeId, asked: Term, last: LogPos) -> bool {
        matches!(&self.role, Role::PreCandidate(pre) if pre.turn == Turn::Contested)
            && self.is_rival(rival, asked)
            && last == self.common.log.last()
            && self.common.id < rival
    }

    /// Acts on this node's response to `rival`'s request for a pre-vote.
    pub(super) fn settle_turn(&mut self, rival: NodeId, asked: Term, granted: bool) {
        if self.is_rival(rival, asked)
            && let Role::PreCandidate(pre) = &mut self.role
        {
            match (pre.turn, granted) {
                (Turn::Contested, true) => pre.turn = Turn::Yielded,
                // The rival ignored this node's request if its own timeout had not ended by then. It grants this one,
                // since the order is total, so the two do not keep asking each other.
                (Turn::Contested | Turn::Free, false) => {
                    let msg = Message::Vote { kind: VoteKind::Pre, last: self.common.log.last() };
                    self.common.outbox.send(rival, asked, msg);
                }
                (Turn::Yielded, _) | (Turn::Free, true) => {}
            }
        }
    }
}
