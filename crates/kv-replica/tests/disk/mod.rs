//! Full and stalled disks.

use std::assert_matches;

use kv_replica::{DiskReport, Proposal, ReplicaConfig, ReplicaInput};
use kv_types::{Fault, KeyRange, Response, WriteOperation, WriteRequest};
use lsm_store::vfs::{CrashPolicy, MemVfs};
use raft_core::RoleKind;

use crate::{
    harness::{Cluster, node_id, put, register},
    written,
};

const RESERVE: u64 = 100 << 10;

fn tune(config: &mut ReplicaConfig) {
    config.storage.space_reserve_bytes = RESERVE;
    config.storage.log_segment_bytes = 8 << 10;
}

fn used(vfs: &MemVfs) -> u64 {
    vfs.files().iter().map(|file| vfs.content(file).unwrap().len() as u64).sum()
}

/// Limits the disk of a node to `free` more bytes.
fn set_free_space(cluster: &mut Cluster, id: u64, free: u64) {
    let vfs = cluster.node(id).vfs.clone();
    vfs.set_capacity(Some(used(&vfs) + free));
}

fn report_full_disk(cluster: &mut Cluster, full: u64, leader: u64) {
    let command = DiskReport::new(node_id(full), cluster.status(full).space.unwrap()).encode();
    let proposal = Proposal { command, return_previous: false, waiter: cluster.token() };
    cluster.input(leader, ReplicaInput::Propose(vec![proposal]));
}

/// Runs three nodes with full disks for `seconds`, in which they report to their leader as a server does.
fn run_full(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..2 * seconds {
        cluster.run(500);
        let leader = cluster.await_leader();
        (1..=3).for_each(|id| report_full_disk(cluster, id, leader));
    }
}

#[test]
fn full_disk_rejects_writes_and_serves_reads() {
    let mut cluster = Cluster::with(1, 1, tune);
    cluster.await_leader();
    written(cluster.write(1, &put("a", "1")));
    let free = 3 * RESERVE;
    set_free_space(&mut cluster, 1, free);
    let mut writes = 0;
    let refused = loop {
        match cluster.write(1, &put(&format!("k{writes}"), &"v".repeat(400))) {
            Ok(_) => writes += 1,
            Err(refused) => break refused,
        }
    };
    assert!(writes > 100, "there was room for {writes} writes");
    let Fault::DiskFull { node, free, needed } = refused else { panic!("{refused}") };
    assert_eq!(node.get(), 1);
    assert!(free < needed && free > RESERVE / 2, "{free} of {needed}: the reserve is kept");
    assert_eq!(cluster.content(1).len(), writes + 1, "the refused one has no effect");
    assert!(cluster.status(1).space.is_some(), "shown in status");
    assert!(cluster.read(1, "a").unwrap().is_some(), "reads go on");
    cluster.idle(40);
    assert!(cluster.node(1).failure.is_none(), "it lives");
    assert_eq!(cluster.await_leader(), 1, "and leads");
    set_free_space(&mut cluster, 1, 2 * RESERVE);
    cluster.run(2);
    written(cluster.write(1, &put("a", "2")));
    assert!(cluster.status(1).space.is_none(), "the alarm is cleared");
}

#[test]
fn node_survives_completely_full_disk() {
    for seed in 0..8 {
        let mut cluster = Cluster::with(1, seed, tune);
        cluster.await_leader();
        let mut tokens = Vec::new();
        for write in 0..200 {
            tokens.push(cluster.propose(1, &put(&format!("k{write:03}"), &"v".repeat(300))));
        }
        // The disk fills up after the writes were accepted.
        set_free_space(&mut cluster, 1, seed * 500);
        cluster.run(1_000);
        assert!(cluster.node(1).failure.is_none(), "seed {seed}: {:?}", cluster.node(1).failure);
        set_free_space(&mut cluster, 1, 10 * RESERVE);
        for token in tokens {
            match cluster.await_response(token) {
                Ok(_) | Err(Fault::DiskFull { .. }) => {}
                Err(other) => panic!("seed {seed}: {other}"),
            }
        }
        let has_space = cluster.run_until(3_000, |cluster| cluster.status(1).space.is_none());
        assert!(has_space, "seed {seed}: the free space is noticed");
        cluster.await_leader();
        written(cluster.write(1, &put("last", "one")));
        let before = cluster.content(1);
        cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
        cluster.start(1).unwrap();
        cluster.await_leader();
        cluster.run(50);
        assert_eq!(cluster.content(1), before, "seed {seed}: nothing was lost");
    }
}

