//! Messages between nodes, as they were released. The core works with those of `peer.rs`.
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

/// A protocol message. The order of the variants is part of the wire format and must not change.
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
    ///
    /// Leader to follower, with [pair quorums](crate::Raft::enable_pair_quorums): the leader's log is durable up to
    /// `matched`, which is also the read index of the requests up to `read` once it is committed.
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
    ///
    /// Leader to follower: requests the follower's applied index. Releases before 0.4.0 do not respond.
    ReadIndex {
        /// The request id, chosen by the sender.
        id: Ticket,
    },
    /// The response to [`Message::ReadIndex`], and to a follower's [`Message::Regressed`].
    ReadIndexReply {
        /// The request id.
        id: Ticket,
        /// The read index. In response to `Regressed`: an upper bound on the lost entries. From a follower: its applied
        /// index, or 0 if it is unfit to lead.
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
    ///
    /// Follower to leader: reports such a loss and requests the leader's last index. The response is a
    /// [`Message::ReadIndexReply`]. A leader of release 0.1.0 does not respond.
    Regressed {
        /// From the leader: an upper bound on the lost entries. From the follower: the request id.
        had: LogIndex,
    },
}

impl Message {
    /// Returns whether this is an append that would be rejected if it overtook earlier ones, or that carries entries. A
    /// transport should keep those in order, and let all other messages pass them on a slow link.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Append { entries, probe, .. }
            if is_ordered(entries, *probe))
    }
}

pub(crate) fn is_ordered(entries: &[Entry], probe: ProbeId) -> bool {
    !entries.is_empty() || !probe.prev_was_acknowledged()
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
