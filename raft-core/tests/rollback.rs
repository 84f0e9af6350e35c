//! A node whose storage was rolled back: what it may do before and after its loss is bounded.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, Envelope, Input, LogIndex, LogPos, Message, Quarantine, Term, VoteKind};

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
