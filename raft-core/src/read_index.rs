//! Confirmation rounds for linearizable reads without a log entry (Raft §8, thesis §6.4).
//!
//! The leader numbers the rounds. Every append carries the highest announced number, and every response echoes it. A
//! read is confirmed when a quorum has echoed its number, or a higher one, in this term. A delayed response to an older
//! message carries an older number, so it cannot confirm a read that arrived after that message. Reads share a round
//! until it is announced, so no message carries the number of a round that is still open.

use alloc::collections::VecDeque;

use crate::{LogIndex, Micros, NodeId, ReadSeq, Ticket};

/// The maximum number of rounds in flight. Further reads are batched into the next round: they wait for at most a
/// quarter of a round trip, and the message count stays low at any read rate.
const MAX_ROUNDS: u64 = 4;

/// The origin of a read index request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requester {
    /// A caller on this node.
    Local(Ticket),
    /// A caller on this node that can use an uncommitted index.
    Confirmation(Ticket),
    /// A follower, with the id of its request.
    Follower(NodeId, Ticket),
}

/// A read that a leader has not confirmed yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingRead {
    pub(crate) seq: ReadSeq,
    /// The lowest possible read index: what the leader knew to be committed when the read arrived.
    pub(crate) index: LogIndex,
    /// An upper bound on what followers had committed on their own by then (`role/pair.rs`).
    pub(crate) announced: LogIndex,
    pub(crate) requester: Requester,
    pub(crate) arrived_at: Micros,
}

/// The leader's pending reads, ordered by round.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    issued: ReadSeq,
    announced: ReadSeq,
    confirmed: ReadSeq,
    waiting: VecDeque<WaitingRead>,
}

impl ReadQueue {
    /// Adds a read to the open round.
    pub(crate) fn add(
        &mut self,
        requester: Requester,
        index: LogIndex,
        announced: LogIndex,
        now: Micros,
    ) {
        if self.issued == self.announced {
            self.issued = ReadSeq(self.issued.0 + 1);
        }
        let seq = self.issued;
        self.waiting.push_back(WaitingRead { seq, index, announced, requester, arrived_at: now });
    }

    /// Returns the latest round, which may still be open to new reads.
    pub(crate) const fn issued(&self) -> ReadSeq {
        self.issued
    }

    /// Returns the latest closed round, which is the one that messages carry.
    pub(crate) const fn announced(&self) -> ReadSeq {
        self.announced
    }

    /// Returns whether a new round should be sent now.
    pub(crate) const fn round_due(&self) -> bool {
        self.issued.0 > self.announced.0 && self.announced.0 - self.confirmed.0 < MAX_ROUNDS
    }

    /// Closes the latest round, which is about to be sent to every voter.
    pub(crate) const fn announce(&mut self) {
        self.announced = self.issued;
    }

    /// Confirms all rounds up to `seq`, because a quorum has echoed it or this node holds a lease.
    pub(crate) fn confirm(&mut self, seq: ReadSeq) {
        assert!(
            seq <= self.issued,
            "read round {seq} is confirmed, but only {} were started",
            self.issued
        );
        self.confirmed = self.confirmed.max(seq);
        // A single voter confirms without a message.
        self.announced = self.announced.max(self.confirmed);
    }

    /// Removes the next read if it is confirmed and `index_of` knows its read index, and returns both.
    pub(crate) fn pop_confirmed(
        &mut self,
        index_of: impl FnOnce(&WaitingRead) -> Option<LogIndex>,
    ) -> Option<(Requester, LogIndex)> {
        let index =
            self.waiting.front().filter(|it| it.seq <= self.confirmed).and_then(index_of)?;
        self.waiting.pop_front().map(|read| (read.requester, index))
    }

    /// Removes the confirmed reads for which `keeps` returns `false`.
    pub(crate) fn retain_confirmed(&mut self, mut keeps: impl FnMut(&WaitingRead) -> bool) {
        self.waiting.retain(|read| read.seq > self.confirmed || keeps(read));
    }

    /// Removes and returns all pending reads.
    pub(crate) fn take_all(&mut self) -> VecDeque<WaitingRead> {
        core::mem::take(&mut self.waiting)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}
