//! Messages between nodes.
//!
//! Messages are one-way, not RPCs: each travels in its own envelope, and the protocol tolerates loss, duplication and
//! reordering.

use alloc::sync::Arc;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Entry, LogIndex, LogPos, Micros, NodeId, ProbeId, ReadSeq, Term, Ticket};

/// A message with its sender, its receiver and the sender's term.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term or, for [`Message::Vote`], the term in which the vote is requested.
    pub term: Term,
    /// The message.
    pub msg: Message,
}

/// A protocol message. The order of the variants is the wire format, so new ones go at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Leader to follower: entries after `prev`, possibly none (a heartbeat).
    Append {
        /// The position before the first entry.
        prev: LogPos,
        /// Consecutive entries from `prev.index + 1`.
        #[serde(with = "crate::codec::serde_entries")]
        entries: Arc<[Entry]>,
        /// The leader's commit index.
        commit: LogIndex,
        /// The id of this message, echoed in the response.
        probe: ProbeId,
        /// The send time on the leader's clock. Echoed in the response, so it is never compared with another clock.
        sent_at: Micros,
        /// The highest read round issued so far.
        read: ReadSeq,
    },
    /// Follower to leader: the log matches the leader's up to `matched`, durably.
    AppendOk {
        /// The last index that is known to match the leader's log and is durable on the follower.
        matched: LogIndex,
        /// The request's `probe`.
        probe: ProbeId,
        /// The request's `sent_at`.
        echo: Micros,
        /// The request's `read`.
        read: ReadSeq,
        /// The period, measured on the follower's clock from the arrival of the request, during which the follower
        /// neither campaigns nor votes for another node, even after a restart. Zero if it makes no promise.
        promise: Duration,
    },
    /// Follower to leader: no entry at `prev` with that term.
    AppendReject {
        /// The request's `probe`.
        probe: ProbeId,
        /// The highest position in the follower's log whose term and index are both at most those of `prev`.
        hint: LogPos,
        /// The request's `sent_at`.
        echo: Micros,
        /// The request's `read`.
        read: ReadSeq,
    },
    /// A candidate's vote request.
    Vote {
        /// Pre-vote, election, or transfer.
        kind: VoteKind,
        /// The last position in the candidate's log.
        last: LogPos,
    },
    /// The response to [`Message::Vote`]. The envelope carries the voter's own term.
    VoteReply {
        /// The request's `kind`.
        kind: VoteKind,
        /// True if the vote was granted.
        granted: bool,
        /// The term in which the vote was requested.
        asked: Term,
    },
    /// Follower to leader: requests a read index for linearizable reads.
    ReadIndex {
        /// The request id, chosen by the sender.
        id: Ticket,
    },
    /// The response to [`Message::ReadIndex`].
    ReadIndexReply {
        /// The request id.
        id: Ticket,
        /// The read index.
        index: LogIndex,
    },
    /// Leader to follower: campaign immediately (thesis §3.10). The follower's log matches the leader's.
    TimeoutNow {
        /// The last position in the leader's log.
        at: LogPos,
    },
    /// Notifies a node that it has been permanently removed from the cluster and can stop.
    Removed {
        /// The index of a committed membership that excludes the node.
        at: LogIndex,
    },
    /// Leader to follower: the next entry that the follower needs is compacted, so it must fetch a snapshot.
    SnapshotOffer {
        /// The base of the leader's log, which the snapshot must cover.
        at: LogPos,
    },
    /// Follower to leader: a snapshot is being fetched.
    SnapshotUnderWay {
        /// The last index that the snapshot covers, or 0 if not yet known.
        at: LogIndex,
    },
    /// Leader to follower: the follower has lost acknowledged entries and must enter quarantine until it has recovered
    /// them.
    Regressed {
        /// An upper bound on the lost entries.
        had: LogIndex,
    },
    /// Leader to follower, with [pair quorums](crate::Raft::enable_pair_quorums): announces how much of the leader's log
    /// is durable.
    Durable {
        /// The last durable index.
        index: LogIndex,
        /// Once `index` is committed, it is also the read index of the follower's requests up to this one.
        read: Option<Ticket>,
    },
    /// Leader to follower: requests the follower's applied index.
    Applied,
    /// The response to [`Message::Applied`].
    AppliedReply {
        /// The follower's applied index, or `None` if it is unfit to lead.
        index: Option<LogIndex>,
    },
    /// Follower to leader: reports that it has lost acknowledged entries, and requests the leader's last index.
    LogEnd {
        /// The request id, chosen by the sender.
        id: Ticket,
    },
    /// The response to [`Message::LogEnd`].
    LogEndReply {
        /// The request id.
        id: Ticket,
        /// The leader's last index, which is an upper bound on the lost entries.
        index: LogIndex,
    },
}

impl Message {
    /// Returns whether this is an append that would be rejected if it overtook earlier ones, or that carries entries. A
    /// transport should keep those in order, and let all other messages pass them on a slow link.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Append { entries, probe, .. }
            if !entries.is_empty() || !probe.prev_was_acknowledged())
    }
}

/// The kind of a vote request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VoteKind {
    /// A pre-vote (thesis §9.6), which changes no state on the voter.
    Pre,
    /// A vote in a real election.
    Real,
    /// A vote in an election that the leader initiated, which voters may grant even while they hear from a leader
    /// (thesis §4.2.3).
    Transfer,
}
