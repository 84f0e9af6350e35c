//! Quarantine: a node that has lost acknowledged entries does not vote for a candidate that may lack them.
//!
//! An entry is committed when a quorum has acknowledged it. If a node of that quorum loses the entry and then votes as
//! if it had never had it, a candidate without the entry can be elected, and a committed entry is lost. As long as the
//! ballot is intact, this is the only risk of a shortened log. The node therefore follows the leader and acknowledges
//! the entries it has, but does not campaign until it has recovered the rest, and votes only for candidates whose logs
//! are at least as up to date as its own could have been (Raft §5.4.1 requires no more).
//!
//! The former end of the log may still be recorded on disk. If not, the node requests the last index of its leader,
//! which has all committed entries (Raft §5.4.3) and all entries that it has sent itself: its last index at any time
//! after the loss covers every entry that matters. The response also overrides the index on disk, since an index that
//! no leader has would never be reached. A committed entry from a term later than any before the loss also ends the
//! quarantine, because its leader was elected without this node.
//!
//! A leader detects a loss when a follower rejects a message whose `prev` it had acknowledged *before* the message was
//! sent (`progress.rs`); heartbeats use the last acknowledged entry as `prev`. Since messages can be lost, the leader
//! repeats the notification with every heartbeat until the follower has caught up. A re-elected leader remembers the
//! match indexes from its previous term, up to the commit index.
//!
//! Without a leader, the core cannot detect that a whole disk, including its ballot, was restored from an older copy.
//! The driver can, and reports it (`rollback.rs`).

use alloc::vec::Vec;

use crate::{
    LogIndex, LogPos, Message, NodeId, Term, Ticket, common::Common, raft::Raft, role::Role,
};

/// The condition that ends the voting restriction of a node that has lost part of its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quarantine {
    /// Lasts until the log is durable and matches a leader's up to this index, the last that the node may have
    /// acknowledged.
    Until(LogIndex),
    /// The former length of the log is unknown. Lasts until the leader supplies a bound, or until an entry of a later
    /// term than this one is locally durable and known to be committed. The term is that of the ballot at the first
    /// start after the loss.
    After(Term),
}

/// A node's record of its own log loss, and of the entries that its peers must have.
#[derive(Debug)]
pub(crate) struct Loss {
    /// An upper bound on the terms of the lost entries.
    term: Term,
    /// The index up to which the log is known to match that of the current term's leader.
    matched: LogIndex,
    /// True once the current term's leader has reported its last index.
    has_log_end: bool,
    /// Each peer's match index from this node's last term as leader, capped at the commit index.
    acknowledged: Vec<(NodeId, LogIndex)>,
}

impl Loss {
    /// Creates the state for a node that starts with a ballot of `term`.
    pub(crate) const fn before(term: Term) -> Self {
        Self { term, matched: LogIndex(0), has_log_end: false, acknowledged: Vec::new() }
    }

    /// Resets the per-term state, since the next leader may have a different log.
    pub(crate) const fn begin_term(&mut self) {
        self.matched = LogIndex(0);
        self.has_log_end = false;
    }

    /// Records that the log matches the leader's up to `index`.
    pub(crate) fn record_match(&mut self, index: LogIndex) {
        self.matched = self.matched.max(index);
    }
}

impl Common {
    /// Returns the index up to which the log is durable and matches the leader's.
    fn recovered(&self) -> LogIndex {
        let durable = self.writer.durable_index();
        self.loss.matched.max(self.commit).min(durable)
    }

    /// Returns an upper bound on the last position that this log has ever had. A candidate's log must reach it.
    pub(crate) fn last_pos_upper_bound(&self) -> LogPos {
        let last = self.log.last();
        match self.quarantine {
            None => last,
            Some(Quarantine::Until(index)) => last.max(LogPos { term: self.loss.term, index }),
            Some(Quarantine::After(term)) => {
                let beyond_loss = LogPos { term: term.next(), index: LogIndex(0) };
                last.max(self.rollback_end().unwrap_or(beyond_loss))
            }
        }
    }

