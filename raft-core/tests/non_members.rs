//! Messages that no correct member would send: invalid values and unknown ids halt neither a node nor elections.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use raft_core::{
    Config, Effect, Effects, Envelope, Input, Leases, LogIndex, LogPos, Message, Micros,
    PersistSeq, ProbeId, Raft, ReadSeq, Recovered, RoleKind, Term, VoteKind, WriteOp,
};

use crate::{
    cluster::{Cluster, End, node_id as n, voters},
    properties::any_message,
};

/// An id that belongs to no member.
const NON_MEMBER: u64 = 99;

fn with_leader() -> Cluster {
    let mut cluster = Cluster::new(voters(3), &Config::default(), 3);
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    cluster
}

fn run(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    cluster.run_until(until);
}

fn send(cluster: &mut Cluster, from: u64, to: u64, term: Term, msg: Message) {
    cluster.input(n(to), Input::Message(Envelope { from: n(from), to: n(to), term, msg }));
}

fn heartbeat(prev: LogPos) -> Message {
    Message::Append {
        prev,
        entries: [].into(),
        commit: LogIndex(0),
        probe: ProbeId(1),
        sent_at: Micros(1),
        read: ReadSeq(0),
    }
}

/// A node that adopted the maximum term could never campaign again, nor could any node that learned the term from it.
#[test]
fn implausible_term_is_ignored() {
    let last = LogPos::default();
    let rejection =
        |asked| Message::VoteReply { kind: VoteKind::Pre, granted: false, asked: Term(asked) };
    let reject =
        Message::AppendReject { probe: ProbeId(1), hint: last, echo: Micros(0), read: ReadSeq(0) };
    for msg in [
        Message::Vote { kind: VoteKind::Real, last: LogPos { term: Term(9), index: LogIndex(9) } },
        heartbeat(last),
        Message::SnapshotOffer { at: LogPos { term: Term(1), index: LogIndex(1) } },
        rejection(1),
        reject,
    ] {
        let mut cluster = with_leader();
        cluster.crash(n(1), usize::MAX);
        for from in [NON_MEMBER, 3] {
            for term in [u64::MAX, u64::MAX - 1, u64::MAX / 2] {
                send(&mut cluster, from, 2, Term(term), msg.clone());
                assert!(cluster.status(n(2)).ballot.term < Term(10), "{term} from {from}: {msg:?}");
            }
        }
        run(&mut cluster, 2_000);
        let leaders = cluster.leaders();
        assert_eq!(leaders.len(), 1, "two of three elect one of them after {msg:?}");
        let ticket = cluster.propose(leaders[0], vec![Bytes::from_static(b"x")]);
        cluster.settle();
        assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied), "after {msg:?}");
    }
}

/// A leader transfers leadership only to voters, so no other node's transfer vote may bypass leader stickiness.
#[test]
fn transfer_vote_requires_voter() {
    let mut cluster = with_leader();
    let (term, last) = (cluster.status(n(1)).ballot.term, cluster.status(n(1)).last);
    let vote = Message::Vote { kind: VoteKind::Transfer, last };
    let next = Term(term.0 + 1);
    for to in [1, 2, 3] {
        send(&mut cluster, NON_MEMBER, to, next, vote.clone());
        assert_eq!(cluster.status(n(to)).ballot.term, term, "n{to} stays with its leader");
    }
    assert_eq!(cluster.leaders(), [n(1)], "node 1 is still the leader");
    send(&mut cluster, 2, 3, next, vote);
    assert_eq!(
        cluster.status(n(3)).ballot.voted_for,
        Some(n(2)),
        "a voter's transfer vote is granted"
    );
}

