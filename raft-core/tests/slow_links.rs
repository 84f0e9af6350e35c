//! Links on which messages take longer than a heartbeat interval, or than an election timeout.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, Envelope, Input, Message, RoleKind};

use crate::cluster::{Cluster, node_id as n, slot, voters};

fn with_leader() -> Cluster {
    let mut cluster = Cluster::new(voters(3), &Config::default(), 11);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    cluster
}

fn run(cluster: &mut Cluster, millis: u64) {
    cluster.run_until(cluster.now.after(Duration::from_millis(millis)));
}

#[test]
fn congestion_defers_elections_but_confirms_no_read() {
    let mut cluster = with_leader();
    let term = cluster.status(n(1)).ballot.term;
    cluster.drop_if = |_| true;
    let read = cluster.read(n(1));
    for _ in 0..30 {
        for (id, peer) in [(1, 2), (2, 1), (3, 1)] {
            let now = cluster.node(n(id)).clock(cluster.now);
            cluster.nodes[slot(n(id))].raft.as_mut().unwrap().link_congested(now, n(peer));
        }
        run(&mut cluster, 100);
    }
    let roles = [1, 2, 3].map(|id| cluster.status(n(id)).role);
    assert_eq!(roles, [RoleKind::Leader, RoleKind::Follower, RoleKind::Follower]);
    assert_eq!(cluster.status(n(1)).ballot.term, term);
    assert_eq!(cluster.checks.outcomes.get(&read), None, "the read still waits");
    run(&mut cluster, 700);
    assert_eq!(cluster.leaders(), [], "the data has stopped moving");
}

#[test]
fn lost_append_is_resent_although_rejections_are_late() {
    let mut cluster = with_leader();
    cluster.propose(n(1), vec![Bytes::from_static(b"lost")]);
    cluster.network.retain(|message| message.to != n(3));
    let is_rejection = |message: &Envelope| matches!(message.msg, Message::AppendReject { .. });
    let mut late = Vec::new();
    for _ in 0..20 {
        cluster.now = cluster.now.after(Duration::from_millis(50));
        cluster.input(n(1), Input::Timer);
        let due = std::mem::take(&mut late);
        while cluster.settle_once() {
            late.extend(cluster.network.iter().filter(|it| is_rejection(it)).cloned());
            cluster.network.retain(|it| !is_rejection(it));
        }
        due.into_iter().for_each(|message| cluster.deliver(message));
        if cluster.status(n(3)).last == cluster.status(n(1)).last {
            return;
        }
    }
    panic!("node 3 lacks the entry");
}