#[test]
fn follower_with_full_disk_votes_and_catches_up() {
    let mut cluster = Cluster::with(3, 4, tune);
    let leader = cluster.await_leader();
    written(cluster.write(leader, &put("a", "1")));
    cluster.run(200);
    let full = leader % 3 + 1;
    set_free_space(&mut cluster, full, RESERVE / 8);
    cluster.run(2);
    let before = cluster.status(full).last_index;
    for write in 0..200 {
        written(cluster.write(leader, &put(&format!("k{write}"), "v")));
    }
    let status = cluster.status(full);
    assert_eq!(status.last_index, before, "no entry was taken");
    assert_eq!(status.leader.map(|id| id.get()), Some(leader), "it follows");
    assert!(status.space.is_some(), "shown in status");

    // The election needs the vote of the full node.
    cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    let next = cluster.await_leader();
    assert_ne!(next, full, "the full node lacks committed entries");
    set_free_space(&mut cluster, full, 10 * RESERVE);
    cluster.run(2_000);
    let state = |id| (cluster.status(id).applied.index, cluster.status(id).applied.state_hash);
    assert_eq!(state(full), state(next), "it has caught up");
}

#[test]
fn cluster_with_full_disks_elects_and_serves_reads() {
    let mut cluster = Cluster::with(3, 4, tune);
    let first = cluster.await_leader();
    written(cluster.write(first, &put("a", "1")));
    cluster.run(200);
    for id in 1..=3 {
        set_free_space(&mut cluster, id, RESERVE / 3);
    }
    // Each node transfers leadership when its disk fills up.
    run_full(&mut cluster, 2);
    let first = cluster.await_leader();
    cluster.crash(first, CrashPolicy::LOSE_UNSYNCED);
    let second = cluster.await_leader();
    assert_ne!(second, first);
    let refused = cluster.write(second, &put("a", "2"));
    assert_matches!(refused, Err(Fault::DiskFull { .. }));
    assert!(cluster.read(second, "a").unwrap().is_some(), "the first entry of its term is taken");
}

/// The first attempt fails, because no other node has space at that time.
#[test]
fn leader_with_full_disk_steps_aside_once_a_quorum_has_space() {
    let mut cluster = Cluster::with(3, 4, tune);
    let first = cluster.await_leader();
    written(cluster.write(first, &put("a", "1")));
    (1..=3).for_each(|id| set_free_space(&mut cluster, id, RESERVE / 3));
    cluster.run(1_000);
    let full = cluster.await_leader();
    let (others, term) = ([full % 3 + 1, (full + 1) % 3 + 1], cluster.status(full).term);
    run_full(&mut cluster, 10);
    assert_eq!(cluster.status(full).term, term, "no other leader could write either");

    others.into_iter().for_each(|id| set_free_space(&mut cluster, id, 10 * RESERVE));
    assert!(cluster.run_until(10_000, |it| it.leader().is_some_and(|id| id != full)));
    let next = cluster.await_leader();
    written(cluster.write(next, &put("a", "2")));
}

#[test]
fn full_disk_accepts_deletes() {
    for free in [RESERVE * 3 / 4, RESERVE / 6] {
        let mut cluster = Cluster::with(3, 4, tune);
        let first = cluster.await_leader();
        written(cluster.write(first, &put("a", "1")));
        for id in 1..=3 {
            set_free_space(&mut cluster, id, free);
        }
        run_full(&mut cluster, 2);
        let leader = cluster.await_leader();
        cluster.write(leader, &register()).expect("a new session");
        let range = KeyRange { start: "a".into(), end: None };
        let operation = WriteOperation::DeleteRange { range };
        let deleted = cluster.write(leader, &WriteRequest { tag: None, operation });
        assert_matches!(deleted, Ok(Response::Deleted { count: 1, .. }));
        let refused = cluster.write(leader, &put("a", "2"));
        assert_matches!(refused, Err(Fault::DiskFull { .. }));
        assert!(cluster.content(leader).is_empty(), "it was deleted");
    }
}