    /// Ends the quarantine if all lost entries have been recovered.
    pub(super) fn end_quarantine(&mut self) {
        let is_over = match self.quarantine {
            None => return,
            Some(Quarantine::Until(had)) => self.recovered() >= had,
            Some(Quarantine::After(term)) => {
                let durable = self.writer.durable_index();
                let reaches = |end| self.log.position(durable).is_some_and(|local| local >= end);
                self.log.term_at(self.commit.min(durable)).is_some_and(|local| local > term)
                    || self.rollback_end().is_some_and(reaches)
            }
        };
        if is_over {
            self.set_quarantine(None);
        }
    }

    /// Returns the id of the log-end request. It is unique across boots, because a response to an earlier boot's
    /// request might predate the loss.
    pub(crate) const fn log_end_request(&self) -> Ticket {
        self.first_request
    }

    /// Requests the leader's last index. Called on every heartbeat until the leader responds.
    pub(crate) fn request_log_end(&mut self, leader: NodeId) {
        if self.quarantine.is_some() && !self.loss.has_log_end {
            let id = self.log_end_request();
            self.outbox.send(leader, self.term(), Message::LogEnd { id });
        }
    }

    /// Returns whether this node may have lost entries that it has committed on its own, unknown to the leader
    /// (`role/pair.rs`). A rollback may also have undone the driver's decision to enable pair quorums.
    pub(crate) fn has_unreported_loss(&self) -> bool {
        let may_have_committed = self.has_pair_quorums || self.is_rolled_back();
        may_have_committed && self.quarantine.is_some() && !self.loss.has_log_end
    }

    /// Handles the leader's response: its last index was `end` at some time after the loss.
    pub(crate) fn on_log_end(&mut self, end: LogIndex) {
        if self.quarantine.is_some() {
            self.set_quarantine(Some(Quarantine::Until(end)));
            self.loss.term = self.term();
            self.loss.has_log_end = true;
        }
    }

    /// Saves the peers' match indexes when this node steps down.
    pub(crate) fn save_match_indexes(&mut self, matched: impl Iterator<Item = (NodeId, LogIndex)>) {
        let commit = self.commit;
        // Another leader may truncate uncommitted entries.
        self.loss.acknowledged = matched.map(|(id, upto)| (id, upto.min(commit))).collect();
    }

    /// Returns the index that `peer` acknowledged during this node's last term as leader.
    pub(crate) fn acknowledged_by(&self, peer: NodeId) -> LogIndex {
        if !self.config.quarantine {
            // A loss would go undetected, and the peer would never receive the missing entries.
            return LogIndex(0);
        }
        let known = self.loss.acknowledged.iter().find(|(id, _)| *id == peer);
        known.map_or(LogIndex(0), |(_, upto)| *upto)
    }
}

impl Raft {
    /// Handles the request of a follower that has lost entries.
    pub(crate) fn report_log_end(&mut self, to: NodeId, id: Ticket) {
        let common = &mut self.common;
        if let Role::Leader(leader) = &mut self.role
            && common.is_known_member(to)
        {
            leader.on_reported_loss(to);
            let response = Message::LogEndReply { id, index: common.log.last().index };
            common.outbox.send(to, common.term(), response);
        }
    }

    /// Handles the leader's notice that this node has lost entries up to `had`.
    pub(crate) fn on_regressed(&mut self, from: NodeId, had: LogIndex) {
        let common = &mut self.common;
        if matches!(&self.role, Role::Follower(follower) if follower.follows(from))
            && common.config.quarantine
            && had > common.recovered()
        {
            common.loss.term = common.term();
            common.set_quarantine(match common.quarantine {
                None => Some(Quarantine::Until(had)),
                Some(Quarantine::Until(before)) => Some(Quarantine::Until(before.max(had))),
                // The message may refer to an earlier loss, unlike the response to this boot's own request.
                Some(Quarantine::After(term)) => Some(Quarantine::After(term)),
            });
        }
    }
}
