//! Checks of outgoing messages: their claims must be true, and durable at the sender.

use raft_core::{Envelope, Message, VoteKind};

use super::view::Marks;
use super::{Checked, Checkers};
use crate::sim::node::position;

impl Checkers {
    /// Checks a message that a node sends.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn send(&mut self, node: usize, envelope: &Envelope) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let view = &self.views[node];
        let ballot = view.durable_ballot;
        let id = envelope.from;
        match &envelope.msg {
            Message::Vote { kind: VoteKind::Real | VoteKind::Transfer, .. } => {
                self.check_vote(node, node, "asks for votes")?;
                require!(
                    ballot.term > envelope.term
                        || ballot.term == envelope.term && ballot.voted_for == Some(id),
                    "I12: node {node} asks for votes in term {}, on its disk is {ballot:?}",
                    envelope.term
                );
            }
            Message::VoteReply {
                kind: VoteKind::Real | VoteKind::Transfer,
                granted: true,
                asked,
            } => {
                let to = envelope.to;
                let candidate = self.views.get(position(to));
                if candidate.is_some_and(|candidate| candidate.term <= asked.0) {
                    self.check_vote(node, position(to), "votes")?;
                }
                let granted = *self.grants.entry((node, asked.0)).or_insert(to.get());
                require!(
                    granted == to.get(),
                    "I2: node {node} votes for {to} in term {asked} and voted for {granted} before"
                );
                require!(
                    ballot.term > *asked || ballot.term == *asked && ballot.voted_for == Some(to),
                    "I12: node {node} votes for {to} in term {asked}, on its disk is {ballot:?}"
                );
            }
            Message::AppendOk { matched, .. } | Message::Durable { index: matched, .. } => {
                let durable = view.durable.at(matched.0);
                require!(
                    durable.is_some() && durable == view.log.at(matched.0),
                    "I12: node {node} acknowledges up to {matched}, its log ends at {} and on its disk \
                     at {}",
                    view.log.last(),
                    view.durable.last()
                );
                require!(
                    ballot.term >= envelope.term,
                    "I12: node {node} acknowledges in term {}, on its disk is {ballot:?}",
                    envelope.term
                );
                let leader = position(envelope.to);
                if let Some(leader_view) = self.views.get(leader)
                    && leader_view.leads
                    && leader_view.term == envelope.term.0
                {
                    require!(
                        leader_view.log.at(matched.0) == durable,
                        "I23: node {node} acknowledges up to {matched} to leader {leader}, whose log \
                         differs"
                    );
                }
            }
            Message::Append { prev, entries, .. } => {
                require!(
                    self.leaders.get(&envelope.term.0) == Some(&node),
                    "node {node} sends entries in term {}, which it does not lead",
                    envelope.term
                );
                let mut mark = view.log.at(prev.index.0);
                require!(
                    mark.is_some_and(|mark| mark.term == prev.term.0),
                    "node {node} sends entries after {prev:?}, which its log does not have"
                );
                for (entry, index) in entries.iter().zip(prev.index.0 + 1..) {
                    mark = mark.map(|mark| mark.after(entry));
                    require!(
                        entry.pos.index.0 == index && mark == view.log.at(index),
                        "I21: node {node} sends {:?} at {index}, not an entry of its log",
                        entry.pos
                    );
                }
            }
            Message::Removed { at } => self.removed(position(envelope.to), *at)?,
            Message::TimeoutNow { at } => {
                let successor = self.views.get(position(envelope.to));
                // The leader cannot know yet what a damaged node has lost.
                let has_all = successor.is_some_and(|successor| {
                    successor.lost.is_some()
                        || successor.durable_ballot.term > envelope.term
                        || successor.durable.last() == at.index.0
                            && successor.durable.tip()
                                == view.log.at(at.index.0).unwrap_or_default()
                });
                require!(
                    has_all,
                    "node {node} transfers leadership to {}, which lacks {at:?}",
                    envelope.to
                );
            }
            Message::SnapshotOffer { at } => {
                require!(
                    self.committed.at(at.index.0).is_some_and(|mark| mark.term == at.term.0),
                    "I19: node {node} offers a snapshot at {at:?}, where something else is committed"
                );
            }
            Message::Vote { kind: VoteKind::Pre, .. }
            | Message::VoteReply { .. }
            | Message::AppendReject { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::Regressed { .. }
            | Message::Applied
            | Message::AppliedReply { .. }
            | Message::LogEnd { .. }
            | Message::LogEndReply { .. }
            | Message::SnapshotUnderWay { .. } => {}
        }
        Ok(())
    }

    /// Checks I24 for a node's vote for `candidate`, which may be the node itself.
    fn check_vote(&self, node: usize, candidate: usize, what: &str) -> Checked {
        let Some(lost) = &self.views[node].lost else { return Ok(()) };
        let end = |log: &Marks| (log.tip().term, log.last());
        let (had, has) = (end(&lost.log), end(&self.views[candidate].log));
        require!(
            has >= had,
            "I24: node {node} {what}, but has lost a log that ended in term {} at {}; that of node \
             {candidate} ends in term {} at {}",
            had.0,
            had.1,
            has.0,
            has.1
        );
        Ok(())
    }
}
