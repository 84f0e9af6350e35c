//! Pair quorums: where the leader and one follower are a quorum, that follower commits and reads in one round trip.
//!
//! * **Reads.** A follower's [`Message::ReadIndex`] is sent in the leader's term after the read began, so it is the
//!   confirmation that a round would ask for.
//! * **Commits.** The leader announces its durable index with a [`Message::Durable`]. A follower that has the same
//!   entries on disk draws the conclusion that the leader would draw from its acknowledgement, half a round trip earlier.
//!
//! `docs/internals/raft.md` has the safety argument.
//!
//! Invariants
//! 1. The leader announces an index only if it is durable and of the leader's term, the membership is committed and not
//!    joint, and the receiver completes a quorum. A leader with leases announces nothing, so that its reads need not wait.
//! 2. A follower commits only up to a durable entry of the current term.
//! 3. A read index covers whatever a follower may have committed before the read began. The leader knows an upper
//!    bound: what it has announced, or what the follower has since reported to have.
//! 4. A follower that has lost entries makes no such report until the leader knows of the loss.
//! 5. The leader announces an index only while the other follower keeps up. If the receiver then falls silent, reads
//!    wait until the other one has stored the entry.

use super::{Follower, Leader};
use crate::{
    Effects, Envelope, LogIndex, Message, NodeId, ReadSeq, Ticket,
    common::Common,
    progress::{Flow, Progress},
    raft::Raft,
    read_index::Requester,
};

/// The leader's knowledge of what a follower may commit on its own.
#[derive(Debug)]
pub(crate) struct Pair {
    /// The last durable index announced to the follower.
    pub(super) announced: LogIndex,
    /// The highest read round in whose acknowledgement the follower has reported its log.
    pub(super) reported_read: ReadSeq,
    /// An upper bound on the entries that the follower has committed and then lost.
    lost: LogIndex,
    /// The follower's latest read request, if it was answered with an index that was not committed yet.
    provisional_read: Option<Ticket>,
    /// True until a flush has sent `announced` and `provisional_read`. If the role ends first, they are never sent.
    is_due: bool,
}

impl Pair {
    pub(crate) const NEW: Self = Self {
        announced: LogIndex(0),
        reported_read: ReadSeq(0),
        lost: LogIndex(0),
        provisional_read: None,
        is_due: false,
    };

    /// Records that the follower may have lost entries that it has committed.
    pub(crate) const fn on_loss(&mut self) {
        self.lost = self.announced;
    }
}

impl Progress {
    /// Returns an upper bound on what this follower had committed on its own when read round `round` began.
    pub(super) fn committed_before(&self, round: ReadSeq) -> LogIndex {
        let Pair { announced, reported_read, lost, .. } = self.pair;
        if reported_read >= round { announced.min(self.matched.max(lost)) } else { announced }
    }
}

impl Leader {
    /// Returns whether this leader and `follower` are a quorum of a membership that no leader can undo.
    fn pairs_with(&self, common: &Common, follower: NodeId) -> bool {
        let (at, membership) = common.log.membership();
        common.has_pair_quorums
            && common.commit >= self.term_start.max(at)
            && !membership.is_joint()
            && membership.is_voter(common.id)
            && membership.is_voter(follower)
            && membership.quorum_value(|voter| Some(voter == common.id || voter == follower))
    }

    /// Returns an upper bound on what any follower has committed on its own.
    pub(super) fn announced(&self) -> LogIndex {
        self.peers.iter().map(|peer| peer.pair.announced).max().unwrap_or_default()
    }

    /// Announces the durable index to the followers that can commit it, and answers their provisional reads.
    pub(super) fn announce_durable(&mut self, common: &Common, out: &mut Effects) {
        let durable = common.writer.durable_index();
        let is_news = durable > common.commit && common.config.leases.is_none();
        for at in 0..self.peers.len() {
            let peer = &self.peers[at];
            // Reads wait for every follower with an open announcement, so one that may be down gets none.
            let advances = is_news
                && peer.pair.announced < durable
                && matches!(peer.flow, Flow::Replicate(_))
                && peer.is_heard(common.now, common.config.election_min)
                && self.pairs_with(common, peer.id)
                && self.others_keep_up(common, peer.id, durable);
            let Progress { id: to, pair, .. } = &mut self.peers[at];
            if advances {
                pair.announced = durable;
            }
            if core::mem::take(&mut pair.is_due) || advances {
                let msg = Message::Durable { index: pair.announced, read: pair.provisional_read };
                out.send(Envelope { from: common.id, to: *to, term: self.term, msg });
            }
        }
    }

