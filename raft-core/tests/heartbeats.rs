//! A leader leaves out the heartbeats that replication makes redundant.

use bytes::Bytes;
use raft_core::{Config, Message, NodeId};

use crate::{
    cluster::{Cluster, node_id as n, voters},
    membership::run,
};

/// Returns a cluster whose leader's next heartbeat is due in `millis`.
fn before_heartbeat(millis: u64) -> Cluster {
    let mut cluster = Cluster::new(voters(3), &Config::default(), 1);
    cluster.timeout(n(1));
    // The leader was elected at once, so its heartbeats are due at multiples of 50 ms.
    run(&mut cluster, 200 - millis);
    cluster
}

fn write(cluster: &mut Cluster) {
    cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
}

/// Runs until the heartbeat is due in `millis`, and returns its recipients.
fn recipients(cluster: &mut Cluster, millis: u64) -> Vec<NodeId> {
    run(cluster, millis - 1);
    cluster.timeout(n(1));
    let appends = cluster.network.iter().filter(|it| matches!(it.msg, Message::Append { .. }));
    appends.map(|it| it.to).collect()
}

#[test]
fn only_a_recent_append_replaces_a_heartbeat() {
    for (millis, expected) in [(10, vec![]), (20, vec![n(2), n(3)])] {
        let mut cluster = before_heartbeat(millis);
        write(&mut cluster);
        assert_eq!(recipients(&mut cluster, millis), expected, "{millis} ms after the write");
        cluster.settle();
        assert_eq!(recipients(&mut cluster, 50), [n(2), n(3)], "the next one is on time");
    }
}

#[test]
fn unacknowledged_append_replaces_no_heartbeat() {
    let mut cluster = before_heartbeat(10);
    write(&mut cluster);
    cluster.network.retain(|envelope| envelope.to != n(3));
    assert_eq!(recipients(&mut cluster, 10), [n(3)]);
}

#[test]
fn heartbeat_still_repeats_a_lost_read_round() {
    let mut cluster = before_heartbeat(10);
    write(&mut cluster);
    run(&mut cluster, 5);
    cluster.read(n(1));
    cluster.network.clear();
    assert_eq!(recipients(&mut cluster, 5), [n(2), n(3)]);
}
