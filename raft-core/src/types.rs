//! Basic types: terms, indexes, positions and entries. Plain data, without protocol logic.
//!
//! Each quantity is a newtype, so that a term cannot be passed where an index is expected.

use alloc::sync::Arc;
use core::num::NonZeroU64;
use core::{fmt, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Membership;

macro_rules! number {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => { $(
        $(#[$doc])*
        #[derive(
            Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    )* };
}

number! {
    /// A term (Raft §5.1): a period with at most one leader. 0 is before the first election.
    Term,
    /// A position in the replicated log. 0 is before the first entry; the first entry is 1.
    LogIndex,
    /// The sequence number of a [`WriteOp`](crate::WriteOp) within one boot. Starts at 1 and has no gaps.
    PersistSeq,
    /// The sequence number of a read confirmation round within a leader's term.
    ReadSeq,
    /// The id of an append message, which distinguishes a stale response from the expected one. Followers echo it
    /// unchanged; only the leader that issued it interprets it.
    ProbeId,
    /// The caller's id for a proposal or a read. Opaque to the core.
    Ticket,
    /// The id of a request to load old entries or a snapshot.
    FetchId,
    /// Monotonic time in microseconds since an arbitrary epoch, always supplied by the caller.
    Micros,
}

impl Term {
    pub(crate) const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl LogIndex {
    /// Returns the next index, saturating at a maximum that no log reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// The lowest bit records whether the peer may lack the entry at the message's `prev`; the other bits count the
/// leader's messages. Other releases use the same layout.
impl ProbeId {
    /// The flag for an unacknowledged `prev`. If it is set, a rejection only locates a conflict. If it is clear, the
    /// peer had acknowledged the entry before the message was sent, and a rejection proves that the peer has lost it.
    const PREV_UNACKED: u64 = 1;

    /// An id that matches no message. A response that carries it proves nothing.
    pub(crate) const NONE: Self = Self(Self::PREV_UNACKED);

    /// Returns the id of the next message.
    pub(crate) const fn next(self, prev_was_acknowledged: bool) -> Self {
        let count = (self.0 >> 1) + 1;
        Self((count << 1) | if prev_was_acknowledged { 0 } else { Self::PREV_UNACKED })
    }

    /// Returns whether the peer had acknowledged the entry at `prev` when the message was sent.
    pub(crate) const fn prev_was_acknowledged(self) -> bool {
        self.0 & Self::PREV_UNACKED == 0
    }
}

impl Micros {
    /// Returns this instant plus `duration`, saturating.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// A node id. Never 0, and never reused, even after the node is removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub NonZeroU64);

impl NodeId {
    /// Creates a node id, or returns `None` if `id` is 0.
    #[must_use]
    pub const fn new(id: u64) -> Option<Self> {
        match NonZeroU64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the id as an integer.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The position of an entry: its term and its index.
///
/// The derived `Ord` compares the term first, then the index, which is the up-to-date rule of Raft §5.4.1.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct LogPos {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
}

/// A node's current term and its vote in that term (Raft's `currentTerm` and `votedFor`). A vote is meaningless without
/// its term, so both are persisted together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ballot {
    /// The highest term this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in `term`.
    pub voted_for: Option<NodeId>,
}

/// The payload of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// The no-op entry with which a new leader commits the entries of earlier terms (Raft §8).
    Noop,
    /// A command, opaque to consensus.
    Command(Bytes),
    /// A membership, effective as soon as it is appended.
    Config(Arc<Membership>),
}

/// One entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's index and term.
    pub pos: LogPos,
    /// The entry's payload.
    pub body: Body,
}

#[cfg(test)]
mod tests {
    use super::ProbeId;

    /// The bit layout is shared with other releases.
    #[test]
    fn probe_id_bit_layout() {
        let first = ProbeId(0).next(true);
        let second = first.next(false);
        let third = second.next(true);
        assert_eq!([first, second, third], [ProbeId(2), ProbeId(5), ProbeId(6)]);
        assert_eq!([first, second, third].map(ProbeId::prev_was_acknowledged), [true, false, true]);
        assert!(!ProbeId::NONE.prev_was_acknowledged(), "a response to no message proves a loss");
    }
}
