//! Outgoing messages, held back until the writes they depend on are durable, and the pending acknowledgement.
//!
//! A crash loses all unsynced state, so no message may promise such state (thesis §3.8). The core holds these messages
//! back itself; everything that `flush` emits is safe to send.
//!
//! | message | waits for |
//! |---|---|
//! | `AppendOk(m)` | the log up to `m` and the ballot |
//! | `AppendReject`, `VoteReply` | the ballot |
//! | `Vote` of a real election | everything written so far: the ballot, and the log it advertises |
//!
//! A held message from an older term is dropped rather than sent late, because the node has made newer promises since.
//! All queues are bounded: excess messages are dropped, as a network might drop them.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    Ballot, Effects, Envelope, LogIndex, Message, Micros, NodeId, PersistSeq, ProbeId, ReadSeq,
    Term, writer::Writer,
};

/// The maximum number of held messages. A leader's window stays far below it.
const MAX_GATED: usize = 1_024;

/// The coalesced response to all appends since the last flush.
#[derive(Clone, Copy, Debug)]
struct Ack {
    to: NodeId,
    term: Term,
    matched: LogIndex,
    probe: ProbeId,
    echo: Micros,
    read: ReadSeq,
    /// True if one of the appends was a heartbeat, which needs an immediate response however slow the disk is.
    is_heartbeat: bool,
}

impl Ack {
    fn envelope(&self, from: NodeId, matched: LogIndex, promise: Duration) -> Envelope {
        let Self { to, term, probe, echo, read, .. } = *self;
        Envelope { from, to, term, msg: Message::AppendOk { matched, probe, echo, read, promise } }
    }
}

/// The queues of outgoing messages.
#[derive(Debug)]
pub(crate) struct Outbox {
    id: NodeId,
    /// The lease promise carried by every acknowledgement (`lease.rs`).
    promise: Duration,
    ack: Option<Ack>,
    /// The highest read round acknowledged in `acked_term`.
    acked_read: ReadSeq,
    acked_term: Term,
    free: Vec<Envelope>,
    after_ballot: Vec<Envelope>,
    after_stream: Vec<Envelope>,
    gated: Vec<(PersistSeq, Envelope)>,
    /// The number of messages dropped because a queue was full.
    pub(crate) overflowed: u64,
}

impl Outbox {
    pub(crate) const fn new(id: NodeId, promise: Duration) -> Self {
        Self {
            id,
            promise,
            ack: None,
            acked_read: ReadSeq(0),
            acked_term: Term(0),
            free: Vec::new(),
            after_ballot: Vec::new(),
            after_stream: Vec::new(),
            gated: Vec::new(),
            overflowed: 0,
        }
    }

    /// Sends `msg` with the next flush.
    pub(crate) fn send(&mut self, to: NodeId, term: Term, msg: Message) {
        let envelope = Envelope { from: self.id, to, term, msg };
        Self::put(&mut self.free, envelope, &mut self.overflowed);
    }

    /// Sends `msg` once the ballot is durable.
    pub(crate) fn send_after_ballot(&mut self, to: NodeId, term: Term, msg: Message) {
        let envelope = Envelope { from: self.id, to, term, msg };
        Self::put(&mut self.after_ballot, envelope, &mut self.overflowed);
    }

    /// Sends `msg` once everything written so far is durable.
    pub(crate) fn send_after_stream(&mut self, to: NodeId, term: Term, msg: Message) {
        let envelope = Envelope { from: self.id, to, term, msg };
        Self::put(&mut self.after_stream, envelope, &mut self.overflowed);
    }

