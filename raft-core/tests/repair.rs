//! Repairs that keep the log: replacing a state machine, and restoring lost entries without a leader.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, Entry, LogIndex, LogPos, NodeId, Quarantine, Raft, Term};

use crate::cluster::{Cluster, node_id as n, slot, voters};

fn run(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    cluster.run_until(until);
}

fn write(cluster: &mut Cluster, count: usize) {
    cluster.propose(n(1), vec![Bytes::from_static(b"x"); count]);
    run(cluster, 100);
}

/// Returns three voters led by node 1, with six entries each.
fn filled() -> Cluster {
    let mut cluster = Cluster::new(voters(3), &Config { quarantine: true, ..Config::default() }, 5);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    write(&mut cluster, 5);
    assert_eq!(cluster.node(n(3)).state.len(), 6, "all nodes have applied them");
    cluster
}

fn call<T>(cluster: &mut Cluster, id: NodeId, function: impl FnOnce(&mut Raft) -> T) -> T {
    let result = function(cluster.nodes[slot(id)].raft.as_mut().expect("the node is up"));
    cluster.flush(id);
    result
}

fn replace_state(cluster: &mut Cluster, id: NodeId, from: NodeId) -> bool {
    let now = cluster.now;
    call(cluster, id, |raft| raft.replace_state(now, from))
}

#[test]
fn node_without_a_state_counts_for_the_quorum_and_keeps_its_log() {
    let mut cluster = filled();
    cluster.crash(n(3), 0);
    cluster.crash(n(2), 0);
    cluster.restart(n(2));
    call(&mut cluster, n(2), Raft::mark_state_lost);
    write(&mut cluster, 2);
    assert_eq!(cluster.node(n(1)).state.len(), 8);
    assert_eq!(cluster.node(n(2)).state, []);

    assert!(replace_state(&mut cluster, n(2), n(1)));
    assert!(!replace_state(&mut cluster, n(2), n(1)), "one fetch at a time");
    write(&mut cluster, 1);
    assert!(!call(&mut cluster, n(2), |raft| raft.is_state_lost() || raft.is_receiving_snapshot()));
    assert_eq!(cluster.node(n(2)).state, cluster.node(n(1)).state);
    assert_eq!(cluster.node(n(2)).disk.base, LogPos::default());
}

#[test]
fn nothing_is_applied_while_the_replacement_is_fetched() {
    for id in [n(1), n(2)] {
        let mut cluster = filled();
        assert!(replace_state(&mut cluster, id, n(3)));
        assert!(cluster.fetch_snapshot(id));
        // Hold the transfer, so that the snapshot is older than the commit index when it arrives.
        let fetching = cluster.nodes[slot(id)].fetching.take();
        write(&mut cluster, 2);
        assert_eq!(cluster.status(id).commit, LogIndex(8));
        assert_eq!(cluster.node(id).state.len(), 6);

        cluster.nodes[slot(id)].fetching = fetching;
        run(&mut cluster, 100);
        assert_eq!(cluster.node(id).state_durable, 6, "the snapshot was adopted");
        assert_eq!(cluster.node(id).state, cluster.node(n(3)).state);
    }
}

#[test]
fn failed_replacement_resumes_applying() {
    let mut cluster = filled();
    cluster.crash(n(3), 0);
    assert!(replace_state(&mut cluster, n(2), n(3)));
    write(&mut cluster, 2);
    assert_eq!(cluster.node(n(2)).state.len(), 8);
}

#[test]
fn discarded_replacement_is_fetched_again_only_after_a_pause() {
    let mut cluster = filled();
    cluster.crash(n(2), 0);
    write(&mut cluster, 2);
    cluster.drop_if = |message| message.to == n(2);
    cluster.restart(n(2));
    call(&mut cluster, n(2), |raft| (raft.mark_state_lost(), raft.guard_log(true)));
    assert!(replace_state(&mut cluster, n(2), n(3)));
    cluster.settle();
    assert!(call(&mut cluster, n(2), Raft::take_withheld_discard));
    assert!(!replace_state(&mut cluster, n(2), n(3)));

    call(&mut cluster, n(2), |raft| raft.guard_log(false));
    run(&mut cluster, 1_000);
    assert!(replace_state(&mut cluster, n(2), n(3)));
    cluster.settle();
    assert_eq!(cluster.node(n(2)).state, cluster.node(n(3)).state);
}

/// Returns a cluster whose only running node, 2, has lost all but two entries, and the complete log.
fn with_gap() -> (Cluster, Vec<Entry>) {
    let mut cluster = filled();
    let log = cluster.node(n(1)).disk.log.clone();
    for id in cluster.ids() {
        cluster.crash(id, 0);
    }
    cluster.lose(n(2), 2, Some(Quarantine::Until(LogIndex(6))));
    cluster.restart(n(2));
    (cluster, log)
}

#[test]
fn quarantine_ends_once_the_restored_entries_are_durable() {
    let (mut cluster, log) = with_gap();
    let restore = |cluster: &mut Cluster, from: usize, to: usize| {
        call(cluster, n(2), |raft| raft.restore_log(log[from - 1].pos, &log[from..to], log[5].pos));
        cluster.status(n(2)).quarantine.is_some()
    };
    assert!(restore(&mut cluster, 2, 5));
    cluster.persist(n(2), usize::MAX);
    assert!(restore(&mut cluster, 5, 6), "one entry is missing");
    assert!(restore(&mut cluster, 6, 6), "that entry is not durable");
    cluster.persist(n(2), usize::MAX);
    assert!(!restore(&mut cluster, 6, 6));
    assert_eq!(cluster.node(n(2)).disk.log, log);
}

#[test]
fn restored_entries_must_continue_the_log() {
    let (mut cluster, log) = with_gap();
    let later = Entry { pos: LogPos { term: Term(9), ..log[2].pos }, ..log[2].clone() };
    let other = LogPos { term: Term(0), ..log[1].pos };
    for (prev, entries) in [
        (log[2].pos, &log[3..]),
        (log[1].pos, &log[3..]),
        (other, &log[2..]),
        (log[1].pos, &[later]),
    ] {
        call(&mut cluster, n(2), |raft| raft.restore_log(prev, entries, log[5].pos));
        assert_eq!(cluster.status(n(2)).last, log[1].pos);
    }
}
