//! A node whose storage was rolled back: what it may do before and after its loss is bounded.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::time::Duration;

use bytes::Bytes;
use raft_core::{
    Body, Compaction, Config, Effect, Effects, Entry, Envelope, FatalError, Input, LogIndex,
    LogPos, Message, Micros, ProbeId, Quarantine, Raft, ReadSeq, Recovered, SnapshotMeta, Term,
    VoteKind,
};

use crate::cluster::{Cluster, node_id as n, slot, voters};

fn run(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    cluster.run_until(until);
}

/// Returns three voters led by node 1. Node 2 has lost the last three of their five entries, and knows of the rollback.
fn rolled_back() -> Cluster {
    let mut cluster =
        Cluster::new(voters(3), &Config { quarantine: true, ..Config::default() }, 17);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    for _ in 0..4 {
        cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    }
    run(&mut cluster, 300);
    cluster.crash(n(2), usize::MAX);
    cluster.lose(n(2), 2, None);
    cluster.restart(n(2));
    let node = &mut cluster.nodes[slot(n(2))];
    let now = node.clock(cluster.now);
    node.raft.as_mut().unwrap().report_rollback(now);
    cluster.flush(n(2));
    cluster
}

fn bound(cluster: &mut Cluster, term: u64, last: Option<LogPos>) {
    let node = &mut cluster.nodes[slot(n(2))];
    let now = node.clock(cluster.now);
    node.raft.as_mut().unwrap().bound_rollback(now, Term(term), last);
    cluster.flush(n(2));
}

/// Returns whether node 2 votes for node 3, if that has a log of term 1 with `entries` entries.
fn grants(cluster: &mut Cluster, term: u64, entries: u64) -> bool {
    cluster.network.clear();
    let last = LogPos { term: Term(1), index: LogIndex(entries) };
    let msg = Message::Vote { kind: VoteKind::Real, last };
    cluster.input(n(2), Input::Message(Envelope { from: n(3), to: n(2), term: Term(term), msg }));
    cluster.persist(n(2), usize::MAX);
    cluster.network.iter().any(|it| matches!(it.msg, Message::VoteReply { granted: true, .. }))
}

#[test]
fn node_follows_no_leader_until_its_term_is_bounded() {
    let mut cluster = rolled_back();
    for _restart in 0..2 {
        run(&mut cluster, 1_000);
        assert_eq!(cluster.status(n(2)).last.index, LogIndex(2));
        assert_eq!(cluster.node(n(2)).disk.quarantine, Some(Quarantine::ROLLED_BACK));
        cluster.crash(n(2), usize::MAX);
        cluster.restart(n(2));
    }
    bound(&mut cluster, 1, None);
    run(&mut cluster, 1_000);
    assert_eq!(
        (cluster.status(n(2)).last.index, cluster.status(n(2)).quarantine),
        (LogIndex(5), None)
    );
}

#[test]
fn node_votes_only_for_a_log_that_reaches_the_bound() {
    let mut cluster = rolled_back();
    bound(&mut cluster, 1, None);
    assert!(!grants(&mut cluster, 2, 5), "some voter may have more");
    bound(&mut cluster, 1, Some(LogPos { term: Term(1), index: LogIndex(5) }));
    assert!(!grants(&mut cluster, 3, 4));
    assert!(grants(&mut cluster, 4, 5));
    assert_eq!(cluster.status(n(2)).quarantine, Some(Quarantine::ROLLED_BACK));
}

#[test]
fn node_does_not_vote_in_a_term_that_it_may_have_been_in() {
    let mut cluster = rolled_back();
    bound(&mut cluster, 3, Some(LogPos { term: Term(1), index: LogIndex(2) }));
    assert_eq!(cluster.status(n(2)).quarantine, None, "no voter has more");
    assert!(!grants(&mut cluster, 2, 5) && !grants(&mut cluster, 3, 5));
    assert!(grants(&mut cluster, 4, 5));
}

fn pos(term: u64, index: u64) -> LogPos {
    LogPos { term: Term(term), index: LogIndex(index) }
}

/// Returns node 1 of three. Its log has the entries 11 to 20 of term 2, and it knows those up to 15 to be committed.
fn survivor() -> Raft {
    let recovered = Recovered {
        ballot: raft_core::Ballot { term: Term(2), voted_for: None },
        base: pos(2, 10),
        terms: vec![pos(2, 11)],
        last: pos(2, 20),
        commit_hint: LogIndex(15),
        applied: LogIndex(15),
        ..Recovered::bootstrap(voters(3))
    };
    let config = Config { compaction: Some(Compaction::default()), ..Config::default() };
    Raft::new(n(1), config, recovered, 1, Micros(0)).unwrap()
}

fn perform(raft: &mut Raft, input: Input) -> Vec<Effect> {
    let mut effects = Effects::new();
    raft.step(Micros(0), input);
    raft.flush(Micros(0), &mut effects);
    effects.into_iter().collect()
}

/// Delivers a message from node 2, which leads term 3.
fn receive(raft: &mut Raft, msg: Message) -> Vec<Effect> {
    perform(raft, Input::Message(Envelope { from: n(2), to: n(1), term: Term(3), msg }))
}

/// Returns an append with the first entry of term 3, at `index`.
fn first_entry(index: u64) -> Message {
    Message::Append {
        prev: pos(2, index - 1),
        entries: [Entry { pos: pos(3, index), body: Body::Noop }].into(),
        commit: LogIndex(0),
        probe: ProbeId(1),
        sent_at: Micros(0),
        read: ReadSeq(0),
    }
}

