//! Requests that are rejected because the node is not the leader or is overloaded.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use raft_core::{Config, Effect, Input, Message, NodeChange, Outcome, Reject};

use crate::{
    cluster::{Cluster, End, node_id as n, voters},
    membership::{end, run, with_leader},
};

fn rejected(reason: Reject) -> Option<End> {
    Some(End::Reply(Outcome::Rejected(reason)))
}

/// Proposal forwarding in etcd caused loops and duplicates. This core never forwards proposals.
#[test]
fn non_leader_rejects_with_leader_hint() {
    let mut cluster = with_leader(3);
    for (hint, lost) in [(Some(n(1)), false), (None, true)] {
        if lost {
            cluster.crash(n(1), 0);
            cluster.crash(n(3), 0);
            run(&mut cluster, 1_000);
        }
        let write = cluster.propose(n(2), vec![Bytes::from_static(b"x")]);
        let change = cluster.change(n(2), NodeChange::Remove(n(3)));
        for ticket in [write, change] {
            assert_eq!(end(&cluster, ticket), rejected(Reject::NotLeader { hint }));
        }
        assert!(cluster.network.iter().all(|it| matches!(it.msg, Message::Vote { .. })));
    }
}

#[test]
fn reads_beyond_limit_are_rejected() {
    let config = Config { max_waiting_reads: 3, ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 5);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    for node in [n(1), n(2)] {
        let reads: Vec<_> = (0..5).map(|_| cluster.read(node)).collect();
        for ticket in &reads[3..] {
            assert_eq!(end(&cluster, *ticket), rejected(Reject::Overloaded), "at {node}");
        }
        cluster.settle();
        for ticket in &reads[..3] {
            assert_matches!(end(&cluster, *ticket), Some(End::Ready(_)), "at {node}");
        }
    }
}

/// hashicorp/raft#503, dragonboat#325: a slow state machine delays neither the log nor heartbeats, and its backlog of
/// batches is bounded.
#[test]
fn slow_state_machine_does_not_block_replication() {
    let config = Config { max_apply_bytes: 200, ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 5);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    cluster.keep_journal = true;
    let writes: Vec<_> =
        (0..100).map(|_| cluster.propose(n(1), vec![Bytes::from(vec![b'x'; 50])])).collect();
    let until = cluster.now.after(Duration::from_secs(3));
    while cluster.now < until {
        for id in cluster.ids() {
            cluster.persist(id, usize::MAX);
            if id != n(1) {
                cluster.apply(id);
            }
        }
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
        cluster.now = cluster.now.after(Duration::from_millis(5));
        for id in cluster.ids() {
            if cluster.node(id).due().is_some_and(|due| due <= cluster.now) {
                cluster.input(id, Input::Timer);
            }
        }
    }
    assert_eq!(cluster.leaders(), [n(1)], "heartbeats are not delayed");
    assert_eq!(
        cluster.status(n(2)).applied,
        cluster.status(n(1)).commit,
        "the followers are not delayed"
    );
    assert_eq!(cluster.node(n(1)).to_apply.len(), 4, "at most four batches are in flight");
    run(&mut cluster, 10);
    for write in writes {
        assert_eq!(end(&cluster, write), Some(End::Applied));
    }
    for (_, effect) in &cluster.journal {
        if let Effect::Apply(entries) = effect {
            let bytes: usize = entries.iter().map(raft_core::codec::encoded_len).sum();
            assert!(bytes <= 200, "a batch has {bytes} bytes");
        }
    }
}