/// Removal and halting are permanent, so a non-member must not be able to trigger either.
#[test]
fn non_member_cannot_stop_node() {
    let mut cluster = with_leader();
    run(&mut cluster, 100);
    let term = cluster.status(n(1)).ballot.term;
    let removed = Message::Removed { at: LogIndex(1) };
    let other = LogPos { term, index: LogIndex(1) };
    for to in [1, 2, 3] {
        send(&mut cluster, NON_MEMBER, to, term, removed.clone());
        send(&mut cluster, NON_MEMBER, to, term, heartbeat(other));
        let offer = Message::SnapshotOffer { at: other };
        send(&mut cluster, NON_MEMBER, to, term, offer);
        cluster.settle();
        assert_eq!(cluster.node(n(to)).removed, None, "n{to} does not stop");
        assert_eq!(cluster.node(n(to)).fatal, None, "n{to} does not halt");
    }
    assert_eq!(cluster.leaders(), [n(1)], "node 1 is still the leader");
    // Index 1 was committed in a different term.
    let fork = LogPos { term: Term(term.0 + 1), index: LogIndex(1) };
    send(&mut cluster, NON_MEMBER, 2, Term(term.0 + 1), heartbeat(fork));
    assert_eq!(cluster.node(n(2)).fatal, None, "a conflict from a non-member is ignored");
    // A member's claim to lead this term overrides the non-member's.
    send(&mut cluster, 3, 2, Term(term.0 + 1), heartbeat(LogPos::default()));
    let status = cluster.status(n(2));
    assert_eq!((status.role, status.leader), (RoleKind::Follower, Some(n(3))));
}

/// No member promises more than its election timeout, and a leader relies on no more than its own.
#[test]
fn promise_is_capped_at_election_timeout() {
    let leases = Some(Leases { max_drift_ppm: 0, margin: Duration::ZERO });
    let mut cluster = Cluster::new(voters(3), &Config { leases, ..Config::default() }, 5);
    cluster.now = cluster.now.after(Duration::from_millis(300));
    while cluster.leaders().is_empty() {
        cluster.timeout(n(1));
        cluster.settle();
    }
    let (now, term) = (cluster.now, cluster.status(n(1)).ballot.term);
    let msg = Message::AppendOk {
        matched: LogIndex(1),
        probe: ProbeId(1),
        echo: now,
        read: ReadSeq(0),
        promise: Duration::MAX,
    };
    send(&mut cluster, 2, 1, term, msg);
    let until = cluster.status(n(1)).lease_until.expect("a lease");
    assert!(until <= now.after(Config::default().election_min), "{until} at {now}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// No message causes an overflow or fails an assertion in the core.
    #[test]
    fn no_message_makes_a_node_panic(
        leads in any::<bool>(),
        messages in proptest::collection::vec((2..6_u64, 0..5_u64, any_message()), 1..12),
    ) {
        let recovered = Recovered::bootstrap(voters(3));
        let config = Config { quarantine: true, ..Config::default() };
        let mut now = Micros(1);
        let mut raft = Raft::new(n(1), config, recovered, 1, now).expect("a new node starts");
        let mut out = Effects::new();
        let mut written = PersistSeq(0);
        let mut flush = |raft: &mut Raft, now| {
            raft.flush(now, &mut out);
            for effect in out.drain() {
                if let Effect::Persist(WriteOp { seq, .. }) | Effect::Quarantine { seq, .. } = effect {
                    written = seq;
                }
            }
            raft.step(now, Input::Persisted { upto: written });
            raft.check_invariants();
        };
        if leads {
            now = raft.deadline();
            raft.step(now, Input::Timer);
            for kind in [VoteKind::Pre, VoteKind::Real] {
                flush(&mut raft, now);
                let msg = Message::VoteReply { kind, granted: true, asked: Term(1) };
                let response = Envelope { from: n(2), to: n(1), term: Term(1), msg };
                raft.step(now, Input::Message(response));
            }
            prop_assert_eq!(raft.status().role, RoleKind::Leader);
        }
        for (from, ahead, msg) in messages {
            let term = match ahead {
                4 => Term(u64::MAX),
                ahead => Term(raft.status().ballot.term.0.saturating_add(ahead)),
            };
            raft.step(now, Input::Message(Envelope { from: n(from), to: n(1), term, msg }));
            flush(&mut raft, now);
            now = raft.deadline().min(Micros(now.0 + 1_000_000));
            raft.step(now, Input::Timer);
            flush(&mut raft, now);
        }
    }
}
