//! Linearizable reads with long-delayed messages.

use bytes::Bytes;
use raft_core::{Config, Input, Message};

use crate::cluster::{Cluster, End, node_id as n, voters};

/// The maximum number of confirmation rounds is in flight, so the next round stays open while entries are sent. Their
/// acknowledgement arrives after a new leader is elected, and must not confirm a read that started in between.
#[test]
fn stale_response_does_not_confirm_read() {
    let mut cluster = Cluster::new(voters(3), &Config::default(), 3);
    cluster.timeout(n(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    while !cluster.network.is_empty() || cluster.status(n(1)).waiting_reads == 0 {
        cluster.network.clear();
        cluster.read(n(1));
        assert!(cluster.status(n(1)).waiting_reads < 100, "the rounds in flight are unbounded");
    }
    cluster.propose(n(1), vec![Bytes::from_static(b"old")]);
    for envelope in core::mem::take(&mut cluster.network) {
        if envelope.to == n(2) {
            cluster.deliver(envelope);
        }
    }
    cluster.persist(n(2), usize::MAX);
    let late: Vec<_> = cluster.network.drain(..).collect();
    assert!(late.iter().any(|it| matches!(it.msg, Message::AppendOk { .. })), "{late:?}");

    for other in [n(2), n(3)] {
        cluster.cut.extend([(n(1), other), (other, n(1))]);
        cluster.input(other, Input::PeerDisconnected(n(1)));
    }
    cluster.timeout(n(2));
    cluster.settle();
    assert_eq!(cluster.leaders(), [n(1), n(2)], "the old leader is unaware of the new one");
    let write = cluster.propose(n(2), vec![Bytes::from_static(b"new")]);
    cluster.settle();
    assert_eq!(cluster.checks.outcomes.get(&write), Some(&End::Applied), "two of three have it");

    let read = cluster.read(n(1));
    late.into_iter().for_each(|response| cluster.input(n(1), Input::Message(response)));
    assert_eq!(cluster.checks.outcomes.get(&read), None, "the read would miss the write");
}
