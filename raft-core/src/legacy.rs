//! The translation between a [`Packet`] and the released [`Envelope`].
//!
//! The released messages cannot gain a variant, so four of them have a second meaning when they travel in the opposite
//! direction. Only the receiver can tell which one applies.

use core::time::Duration;

use crate::{
    Envelope, LogIndex, Message as Released, Micros, ProbeId, Raft, ReadSeq, Ticket,
    peer::{Message, Packet},
    role::Role,
};

/// Converts `$value` between the two types: by the given arms, or else to the variant of the same name.
macro_rules! convert {
    ($value:ident: $from:ident => $to:ident { $($arms:tt)* }) => {
        convert!(@ $value $from $to { $($arms)* }
            Append { prev, entries, commit, probe, sent_at, read }
            AppendOk { matched, probe, echo, read, promise }
            AppendReject { probe, hint, echo, read }
            Vote { kind, last }
            VoteReply { kind, granted, asked }
            ReadIndex { id }
            ReadIndexReply { id, index }
            TimeoutNow { at }
            Removed { at }
            SnapshotOffer { at }
            SnapshotUnderWay { at }
            Regressed { had }
        )
    };
    (@ $value:ident $from:ident $to:ident { $($arms:tt)* } $($variant:ident { $($field:ident),* })*) => {
        match $value {
            $($arms)*
            $($from::$variant { $($field),* } => $to::$variant { $($field),* },)*
        }
    };
}

#[doc(hidden)]
impl From<Packet> for Envelope {
    fn from(Packet { from, to, term, msg }: Packet) -> Self {
        let msg = convert!(msg: Message => Released {
            Message::Durable { index, read } => Released::AppendOk {
                matched: index,
                probe: ProbeId::NONE,
                echo: Micros(0),
                read: ReadSeq(read.map_or(0, |id| id.0)),
                promise: Duration::ZERO,
            },
            Message::Applied => Released::ReadIndex { id: Ticket(0) },
            Message::AppliedReply { index } => {
                Released::ReadIndexReply { id: Ticket(0), index: index.unwrap_or(LogIndex(0)) }
            }
            Message::LogEnd { id } => Released::Regressed { had: LogIndex(id.0) },
            Message::LogEndReply { id, index } => Released::ReadIndexReply { id, index },
        });
        Self { from, to, term, msg }
    }
}

/// Takes every message in its first meaning. That suits a transport, which converts it back. A receiver needs
/// [`Raft::interpret`].
#[doc(hidden)]
impl From<Envelope> for Packet {
    fn from(Envelope { from, to, term, msg }: Envelope) -> Self {
        Self { from, to, term, msg: convert!(msg: Released => Message {}) }
    }
}

impl Raft {
    /// Returns what a packet that was converted from an [`Envelope`] means to this node in its current role.
    #[doc(hidden)]
    #[must_use]
    pub fn interpret(&self, packet: Packet) -> Packet {
        let leads = matches!(self.role, Role::Leader(_));
        let msg = match (packet.msg, leads) {
            (Message::AppendOk { matched, probe: ProbeId::NONE, read, .. }, false) => {
                Message::Durable { index: matched, read: (read.0 > 0).then_some(Ticket(read.0)) }
            }
            (Message::ReadIndex { .. }, false) => Message::Applied,
            (Message::ReadIndexReply { index, .. }, true) => {
                Message::AppliedReply { index: (index.0 > 0).then_some(index) }
            }
            (Message::ReadIndexReply { id, index }, false)
                if id == self.common.log_end_request() =>
            {
                Message::LogEndReply { id, index }
            }
            (Message::Regressed { had }, true) => Message::LogEnd { id: Ticket(had.0) },
            (msg, _) => msg,
        };
        Packet { msg, ..packet }
    }
}