    /// Returns whether the voters besides `follower` will soon have the log up to `index`.
    fn others_keep_up(&self, common: &Common, follower: NodeId, index: LogIndex) -> bool {
        let is_other =
            |peer: &&Progress| peer.id != follower && common.membership().is_voter(peer.id);
        self.peers.iter().filter(is_other).all(|it| it.keeps_up(common.now, &common.config, index))
    }

    /// Handles read request `id` of follower `from`, without a confirmation round if the two are a quorum.
    pub(crate) fn on_follower_read(&mut self, common: &mut Common, from: NodeId, id: Ticket) {
        let (is_confirmed, announced) = (self.pairs_with(common, from), self.announced());
        // A provisional index is an announcement too.
        let may_announce = announced <= common.commit
            || self.peer(from).is_some_and(|peer| peer.pair.announced == announced)
            || self.others_keep_up(common, from, announced);
        let is_confirmed = is_confirmed && may_announce;
        match self.peers.iter_mut().find(|peer| is_confirmed && peer.id == from) {
            None => self.on_read(common, Requester::Follower(from, id)),
            Some(_) if announced <= common.commit => {
                let msg = Message::ReadIndexReply { id, index: common.commit };
                common.outbox.send(from, self.term, msg);
            }
            Some(peer) => {
                peer.pair.announced = announced;
                peer.pair.provisional_read = peer.pair.provisional_read.max(Some(id));
                peer.pair.is_due = true;
            }
        }
    }

    /// Queues the provisionally answered reads for the round of a heartbeat, in case a disk keeps their index from
    /// committing.
    pub(super) fn queue_provisional_reads(&mut self, common: &mut Common) {
        for at in 0..self.peers.len() {
            if let Some(id) = self.peers[at].pair.provisional_read.take() {
                self.on_read(common, Requester::Follower(self.peers[at].id, id));
            }
        }
    }

    /// Handles a follower's report that it has lost entries.
    pub(crate) fn on_reported_loss(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == from) {
            peer.pair.on_loss();
        }
    }
}

impl Follower {
    /// Handles the announcement that the leader's log is durable up to `durable`, which is also the read index of the
    /// requests up to `read`.
    pub(crate) fn on_announcement(
        &mut self,
        common: &Common,
        durable: LogIndex,
        read: Option<Ticket>,
    ) {
        if common.has_pair_quorums {
            self.leader_durable = self.leader_durable.max(durable);
            if let Some(read) = read.filter(|read| *read <= common.last_request) {
                self.await_commit(read, durable);
            }
        }
    }

    /// Commits the entries that both this node and the leader have on disk.
    pub(crate) fn commit_with_leader(&self, common: &mut Common) {
        common.commit_if_current(self.leader_durable.min(common.writer.durable_index()));
    }
}

impl Common {
    /// Returns whether the entry at `index` is of the current term, so that the log matches the leader's up to there.
    fn is_current(&self, index: LogIndex) -> bool {
        self.log.term_at(index) == Some(self.term())
    }

    /// Commits up to `index`, which a quorum has in the leader's log, if the local log is known to match.
    pub(super) fn commit_if_current(&mut self, index: LogIndex) {
        if self.has_pair_quorums && index > self.commit && self.is_current(index) {
            self.commit_to(index);
        }
    }

    /// Returns an upper bound on what this follower has committed on its own in this term, even before a restart.
    pub(super) fn own_commit_bound(&self) -> LogIndex {
        let durable = self.writer.durable_index();
        if self.has_pair_quorums && self.is_current(durable) { durable } else { LogIndex(0) }
    }
}

impl Raft {
    /// Lets a follower commit entries and obtain read indexes in one round trip where it and the leader are a quorum, as
    /// with three voters. A follower's commit index may then be ahead of the leader's.
    ///
    /// Off by default. Once a node has enabled it, it must do so at every start.
    pub const fn enable_pair_quorums(&mut self) {
        self.common.has_pair_quorums = true;
    }
}