#[test]
fn leader_rejects_writes_while_quorum_is_full() {
    let mut cluster = Cluster::with(3, 4, tune);
    let leader = cluster.await_leader();
    let (full, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    set_free_space(&mut cluster, full, RESERVE * 3 / 4);
    cluster.run(200);
    report_full_disk(&mut cluster, full, leader);
    written(cluster.write(leader, &put("a", "1")));

    cluster.crash(other, CrashPolicy::LOSE_UNSYNCED);
    cluster.run(1_000);
    let refused = cluster.write(leader, &put("a", "2"));
    assert_matches!(refused, Err(Fault::DiskFull { node, .. }) if node.get() == full);
    cluster.write(leader, &register()).expect("a new session");
    // The report expires.
    cluster.run(5_000);
    written(cluster.write(leader, &put("a", "3")));
}

/// A successor could not commit its first entry, and so could renew no lease.
#[test]
fn leader_with_full_disk_stays_while_the_quorum_needs_it() {
    for (offset, down_for) in [(0, 3_000), (0, 1), (1, 1)] {
        let mut cluster = Cluster::with(3, 4, tune);
        let leader = cluster.await_leader();
        written(cluster.write(leader, &put("a", "1")));
        cluster.run(200);
        cluster.crash((leader + offset) % 3 + 1, CrashPolicy::LOSE_UNSYNCED);
        cluster.run(down_for);
        let term = cluster.status(leader).term;
        set_free_space(&mut cluster, leader, 0);
        cluster.run(5_000);
        let status = cluster.status(leader);
        assert!(status.space.is_some());
        assert_eq!((status.role, status.term), (RoleKind::Leader, term), "{down_for} ms");
    }
}

#[test]
fn leader_with_full_disk_transfers_leadership() {
    let mut cluster = Cluster::with(3, 4, tune);
    let first = cluster.await_leader();
    written(cluster.write(first, &put("a", "1")));
    cluster.run(200);
    set_free_space(&mut cluster, first, RESERVE / 2);
    cluster.run(100);
    let second = cluster.await_leader();
    assert_ne!(second, first, "another one leads");
    written(cluster.write(second, &put("a", "2")));
}

#[test]
fn leader_with_stalled_disk_is_replaced() {
    let mut cluster = Cluster::with(3, 6, tune);
    let first = cluster.await_leader();
    written(cluster.write(first, &put("a", "1")));
    cluster.node(first).stalls = true;
    let token = cluster.propose(first, &put("a", "2"));
    let replaced =
        cluster.run_until(10_000, |cluster| cluster.leader().is_some_and(|leader| leader != first));
    assert!(replaced, "no other node was elected");
    assert!(cluster.status(first).is_stalled, "shown in status");
    let second = cluster.await_leader();
    written(cluster.write(second, &put("b", "1")));
    cluster.node(first).stalls = false;
    cluster.run(1_000);
    let status = cluster.status(first);
    assert!(!status.is_stalled && status.role == RoleKind::Follower, "{status:?}");
    let state = |id| (cluster.status(id).applied.index, cluster.status(id).applied.state_hash);
    assert_eq!(state(first), state(second), "it has caught up");
    assert!(cluster.responses.contains_key(&token), "the pending write got a response");
}

#[test]
fn stalled_apply_transfers_to_healthy_node() {
    for offset in 0..2 {
        let mut cluster = Cluster::new(3, 6);
        let first = cluster.await_leader();
        cluster.run(100);
        let healthy = (first + offset) % 3 + 1;
        cluster.nodes.values_mut().for_each(|node| node.applies_nothing = node.id != healthy);
        let term = cluster.status(first).term;
        let token = cluster.propose(first, &put("a", "1"));
        cluster.run(2_500);
        assert_eq!(cluster.leader(), Some(healthy));
        assert_eq!(cluster.status(healthy).term.0, term.0 + 1, "one election is enough");
        written(cluster.write(healthy, &put("b", "1")));
        for id in 1..=3 {
            assert_eq!(cluster.status(id).is_stalled, id != healthy, "node {id}");
        }
        cluster.node(first).applies_nothing = false;
        written(cluster.await_response(token));
        assert!(!cluster.status(first).is_stalled);
    }
}

#[test]
fn leader_stays_while_all_nodes_apply_slowly() {
    let mut cluster = Cluster::new(3, 6);
    let leader = cluster.await_leader();
    cluster.run(100);
    let term = cluster.status(leader).term;
    for apply_ms in [1_200, 3_000, 12_000] {
        cluster.nodes.values_mut().for_each(|node| node.applies_nothing = true);
        let token = cluster.propose(leader, &put("a", "1"));
        cluster.run(apply_ms);
        // The leader is the last to finish.
        cluster.nodes.values_mut().for_each(|node| node.applies_nothing = node.id == leader);
        cluster.run(apply_ms / 2);
        cluster.node(leader).applies_nothing = false;
        written(cluster.await_response(token));
        assert_eq!(cluster.status(leader).term, term, "apply takes {apply_ms} ms");
    }
}

#[test]
fn stalled_apply_eventually_transfers_without_a_report() {
    let mut cluster = Cluster::new(3, 6);
    let first = cluster.await_leader();
    // The reports of the applied index are lost.
    cluster.held_read_replies = Some(Vec::new());
    cluster.node(first).applies_nothing = true;
    cluster.propose(first, &put("a", "1"));
    cluster.run(9_000);
    assert_eq!(cluster.leader(), Some(first));
    cluster.run(2_000);
    assert_ne!(cluster.await_leader(), first);
}