    /// Queues an acknowledgement to the leader `to` that the logs match up to `matched`. Acknowledgements since the
    /// last flush are coalesced.
    #[expect(
        clippy::too_many_arguments,
        reason = "the fields of one message, named at the only call"
    )]
    pub(crate) fn acknowledge(
        &mut self,
        to: NodeId,
        term: Term,
        matched: LogIndex,
        probe: ProbeId,
        echo: Micros,
        read: ReadSeq,
        is_heartbeat: bool,
    ) {
        let mut ack = Ack { to, term, matched, probe, echo, read, is_heartbeat };
        if let Some(earlier) = self.ack.filter(|earlier| earlier.to == to && earlier.term == term) {
            ack.matched = ack.matched.max(earlier.matched);
            ack.echo = ack.echo.max(earlier.echo);
            ack.read = ack.read.max(earlier.read);
            ack.is_heartbeat |= earlier.is_heartbeat;
        }
        self.ack = Some(ack);
    }

    /// Emits the messages that are safe to send and gates the rest. Must be called after this flush's write has been
    /// issued, so that every gated message has a write to wait for.
    pub(crate) fn flush(&mut self, ballot: Ballot, writer: &Writer, out: &mut Effects) {
        if self.acked_term != ballot.term {
            self.acked_term = ballot.term;
            self.acked_read = ReadSeq(0);
        }
        let durable = writer.durable();
        self.gated.retain_mut(|(gate, envelope)| {
            if envelope.term < ballot.term {
                return false;
            }
            if *gate > durable {
                return true;
            }
            out.send(envelope.clone());
            false
        });
        for envelope in self.free.drain(..) {
            out.send(envelope);
        }
        let ballot_gate = writer.ballot_gate();
        let stream_gate = (writer.issued() > durable).then(|| writer.issued());
        for (queue, gate) in
            [(&mut self.after_ballot, ballot_gate), (&mut self.after_stream, stream_gate)]
        {
            for envelope in queue.drain(..).filter(|envelope| envelope.term >= ballot.term) {
                match gate {
                    None => out.send(envelope),
                    Some(gate) if self.gated.len() < MAX_GATED => self.gated.push((gate, envelope)),
                    Some(_) => self.overflowed += 1,
                }
            }
        }
        self.flush_ack(ballot, writer, out);
    }

    fn flush_ack(&mut self, ballot: Ballot, writer: &Writer, out: &mut Effects) {
        let Some(ack) = self.ack.take().filter(|ack| ack.term == ballot.term) else { return };
        let ballot_gate = writer.ballot_gate();
        let Some(gate) = writer.log_gate(ack.matched).max(ballot_gate) else {
            self.acked_read = self.acked_read.max(ack.read);
            out.send(ack.envelope(self.id, ack.matched, self.promise));
            return;
        };
        // The leader's reads and its quorum check need not wait for this node's disk.
        if ballot_gate.is_none() && (ack.is_heartbeat || ack.read > self.acked_read) {
            self.acked_read = self.acked_read.max(ack.read);
            let durable = ack.matched.min(writer.durable_index());
            out.send(ack.envelope(self.id, durable, self.promise));
        }
        let envelope = ack.envelope(self.id, ack.matched, self.promise);
        if let Some((last_gate, last)) = self.gated.last_mut()
            && *last_gate == gate
            && last.to == envelope.to
            && matches!(last.msg, Message::AppendOk { .. })
        {
            // Both wait for the same write, and the later response subsumes the earlier one.
            *last = envelope;
        } else if self.gated.len() < MAX_GATED {
            self.gated.push((gate, envelope));
        } else {
            self.overflowed += 1;
        }
    }

    /// Drops unsent vote requests when a candidacy ends.
    pub(crate) fn withdraw_votes(&mut self) {
        self.after_stream.clear();
        self.gated.retain(|(_, envelope)| !matches!(envelope.msg, Message::Vote { .. }));
    }

    /// Returns the number of held messages.
    pub(crate) fn gated(&self) -> usize {
        self.gated.len()
    }

    /// Drops all messages when the node halts.
    pub(crate) fn clear(&mut self) {
        self.ack = None;
        for queue in [&mut self.free, &mut self.after_ballot, &mut self.after_stream] {
            queue.clear();
        }
        self.gated.clear();
    }

    fn put(queue: &mut Vec<Envelope>, envelope: Envelope, overflowed: &mut u64) {
        if queue.len() < MAX_GATED {
            queue.push(envelope);
        } else {
            *overflowed += 1;
        }
    }

    pub(crate) fn check_invariants(&self, writer: &Writer) {
        assert!(self.gated.len() <= MAX_GATED, "{} messages are held back", self.gated.len());
        for (gate, envelope) in &self.gated {
            assert!(
                *gate <= writer.issued(),
                "{envelope:?} waits for write {gate}, only {} were issued",
                writer.issued()
            );
        }
    }
}