/// Offers the node a snapshot. Returns the input that reports a fetched one, which ends at `at`.
fn offer(raft: &mut Raft, at: LogPos) -> Option<Input> {
    let meta = SnapshotMeta { pos: at, membership: voters(3), membership_at: LogIndex(0) };
    receive(raft, Message::SnapshotOffer { at: pos(3, 30) }).into_iter().find_map(|effect| {
        let Effect::FetchSnapshot { id, .. } = effect else { return None };
        Some(Input::SnapshotStaged { id, meta: meta.clone() })
    })
}

fn halts(effects: &[Effect]) -> bool {
    effects.iter().any(|it| matches!(it, Effect::Fatal(FatalError::CommittedConflict { .. })))
}

#[test]
fn node_halts_for_any_leader_that_must_lack_its_committed_entries() {
    let offered = |at| Message::SnapshotOffer { at };
    for msg in [first_entry(5), first_entry(15), offered(pos(3, 5)), offered(pos(1, 30))] {
        assert!(halts(&receive(&mut survivor(), msg.clone())), "{msg:?}");
    }
    for msg in [first_entry(16), offered(pos(1, 5)), offered(pos(2, 30))] {
        assert!(!halts(&receive(&mut survivor(), msg.clone())), "{msg:?}");
    }
    for at in [pos(3, 12), pos(1, 40)] {
        let mut raft = survivor();
        let staged = offer(&mut raft, at).unwrap();
        assert!(halts(&perform(&mut raft, staged)), "{at:?}");
    }
}

#[test]
fn guarded_log_grows_but_loses_nothing() {
    let mut raft = survivor();
    let staged = offer(&mut raft, pos(3, 30)).unwrap();
    raft.guard_log(true);
    perform(&mut raft, staged);
    assert!(raft.take_withheld_discard(), "a snapshot that was in flight");
    assert!(offer(&mut raft, pos(3, 30)).is_none() && raft.take_withheld_discard());
    receive(&mut raft, first_entry(18));
    assert!(raft.take_withheld_discard() && raft.status().last == pos(2, 20));
    receive(&mut raft, first_entry(21));
    assert!(!raft.take_withheld_discard() && raft.status().last == pos(3, 21));

    let mut raft = survivor();
    receive(&mut raft, first_entry(18));
    assert_eq!(raft.status().last, pos(3, 18), "without the guard");
}

#[test]
fn guarded_follower_does_not_make_its_leader_resend_at_once() {
    let rejects = |raft: &mut Raft, entries: &[Entry]| {
        let (prev, commit, entries) = (pos(3, 18), LogIndex(0), entries.into());
        let (probe, sent_at, read) = (ProbeId(2), Micros(0), ReadSeq(0));
        let effects =
            receive(raft, Message::Append { prev, entries, commit, probe, sent_at, read });
        effects.iter().any(|it| {
            matches!(it, Effect::Send(Envelope { msg: Message::AppendReject { .. }, .. }))
        })
    };
    let (mut raft, second) = (survivor(), [Entry { pos: pos(3, 19), body: Body::Noop }]);
    raft.guard_log(true);
    rejects(&mut raft, &[]);
    perform(&mut raft, Input::Persisted { upto: raft_core::PersistSeq(1) });
    assert!(rejects(&mut raft, &second), "nothing has been withheld yet");
    receive(&mut raft, first_entry(18));
    assert!(!rejects(&mut raft, &second), "it follows the append that was ignored");
    assert!(rejects(&mut raft, &[]), "the leader's periodic check");
    raft.guard_log(false);
    assert!(rejects(&mut raft, &second), "the guard is off");
}

#[test]
fn reads_do_not_make_a_leader_resend_to_a_guarded_follower() {
    let config = Config::default();
    let mut cluster = Cluster::new(voters(3), &config, 17);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    cluster.propose(n(1), vec![Bytes::from_static(b"uncommitted")]);
    cluster.network.clear();
    cluster.persist(n(1), usize::MAX);
    cluster.crash(n(1), usize::MAX);
    run(&mut cluster, 3_000);
    let [leader] = cluster.leaders()[..] else { panic!("no leader") };
    cluster.restart(n(1));
    cluster.nodes[slot(n(1))].raft.as_mut().unwrap().guard_log(true);
    cluster.keep_journal = true;
    for _ in 0..500 {
        cluster.read(leader);
        run(&mut cluster, 1);
    }
    let resends = cluster.journal.iter().filter(|(_, effect)| {
        matches!(effect, Effect::Send(Envelope { to, msg: Message::Append { entries, .. }, .. }) if *to == n(1) && !entries.is_empty())
    });
    let (resends, heartbeats) = (resends.count() as u128, 500 / config.heartbeat.as_millis());
    // The first attempt, and one per heartbeat. Each has a probe and a window.
    assert!((1..=2 * (1 + heartbeats)).contains(&resends), "{resends} in {heartbeats} heartbeats");
    cluster.nodes[slot(n(1))].raft.as_mut().unwrap().guard_log(false);
    run(&mut cluster, 300);
    assert_eq!(cluster.status(n(1)).last, cluster.status(leader).last);
}

#[test]
fn follower_remembers_what_its_leader_had_on_disk() {
    let mut raft = survivor();
    raft.enable_pair_quorums();
    receive(&mut raft, first_entry(21));
    perform(&mut raft, Input::Persisted { upto: raft_core::PersistSeq(1) });
    receive(&mut raft, Message::Durable { index: LogIndex(22), read: None });
    let msg = Message::Vote { kind: VoteKind::Real, last: pos(3, 20) };
    perform(&mut raft, Input::Message(Envelope { from: n(2), to: n(1), term: Term(4), msg }));
    assert_eq!([2, 3].map(|id| raft.committed_on(n(id)).0), [21, 0]);
}
