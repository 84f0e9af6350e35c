//! Samples of consensus messages.

use raft_core::{
    Body, Entry, LogIndex, LogPos, Membership, Message, Micros, NodeInfo, ProbeId, ReadSeq, Term,
    Ticket, VoteKind,
};

use super::{bytes, node};

pub(super) fn messages() -> Vec<(&'static str, Message)> {
    let pos = |term, index| LogPos { term: Term(term), index: LogIndex(index) };
    let info = |id: u64| NodeInfo {
        peer_addr: format!("127.0.0.1:{}", 4330 + id),
        client_addr: format!("127.0.0.1:{}", 3330 + id),
        storage_id: (id == 1).then_some(0xfeed),
    };
    let nodes = (1..=3).map(|id| (node(id), info(id))).collect();
    let membership = Membership::of_voters(nodes).expect("three voters are a membership");
    let entries = [
        Entry { pos: pos(6, 41), body: Body::Noop },
        Entry { pos: pos(7, 42), body: Body::Command(bytes("command")) },
        Entry { pos: pos(7, 43), body: Body::Config(membership.into()) },
    ];
    let append = |entries: &[Entry]| Message::Append {
        prev: pos(6, 40),
        entries: entries.into(),
        commit: LogIndex(39),
        probe: ProbeId(11),
        sent_at: Micros(1_000_000),
        read: ReadSeq(13),
    };
    vec![
        ("heartbeat", append(&[])),
        ("append", append(&entries)),
        (
            "append ok",
            Message::AppendOk {
                matched: LogIndex(43),
                probe: ProbeId(11),
                echo: Micros(1_000_000),
                read: ReadSeq(13),
                promise: std::time::Duration::from_millis(300),
            },
        ),
        (
            "append reject",
            Message::AppendReject {
                probe: ProbeId(11),
                hint: pos(5, 37),
                echo: Micros(1_000_000),
                read: ReadSeq(13),
            },
        ),
        ("pre-vote", Message::Vote { kind: VoteKind::Pre, last: pos(7, 43) }),
        ("vote", Message::Vote { kind: VoteKind::Real, last: pos(7, 43) }),
        ("vote reply", Message::VoteReply { kind: VoteKind::Real, granted: true, asked: Term(8) }),
        ("read index", Message::ReadIndex { id: Ticket(99) }),
        ("read index reply", Message::ReadIndexReply { id: Ticket(99), index: LogIndex(43) }),
        ("transfer vote", Message::Vote { kind: VoteKind::Transfer, last: pos(7, 43) }),
        ("timeout now", Message::TimeoutNow { at: pos(7, 43) }),
        ("removed", Message::Removed { at: LogIndex(43) }),
        ("snapshot offer", Message::SnapshotOffer { at: pos(7, 43) }),
        ("regressed", Message::Regressed { had: LogIndex(43) }),
        ("snapshot under way", Message::SnapshotUnderWay { at: LogIndex(44) }),
    ]
}
