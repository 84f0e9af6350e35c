//! Snapshot and compaction scenarios: when a snapshot is sent, what it replaces, crashes at every step, and stale
//! reports.

use std::{assert_matches, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_core::{
    Ballot, Body, Compaction, Config, Effect, Effects, Entry, FlowKind, Input, LogIndex, LogPos,
    Membership, Message, NodeChange, NodeId, NodeInfo, Outcome, RoleKind, Term, Ticket,
};

use crate::cluster::{Cluster, Disk, End, Write, log_of, node_id as n, slot, voters};

/// Retains two entries, and sends a snapshot to any peer that needs older ones.
fn config() -> Config {
    let compaction = Compaction { trailing_entries: 2, trailing_bytes: 1 << 20, lag_bytes_max: 1 };
    Config { compaction: Some(compaction), ..Config::default() }
}

fn run(cluster: &mut Cluster, millis: u64) {
    let until = cluster.now.after(Duration::from_millis(millis));
    cluster.run_until(until);
}

fn with_leader(config: &Config) -> Cluster {
    let mut cluster = Cluster::new(voters(3), config, 11);
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    cluster
}

fn isolate(cluster: &mut Cluster, id: NodeId) {
    for other in cluster.ids() {
        cluster.cut.insert((id, other));
        cluster.cut.insert((other, id));
    }
}

fn write(cluster: &mut Cluster, leader: NodeId, count: usize) {
    for at in 0..count {
        cluster.propose(leader, vec![Bytes::from(format!("write {at}"))]);
    }
    run(cluster, 20);
}

/// Makes a node's whole state durable and compacts its log as far as possible.
fn compact_fully(cluster: &mut Cluster, id: NodeId) {
    let held = cluster.node(id).state.len();
    cluster.keep(id, held);
    cluster.persist(id, usize::MAX);
}

/// Returns a cluster in which node 3 lacks twenty entries, of which the others retain two.
fn behind(config: &Config) -> Cluster {
    let mut cluster = with_leader(config);
    isolate(&mut cluster, n(3));
    write(&mut cluster, n(1), 20);
    compact_fully(&mut cluster, n(1));
    compact_fully(&mut cluster, n(2));
    cluster
}

/// Like [`behind`], but node 3 is fetching a snapshot and knows its metadata.
fn fetching() -> Cluster {
    let mut cluster = behind(&config());
    cluster.cut.clear();
    step_until(&mut cluster, n(3), |cluster| {
        cluster.node(n(3)).fetching.as_ref().is_some_and(|it| it.meta.is_some())
    });
    cluster
}

fn assert_converges(cluster: &mut Cluster, leader: NodeId) {
    let ticket: Ticket = cluster.propose(leader, vec![Bytes::from_static(b"after")]);
    run(cluster, 300);
    assert_eq!(cluster.checks.outcomes.get(&ticket), Some(&End::Applied), "a write succeeds");
    let first = cluster.node(leader).state.clone();
    for id in cluster.ids() {
        assert_eq!(cluster.node(id).state, first, "node {id}");
    }
}

fn flow(cluster: &Cluster, leader: NodeId, id: NodeId) -> FlowKind {
    let peers = cluster.status(leader).peers;
    peers.iter().find(|peer| peer.id == id).expect("a peer").flow
}

/// Runs one message, write, fetch step or timer at a time until `done` holds.
fn step_until(cluster: &mut Cluster, id: NodeId, mut done: impl FnMut(&Cluster) -> bool) {
    for _ in 0..1_000 {
        if done(cluster) {
            return;
        }
        if let Some(envelope) = cluster.network.pop_front() {
            cluster.deliver(envelope);
        } else if matches!(cluster.node(id).writes.front(), Some(Write::Unit(_))) {
            cluster.persist(id, 1);
        } else if cluster.node(id).fetching.is_some() && cluster.fetch_snapshot(id) {
        } else {
            let now = cluster.now.after(Duration::from_millis(10));
            cluster.now = now;
            for leader in cluster.leaders() {
                cluster.input(leader, Input::Timer);
            }
        }
    }
    assert!(done(cluster), "the condition was never reached");
}

#[test]
fn compaction_respects_durable_state_and_trailing_entries() {
    let mut cluster = with_leader(&config());
    write(&mut cluster, n(1), 20);
    assert_eq!(cluster.status(n(1)).base, LogPos::default(), "no state is durable yet");
    cluster.keep(n(1), 12);
    assert_eq!(cluster.status(n(1)).base.index, LogIndex(12));
    let all = cluster.node(n(1)).state.len();
    cluster.keep(n(1), all);
    let (base, last) = (cluster.status(n(1)).base.index, cluster.status(n(1)).last.index);
    assert_eq!(
        (base, last),
        (LogIndex(all as u64 - 2), LogIndex(all as u64)),
        "two entries are retained"
    );
    cluster.persist(n(1), usize::MAX);
    cluster.crash(n(1), usize::MAX);
    cluster.restart(n(1));
    assert_eq!(cluster.status(n(1)).base.index, base, "the base survives a restart");
    run(&mut cluster, 2_000);
    let leader = cluster.leaders()[0];
    assert_converges(&mut cluster, leader);
}

#[test]
fn trailing_bytes_cap_trailing_entries() {
    let compaction = Compaction { trailing_entries: 1_000, trailing_bytes: 400, lag_bytes_max: 1 };
    let mut cluster = with_leader(&Config { compaction: Some(compaction), ..Config::default() });
    write(&mut cluster, n(1), 100);
    compact_fully(&mut cluster, n(1));
    let status = cluster.status(n(1));
    let left = status.last.index.0 - status.base.index.0;
    // Entries are 28 bytes each, so 15 suffice; size marks are 6 bytes apart.
    assert!((14..=17).contains(&left), "{left} entries are retained");
}

#[test]
fn leader_retains_entries_up_to_lag_limit() {
    let compaction =
        Compaction { trailing_entries: 2, trailing_bytes: 1 << 20, lag_bytes_max: 600 };
    let mut cluster = with_leader(&Config { compaction: Some(compaction), ..Config::default() });
    isolate(&mut cluster, n(3));
    write(&mut cluster, n(1), 10);
    compact_fully(&mut cluster, n(1));
    compact_fully(&mut cluster, n(2));
    let has = LogIndex(cluster.node(n(3)).disk.log.len() as u64);
    assert!(cluster.status(n(1)).base.index <= has, "ten entries are retained for node 3");
    assert!(cluster.status(n(2)).base.index > has, "a follower retains nothing for its peers");
    write(&mut cluster, n(1), 30);
    compact_fully(&mut cluster, n(1));
    assert!(cluster.status(n(1)).base.index > has, "forty entries exceed the limit");
    cluster.cut.clear();
    run(&mut cluster, 300);
    assert_eq!(cluster.checks.coverage.installed, 1);
    assert_converges(&mut cluster, n(1));
}

#[test]
fn leader_retains_the_log_for_a_peer_that_is_being_restored() {
    for (allowance, is_retained) in [(0, false), (100, false), (10_000, true)] {
        let mut cluster = fetching();
        cluster.nodes[slot(n(1))].raft.as_mut().unwrap().set_restore_allowance(allowance);
        while let Some(envelope) = cluster.network.pop_front() {
            cluster.deliver(envelope);
        }
        let snapshot = cluster.status(n(1)).commit;
        isolate(&mut cluster, n(3));
        write(&mut cluster, n(1), 40);
        compact_fully(&mut cluster, n(1));
        assert_eq!(cluster.status(n(1)).base.index <= snapshot, is_retained, "with {allowance}");
        run(&mut cluster, 61_000);
        assert!(
            cluster.status(n(1)).base.index > snapshot,
            "the peer has been silent for too long"
        );
    }
}

#[test]
fn allowance_outlasts_the_snapshot_until_the_peer_has_caught_up() {
    let mut cluster = fetching();
    cluster.nodes[slot(n(1))].raft.as_mut().unwrap().set_restore_allowance(10_000);
    let snapshot = cluster.status(n(1)).commit;
    // The peer installs the snapshot at once, but the entries after it are slow.
    cluster.drop_if = |it| {
        it.to == n(3) && matches!(&it.msg, Message::Append { entries, .. } if !entries.is_empty())
    };
    write(&mut cluster, n(1), 40);
    run(&mut cluster, 100);
    assert_eq!(cluster.status(n(3)).last.index, snapshot);
    compact_fully(&mut cluster, n(1));
    assert!(cluster.status(n(1)).base.index <= snapshot);
}

#[test]
fn no_compaction_or_snapshot_when_disabled() {
    let mut cluster = with_leader(&Config::default());
    write(&mut cluster, n(1), 20);
    compact_fully(&mut cluster, n(1));
    assert_eq!(cluster.status(n(1)).base, LogPos::default());
    // A leader with compaction enabled offers a snapshot anyway.
    let mut cluster = behind(&config());
    cluster.crash(n(3), usize::MAX);
    cluster.nodes[slot(n(3))].config = Config::default();
    cluster.restart(n(3));
    cluster.cut.clear();
    run(&mut cluster, 300);
    assert!(cluster.node(n(3)).fetching.is_none() && cluster.checks.coverage.installed == 0);
    assert_eq!(cluster.leaders(), [n(1)], "the leader is unchanged");
}

/// hashicorp/raft#697: the follower's log diverges from the leader's and extends as far as the snapshot.
#[test]
fn snapshot_conflicting_tail() {
    let ballot = |term| Ballot { term: Term(term), voted_for: None };
    let mut cut_off: Vec<Entry> = log_of(&[1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
    for entry in &mut cut_off[1..] {
        entry.body = Body::Command(Bytes::from_static(b"never committed"));
    }
    let long = Disk { log: cut_off, ballot: ballot(2), ..Disk::default() };
    let short = Disk { log: log_of(&[1]), ballot: ballot(2), ..Disk::default() };
    let disks = vec![short.clone(), short, long];
    let mut cluster = Cluster::with_states(voters(3), &config(), 3, disks, &[0, 0, 0]);
    isolate(&mut cluster, n(3));
    cluster.timeout(n(1));
    run(&mut cluster, 100);
    assert_eq!(cluster.leaders(), [n(1)]);
    write(&mut cluster, n(1), 9);
    compact_fully(&mut cluster, n(1));
    assert!(cluster.status(n(1)).last.index < LogIndex(12), "the divergent log is longer");
    cluster.cut.clear();
    run(&mut cluster, 500);
    assert_eq!(cluster.checks.coverage.installed, 1, "one snapshot replaces the whole log");
    assert_converges(&mut cluster, n(1));
}

/// openraft 71a290cd: a `prev` below the log's base is not a conflict.
#[test]
fn append_below_base_truncates_nothing() {
    let mut cluster = with_leader(&config());
    write(&mut cluster, n(1), 20);
    compact_fully(&mut cluster, n(2));
    let before = (cluster.status(n(2)).base, cluster.status(n(2)).last);
    assert!(before.0.index > LogIndex(10));
    let log = cluster.node(n(1)).written.clone();
    for (from, to) in [(2, 5), (2, 21), (5, 5)] {
        let msg = Message::Append {
            prev: log[from - 1].pos,
            entries: log[from..to].into(),
            commit: LogIndex(2),
            probe: raft_core::ProbeId(1_000),
            sent_at: cluster.now,
            read: raft_core::ReadSeq(0),
        };
        let term = cluster.status(n(1)).ballot.term;
        let late = raft_core::Envelope { from: n(1), to: n(2), term, msg };
        cluster.input(n(2), Input::Message(late));
        let response = cluster.network.pop_back().expect("a response").msg;
        let commit = cluster.status(n(2)).commit;
        assert_matches!(response, Message::AppendOk { matched, .. } if matched == commit);
        assert_eq!((cluster.status(n(2)).base, cluster.status(n(2)).last), before);
    }
}

/// The follower already has the snapshot's last entry, so its log is kept and nothing is installed.
#[test]
fn snapshot_matching_prefix() {
    let mut cluster = fetching();
    let fetching = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress");
    let (meta, _) = fetching.meta.expect("the metadata is known");
    // Meanwhile the same entries arrive from a leader that still has them, but are not known to be committed.
    cluster.network.clear();
    let entries = cluster.node(n(1)).written.clone();
    let have = cluster.status(n(3)).last;
    let msg = Message::Append {
        prev: have,
        entries: entries[usize::try_from(have.index.0).unwrap()..].into(),
        commit: have.index,
        probe: raft_core::ProbeId(1_000),
        sent_at: cluster.now,
        read: raft_core::ReadSeq(0),
    };
    let term = cluster.status(n(1)).ballot.term;
    cluster.input(n(3), Input::Message(raft_core::Envelope { from: n(1), to: n(3), term, msg }));
    let last = cluster.status(n(3)).last;
    assert!(last.index >= meta.pos.index && cluster.status(n(3)).commit < meta.pos.index);
    cluster.input(n(3), Input::SnapshotStaged { id: fetching.id, meta: meta.clone() });
    let status = cluster.status(n(3));
    assert_eq!((status.last, status.commit), (last, meta.pos.index), "the log is kept");
    assert_eq!((cluster.checks.coverage.installed, cluster.checks.coverage.discarded), (0, 1));
    cluster.network.clear();
    run(&mut cluster, 300);
    assert_converges(&mut cluster, n(1));
}

/// The snapshot arrives while batches are being applied. It is adopted after them, and the applied index never
/// decreases.
#[test]
fn snapshot_while_applying() {
    let mut cluster = with_leader(&config());
    write(&mut cluster, n(1), 6);
    // One more entry is committed and dispatched on node 3, whose state machine is slow.
    cluster.propose(n(1), vec![Bytes::from_static(b"slow")]);
    for _ in 0..40 {
        for id in [n(1), n(2), n(3)] {
            cluster.persist(id, usize::MAX);
        }
        for id in [n(1), n(2)] {
            cluster.apply(id);
        }
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
    }
    assert!(!cluster.node(n(3)).to_apply.is_empty(), "a batch is pending");
    let applied = cluster.status(n(3)).applied;
    isolate(&mut cluster, n(3));
    for at in 0..20 {
        cluster.propose(n(1), vec![Bytes::from(format!("{at}"))]);
        for _ in 0..4 {
            for id in [n(1), n(2)] {
                cluster.persist(id, usize::MAX);
                cluster.apply(id);
            }
            for envelope in core::mem::take(&mut cluster.network) {
                cluster.deliver(envelope);
            }
        }
    }
    compact_fully(&mut cluster, n(1));
    compact_fully(&mut cluster, n(2));
    cluster.cut.clear();
    step_until(&mut cluster, n(3), |cluster| cluster.checks.coverage.installed == 1);
    cluster.persist(n(3), usize::MAX);
    let status = cluster.status(n(3));
    assert_eq!(status.applied, applied, "pending batches are applied first");
    assert!(status.commit > applied);
    // The batch is applied, then the snapshot, each once. The checks verify that no index decreases.
    while !cluster.node(n(3)).to_apply.is_empty() {
        cluster.apply(n(3));
    }
    assert_eq!(cluster.status(n(3)).applied, cluster.status(n(3)).base.index);
    run(&mut cluster, 300);
    assert_converges(&mut cluster, n(1));
}

/// The leader crashes mid-transfer. Once the first fetch has failed, the next leader's offer starts another, and late
/// reports about the first are ignored.
#[test]
fn snapshot_leader_change_mid_stream() {
    let mut cluster = fetching();
    let first = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress");
    assert_eq!(first.from, n(1));
    cluster.crash(n(1), usize::MAX);
    // The driver has not yet noticed that the connection is dead.
    let mut waiting = 0;
    while cluster.leaders().is_empty() {
        cluster.timeout(n(2));
        for _ in 0..6 {
            for id in [n(2), n(3)] {
                cluster.persist(id, usize::MAX);
                cluster.apply(id);
            }
            for envelope in core::mem::take(&mut cluster.network) {
                cluster.deliver(envelope);
            }
        }
        waiting += 1;
        assert!(waiting < 50, "no leader is elected");
    }
    assert_eq!(cluster.leaders(), [n(2)]);
    assert_eq!(
        cluster.node(n(3)).fetching.as_ref().map(|it| it.id),
        Some(first.id),
        "the first fetch continues"
    );
    cluster.input(n(3), Input::SnapshotFailed { id: first.id });
    cluster.nodes[slot(n(3))].fetching = None;
    step_until(&mut cluster, n(3), |cluster| cluster.node(n(3)).fetching.is_some());
    let second = cluster.node(n(3)).fetching.clone().expect("a second fetch");
    assert!(second.from == n(2) && second.id > first.id);
    let (meta, _) = first.meta.expect("the metadata is known");
    cluster.input(n(3), Input::SnapshotStaged { id: first.id, meta });
    assert_eq!(cluster.checks.coverage.installed, 0, "the stale snapshot is ignored");
    assert!(cluster.node(n(3)).fetching.is_some(), "the second fetch continues");
    run(&mut cluster, 500);
    assert_eq!(cluster.checks.coverage.installed, 1);
    cluster.restart(n(1));
    run(&mut cluster, 1_000);
    assert_converges(&mut cluster, n(2));
}

/// camunda#46345: heartbeats and repeated offers do not abort a snapshot fetch.
#[test]
fn snapshot_interrupted_by_heartbeats() {
    let mut cluster = behind(&config());
    cluster.cut.clear();
    step_until(&mut cluster, n(3), |cluster| cluster.node(n(3)).fetching.is_some());
    let first = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress").id;
    let offers = |cluster: &Cluster| {
        let is_offer = |it: &&raft_core::Envelope| matches!(it.msg, Message::SnapshotOffer { .. });
        cluster.network.iter().filter(is_offer).count()
    };
    let mut seen = 0;
    for _ in 0..200 {
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
        seen += offers(&cluster);
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
    }
    assert!((30..=50).contains(&seen), "{seen} offers in two seconds: one with each heartbeat");
    assert_eq!(cluster.node(n(3)).fetching.as_ref().map(|it| it.id), Some(first));
    assert_eq!(cluster.leaders(), [n(1)], "the fetching node causes no election");
    assert_eq!(flow(&cluster, n(1), n(3)), FlowKind::Snapshot);
    run(&mut cluster, 300);
    assert_eq!(cluster.checks.coverage.installed, 1);
    assert_eq!(flow(&cluster, n(1), n(3)), FlowKind::Replicate);
    assert_converges(&mut cluster, n(1));
}

/// The leader keeps writing and compacting while the follower fetches. It retains the entries above the snapshot in
/// flight, so one snapshot suffices.
#[test]
fn compaction_outruns_follower() {
    let compaction =
        Compaction { trailing_entries: 2, trailing_bytes: 1 << 20, lag_bytes_max: 10_000 };
    let config = Config { compaction: Some(compaction), ..Config::default() };
    let mut cluster = with_leader(&config);
    isolate(&mut cluster, n(3));
    for _ in 0..40 {
        write(&mut cluster, n(1), 10);
    }
    compact_fully(&mut cluster, n(1));
    cluster.cut.clear();
    step_until(&mut cluster, n(3), |cluster| {
        cluster.node(n(3)).fetching.as_ref().is_some_and(|it| it.meta.is_some())
    });
    let fetching = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress");
    let at = fetching.meta.as_ref().expect("known").0.pos.index;
    // The fetch is slow. Meanwhile two hundred writes become durable in the leader's state machine.
    cluster.nodes[slot(n(3))].fetching = None;
    for _ in 0..20 {
        write(&mut cluster, n(1), 10);
        compact_fully(&mut cluster, n(1));
        run(&mut cluster, 60);
    }
    assert!(cluster.status(n(1)).base.index <= at, "the entries after the snapshot are retained");
    assert!(cluster.status(n(1)).last.index.0 > at.0 + 150);
    let (meta, content) = fetching.meta.clone().expect("known");
    cluster.nodes[slot(n(3))].staged = Some(content);
    cluster.input(n(3), Input::SnapshotStaged { id: fetching.id, meta });
    run(&mut cluster, 500);
    assert_eq!(cluster.checks.coverage.installed, 1, "one snapshot, and the log does the rest");
    assert_converges(&mut cluster, n(1));
}

/// canonical/raft#250: the log contains an uncommitted membership when the snapshot is taken. The snapshot excludes it,
/// and the node that installs the snapshot uses the committed membership.
#[test]
fn snapshot_config_uncommitted() {
    let mut cluster = behind(&config());
    let fourth = cluster.join();
    let change = NodeChange::AddLearner { id: fourth, info: NodeInfo::default() };
    // Appended at node 1, which cannot commit it.
    cluster.cut.insert((n(1), n(2)));
    cluster.cut.insert((n(1), fourth));
    cluster.change(n(1), change);
    cluster.persist(n(1), usize::MAX);
    assert!(cluster.status(n(1)).membership.contains(fourth));
    let at = LogIndex(cluster.node(n(1)).state.len() as u64);
    let raft = cluster.node(n(1)).raft.as_ref().expect("the node is up");
    let meta = raft.snapshot_meta(at).expect("metadata for the applied index");
    assert!(!meta.membership.contains(fourth) && meta.membership_at == LogIndex(0));
    assert!(raft.snapshot_meta(at.next()).is_none(), "no metadata for an unapplied index");
    assert!(raft.snapshot_meta(LogIndex(1)).is_none(), "no metadata for a compacted index");
    // Node 3 installs the snapshot, then a new leader rolls the change back.
    cluster.cut.retain(|(from, to)| *from != n(3) && *to != n(3));
    step_until(&mut cluster, n(3), |cluster| cluster.checks.coverage.installed == 1);
    assert_eq!(*cluster.status(n(3)).membership, *voters(3));
    isolate(&mut cluster, n(1));
    cluster.cut.retain(|(from, to)| *from == n(1) || *to == n(1));
    run(&mut cluster, 3_000);
    let leader = cluster.leaders().into_iter().find(|id| *id != n(1)).expect("a new leader");
    write(&mut cluster, leader, 1);
    cluster.cut.clear();
    run(&mut cluster, 1_000);
    for id in [n(1), n(2), n(3)] {
        assert_eq!(
            *cluster.status(id).membership,
            *voters(3),
            "node {id} has rolled the change back"
        );
    }
}

/// tikv/raft-rs#472: a learner accepts a snapshot that predates its addition.
#[test]
fn snapshot_not_member() {
    let mut cluster = with_leader(&config());
    write(&mut cluster, n(1), 20);
    compact_fully(&mut cluster, n(1));
    compact_fully(&mut cluster, n(2));
    let fourth = cluster.join();
    isolate(&mut cluster, fourth);
    let change = NodeChange::AddLearner { id: fourth, info: NodeInfo::default() };
    // The leader's state machine does not apply the change.
    let ticket = cluster.change(n(1), change);
    for _ in 0..4 {
        for id in [n(1), n(2), n(3)] {
            cluster.persist(id, usize::MAX);
        }
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
    }
    assert_eq!(
        cluster.checks.outcomes.get(&ticket),
        Some(&End::Reply(Outcome::Done)),
        "the learner is added"
    );
    cluster.cut.clear();
    step_until(&mut cluster, fourth, |cluster| cluster.checks.coverage.installed == 1);
    let status = cluster.status(fourth);
    assert!(!status.membership.contains(fourth), "the snapshot is older than its addition");
    assert_eq!(status.role, RoleKind::Follower);
    run(&mut cluster, 500);
    assert!(
        cluster.status(fourth).membership.contains(fourth),
        "the log delivers the new membership"
    );
    assert_converges(&mut cluster, n(1));
}

/// A crash at any step of an install leaves either the old log and state or the new ones, and the node rejoins the
/// cluster from there.
#[test]
fn crash_at_every_step_of_an_installation() {
    for steps in 0.. {
        let mut cluster = behind(&config());
        let old = cluster.node(n(3)).state.clone();
        cluster.keep(n(3), old.len());
        cluster.cut.clear();
        step_until(&mut cluster, n(3), |cluster| cluster.checks.coverage.installed == 1);
        let mut taken = 0;
        while taken < steps {
            if !cluster.node(n(3)).writes.is_empty() {
                cluster.persist(n(3), 1);
            } else if cluster.node(n(3)).to_apply.is_empty() {
                break;
            } else {
                cluster.apply(n(3));
            }
            taken += 1;
        }
        let over = taken < steps;
        let installed = cluster.node(n(3)).disk.base.index > LogIndex(0);
        cluster.crash(n(3), 0);
        let node = cluster.node(n(3));
        assert_eq!(node.state.len() > old.len(), installed, "after {steps} steps");
        assert_eq!(node.state[..old.len()], old, "after {steps} steps");
        cluster.restart(n(3));
        run(&mut cluster, 1_000);
        assert_converges(&mut cluster, n(1));
        if over {
            assert!(steps >= 3, "there was something to interrupt");
            break;
        }
    }
}

/// A node campaigns with a log that is about to be replaced. The snapshot ends its candidacy.
#[test]
fn snapshot_install_ends_candidacy() {
    let mut cluster = fetching();
    isolate(&mut cluster, n(3));
    cluster.timeout(n(3));
    assert_eq!(cluster.status(n(3)).role, RoleKind::PreCandidate);
    cluster.cut.clear();
    assert!(cluster.fetch_snapshot(n(3)));
    assert_eq!(cluster.status(n(3)).role, RoleKind::Follower);
    run(&mut cluster, 500);
    assert_eq!(cluster.checks.coverage.installed, 1);
    assert_converges(&mut cluster, n(1));
}

/// A snapshot may have a higher term than the receiver, which must persist that term before it resets the log.
#[test]
fn snapshot_term_is_persisted_with_install() {
    let mut cluster = fetching();
    let fetching = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress");
    let (mut meta, _) = fetching.meta.expect("known");
    let term = Term(cluster.status(n(3)).ballot.term.0 + 3);
    meta.pos.term = term;
    // Drive the core directly, because the checks know no entry of that term.
    let now = cluster.now;
    let raft = cluster.nodes[slot(n(3))].raft.as_mut().expect("the node is up");
    raft.step(now, Input::SnapshotStaged { id: fetching.id, meta });
    let mut out = Effects::new();
    raft.flush(now, &mut out);
    let ballots = out.iter().filter_map(|effect| {
        if let Effect::InstallSnapshot { ballot, .. } = effect { Some(*ballot) } else { None }
    });
    let ballots: Vec<_> = ballots.collect();
    assert_eq!(ballots, [Some(Ballot { term, voted_for: None })]);
    raft.check_invariants();
}

/// A snapshot with invalid metadata is discarded without a panic.
#[test]
fn malformed_snapshots_are_discarded() {
    let unknown = Arc::new(Membership::unknown());
    let damage: [&dyn Fn(&mut raft_core::SnapshotMeta); 4] = [
        &|meta| meta.pos = LogPos::default(),
        &|meta| meta.pos.term = Term(0),
        &|meta| meta.membership_at = meta.pos.index.next(),
        &|meta| meta.membership = Arc::clone(&unknown),
    ];
    for damage in damage {
        let mut cluster = behind(&config());
        cluster.cut.clear();
        step_until(&mut cluster, n(3), |cluster| {
            cluster.node(n(3)).fetching.as_ref().is_some_and(|it| it.meta.is_some())
        });
        let fetching = cluster.node(n(3)).fetching.clone().expect("a fetch is in progress");
        let (mut meta, _) = fetching.meta.expect("known");
        damage(&mut meta);
        cluster.input(n(3), Input::SnapshotStaged { id: fetching.id, meta });
        assert_eq!((cluster.checks.coverage.installed, cluster.checks.coverage.discarded), (0, 1));
        assert_eq!(cluster.status(n(3)).counters.invalid_messages, 1);
        run(&mut cluster, 1_000);
        assert_converges(&mut cluster, n(1));
    }
}

/// A failed fetch is retried after a backoff, not with every heartbeat.
#[test]
fn failed_fetch_is_retried_after_backoff() {
    let mut cluster = behind(&config());
    cluster.cut.clear();
    let mut tries = 0;
    for _ in 0..200 {
        cluster.now = cluster.now.after(Duration::from_millis(10));
        cluster.input(n(1), Input::Timer);
        for envelope in core::mem::take(&mut cluster.network) {
            cluster.deliver(envelope);
        }
        if let Some(fetching) = cluster.nodes[slot(n(3))].fetching.take() {
            tries += 1;
            cluster.input(n(3), Input::SnapshotFailed { id: fetching.id });
        }
    }
    assert!((4..=7).contains(&tries), "{tries} tries in two seconds");
}

#[test]
fn heartbeats_overtake_entries_although_the_match_is_compacted() {
    let mut cluster = with_leader(&config());
    cluster.drop_if = |message| message.to == n(3);
    write(&mut cluster, n(1), 20);
    let held = cluster.status(n(3)).last.index;
    run(&mut cluster, 10_000);
    compact_fully(&mut cluster, n(1));
    assert!(cluster.status(n(1)).base.index > held);

    cluster.drop_if = |_| false;
    cluster.network.clear();
    cluster.now = cluster.now.after(config().heartbeat);
    cluster.input(n(1), Input::Timer);
    let mut sent = cluster.network.iter().filter(|it| it.to == n(3)).map(|it| &it.msg);
    assert!(sent.any(|it| matches!(it, Message::Append { .. }) && !it.is_ordered()));
}
