//! [`Backlog`]: the appends that wait for a slow link, while other messages overtake them.
//!
//! A leader cannot distinguish an append that is slow from one that is lost, so it checks and retransmits. The backlog
//! drops whatever such a message makes redundant, which Raft tolerates like any loss.

use std::collections::VecDeque;

use raft_core::{Envelope, LogPos, Message, Term};

use super::wire_bytes;

/// The limit on waiting messages. A leader's window stays far below it.
const MESSAGES_MAX: usize = 4_096;

/// The identity of an append's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Span {
    term: Term,
    prev: LogPos,
    entries: usize,
}

impl Span {
    fn of(envelope: &Envelope) -> Option<Self> {
        let Message::Append { prev, entries, .. } = &envelope.msg else { return None };
        Some(Self { term: envelope.term, prev: *prev, entries: entries.len() })
    }

    /// Returns whether this append is of no use once `newer` is sent.
    fn is_superseded_by(self, newer: Self) -> bool {
        self.term < newer.term
            || match (self.entries, newer.entries) {
                (0, 0) => true,
                (_, 0) => false,
                // The leader has gone back, and will send these entries again.
                _ => self.prev.index >= newer.prev.index && self.entries > 0,
            }
    }
}

/// A queue of the messages that [keep their order](Message::is_ordered).
#[derive(Debug, Default)]
pub(super) struct Backlog {
    waiting: VecDeque<Envelope>,
    /// The appends of the last batch, until it is on its way in full.
    sending: Vec<Span>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= MESSAGES_MAX
    }

    /// Returns the term of the last batch.
    pub(super) fn sending_term(&self) -> Option<Term> {
        self.sending.last().map(|span| span.term)
    }

    /// Drops the leading messages of terms for which `is_past` holds.
    pub(super) fn drop_past(&mut self, is_past: impl Fn(Term) -> bool) {
        while self.waiting.pop_front_if(|message| is_past(message.term)).is_some() {}
    }

    pub(super) fn push(&mut self, envelope: Envelope) {
        if let Some(new) = Span::of(&envelope) {
            if new.entries > 0 && self.sending.contains(&new) {
                return;
            }
            self.waiting.retain(|old| !Span::of(old).is_some_and(|old| old.is_superseded_by(new)));
        }
        self.waiting.push_back(envelope);
    }

    /// Removes the next batch. Call it whenever the previous one is on its way in full.
    pub(super) fn next_batch(&mut self, bytes_max: usize) -> Option<Vec<Envelope>> {
        let batch = next_batch(&mut self.waiting, bytes_max);
        self.sending.clear();
        self.sending.extend(batch.iter().flatten().filter_map(Span::of));
        batch
    }
}

/// Removes as many leading messages as fit in `bytes_max`, but at least one.
pub(super) fn next_batch(
    messages: &mut VecDeque<Envelope>,
    bytes_max: usize,
) -> Option<Vec<Envelope>> {
    let mut bytes = 0_usize;
    let mut count = 0_usize;
    for message in messages.iter() {
        bytes = bytes.saturating_add(wire_bytes(message));
        if count > 0 && bytes > bytes_max {
            break;
        }
        count += 1;
    }
    (count > 0).then(|| messages.drain(..count).collect())
}

#[cfg(test)]
mod tests {
    use raft_core::{Body, Entry, LogIndex, Micros, NodeId, ProbeId, ReadSeq};

    use super::*;

    fn append(term: u64, prev: u64, count: u64) -> Envelope {
        let (term, node) = (Term(term), NodeId::new(1).unwrap());
        let pos = |index| LogPos { term, index: LogIndex(index) };
        let entries = (1..=count).map(|at| Entry { pos: pos(prev + at), body: Body::Noop });
        let msg = Message::Append {
            prev: pos(prev),
            entries: entries.collect(),
            commit: LogIndex(0),
            probe: ProbeId(1),
            sent_at: Micros(0),
            read: ReadSeq(0),
        };
        Envelope { from: node, to: node, term, msg }
    }

    #[test]
    fn redundant_appends_are_dropped() {
        for (pushed, sent) in [
            (
                vec![(1, 5, 2), (1, 7, 0), (1, 7, 1), (1, 8, 0)],
                vec![(1, 5, 2), (1, 7, 1), (1, 8, 0)],
            ),
            (vec![(1, 5, 2), (1, 7, 1), (1, 0, 5), (1, 5, 3)], vec![(1, 5, 3)]),
            (vec![(1, 5, 2), (2, 7, 1)], vec![(2, 7, 1)]),
        ] {
            let appends = |spans: Vec<_>| spans.into_iter().map(|(a, b, c)| append(a, b, c));
            let mut backlog = Backlog::default();
            backlog.push(append(1, 0, 5));
            backlog.next_batch(usize::MAX).unwrap();
            appends(pushed).for_each(|message| backlog.push(message));
            assert_eq!(backlog.next_batch(usize::MAX), Some(appends(sent).collect()));
        }
    }
}
