//! The messages that the core works with, each of which has one meaning. They may gain variants, at the end, and are not
//! part of the stable API.
//!
//! [`Envelope`](crate::Envelope) is the released form, which `legacy.rs` translates.

use alloc::sync::Arc;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Entry, LogIndex, LogPos, Micros, NodeId, ProbeId, ReadSeq, Term, Ticket, VoteKind,
    message::is_ordered,
};

/// A message with its sender, its receiver and the sender's term.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Packet {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term or, for [`Message::Vote`], the term in which the vote is requested.
    pub term: Term,
    /// The message.
    pub msg: Message,
}

/// A protocol message. The order of the variants is the wire format. Those without a comment have the first meaning that
/// the [released message](crate::Message) of that name documents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the released message documents the fields")]
pub enum Message {
    Append {
        prev: LogPos,
        #[serde(with = "crate::codec::serde_entries")]
        entries: Arc<[Entry]>,
        commit: LogIndex,
        probe: ProbeId,
        sent_at: Micros,
        read: ReadSeq,
    },
    AppendOk {
        matched: LogIndex,
        probe: ProbeId,
        echo: Micros,
        read: ReadSeq,
        promise: Duration,
    },
    AppendReject {
        probe: ProbeId,
        hint: LogPos,
        echo: Micros,
        read: ReadSeq,
    },
    Vote {
        kind: VoteKind,
        last: LogPos,
    },
    VoteReply {
        kind: VoteKind,
        granted: bool,
        asked: Term,
    },
    ReadIndex {
        id: Ticket,
    },
    ReadIndexReply {
        id: Ticket,
        index: LogIndex,
    },
    TimeoutNow {
        at: LogPos,
    },
    Removed {
        at: LogIndex,
    },
    SnapshotOffer {
        at: LogPos,
    },
    SnapshotUnderWay {
        at: LogIndex,
    },
    Regressed {
        had: LogIndex,
    },
    /// Leader to follower, with pair quorums: the leader's log is durable up to `index`. Once that is committed, it is also
    /// the read index of the follower's requests up to `read`.
    Durable {
        index: LogIndex,
        read: Option<Ticket>,
    },
    /// Leader to follower: requests the follower's applied index.
    Applied,
    /// Follower to leader: its applied index, or `None` if it is unfit to lead.
    AppliedReply {
        index: Option<LogIndex>,
    },
    /// Follower to leader: reports that it has lost acknowledged entries, and requests the leader's last index.
    LogEnd {
        id: Ticket,
    },
    /// Leader to follower: its last index, which is an upper bound on the lost entries.
    LogEndReply {
        id: Ticket,
        index: LogIndex,
    },
}

impl Message {
    /// Like [`Message::is_ordered`](crate::Message::is_ordered) of the released message.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Append { entries, probe, .. } if is_ordered(entries, *probe))
    }
}
