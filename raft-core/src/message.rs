//! The messages between nodes. Data only: how they are handled is in `raft.rs` and `role/`.
//!
//! They are not requests with responses: each is an envelope of its own, and may be lost, repeated or reordered
//! without harm to the protocol.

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
    /// The sender's term; for [`Message::Vote`] the term being asked for.
    pub term: Term,
    /// Its content.
    pub msg: Message,
}

/// The kinds of messages. The order of the variants is part of the wire format and never changes.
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
        /// Identifies this message; the answer returns it.
        probe: ProbeId,
        /// The leader's clock when it was sent; the answer returns it, so it is never compared with another clock.
        sent_at: Micros,
        /// The highest read round issued so far.
        read: ReadSeq,
    },
    /// Follower to leader: the log matches the leader's up to `matched`, durably.
    AppendOk {
        /// The last index known to be equal to the leader's and durable on the follower.
        matched: LogIndex,
        /// From the answered message.
        probe: ProbeId,
        /// `sent_at` of the answered message.
        echo: Micros,
        /// `read` of the answered message.
        read: ReadSeq,
        /// For this long from the arrival of the answered message on, by its own clock, the follower neither votes for
        /// another node nor stands for election, even after a restart. Zero if it promises nothing.
        promise: Duration,
    },
    /// Follower to leader: no entry at `prev` with that term.
    AppendReject {
        /// From the answered message.
        probe: ProbeId,
        /// The largest position in this log whose term is at most the one asked for and whose
        /// index is at most the one asked for.
        hint: LogPos,
        /// `sent_at` of the answered message.
        echo: Micros,
        /// `read` of the answered message.
        read: ReadSeq,
    },
    /// A candidate asks for a vote.
    Vote {
        /// Pre-vote, election, or transfer.
        kind: VoteKind,
        /// The last position in the candidate's log.
        last: LogPos,
    },
    /// The answer to [`Message::Vote`]; the envelope carries the replier's own term.
    VoteReply {
        /// From the answered message.
        kind: VoteKind,
        /// Whether the vote was given.
        granted: bool,
        /// The term that was asked for.
        asked: Term,
    },
    /// Follower to leader: from which index on may a linearizable read be served?
    ///
    /// Leader to follower: up to which index have you applied the log? Releases before 0.4.0 do not respond.
    ReadIndex {
        /// The sender's id of the request.
        id: Ticket,
    },
    /// The answer to [`Message::ReadIndex`], and to a follower's [`Message::Regressed`].
    ReadIndexReply {
        /// From the request.
        id: Ticket,
        /// The read may be served once this index is applied. Of a loss: the entries lost are at most up to here.
        /// From a follower: its applied index, or 0 if it is unfit to lead.
        index: LogIndex,
    },
    /// Leader to follower: stand for election at once (thesis §3.10). Its log is equal to the leader's.
    TimeoutNow {
        /// The last position in the leader's log.
        at: LogPos,
    },
    /// To a node that was removed from the cluster for good, and may stop.
    Removed {
        /// The index of a committed membership without it.
        at: LogIndex,
    },
    /// Leader to follower: the entry you need next was compacted away; fetch a snapshot.
    SnapshotOffer {
        /// The position before the first entry of the leader's log: the snapshot has to cover it.
        at: LogPos,
    },
    /// Follower to leader: a snapshot is being fetched.
    SnapshotUnderWay {
        /// The last index it covers; 0 while that is not known.
        at: LogIndex,
    },
    /// Leader to follower: you have lost entries that you had acknowledged; go into quarantine until you have them
    /// again.
    ///
    /// Follower to leader: I have lost entries that I had acknowledged; where does your log end? The answer is a
    /// [`Message::ReadIndexReply`]. A leader of release 0.1.0 does not answer.
    Regressed {
        /// From the leader: the entries lost are at most up to here. From the follower: its id of the request.
        had: LogIndex,
    },
}

/// Why a vote is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VoteKind {
    /// A pre-vote: would you vote for me? (thesis §9.6). It changes nothing at the voter.
    Pre,
    /// A vote in a real election.
    Real,
    /// A vote in an election that the leader itself asked for, so that voters may grant it although they hear a leader
    /// (thesis §4.2.3).
    Transfer,
}
