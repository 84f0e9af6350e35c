//! Feature levels: raised while the cluster serves, preserved across crashes and snapshots, and rejected by builds
//! that do not support them. Older and newer builds are simulated by changing the newest supported level.

use std::{assert_matches, collections::BTreeMap, path::Path};

use bytes::Bytes;
use kv_replica::{PeerProgram, ReplicaFailure, ReplicaInput};
use kv_state::level::{self, Level};
use kv_types::{
    AdminResponse, Fault, Growing, Outcome, Response, Update, WriteOperation, WriteRequest,
};
use lsm_store::{
    formats::{Formats, newest_in},
    vfs::CrashPolicy,
};
use raft_core::{Compaction, MembershipChange, NodeChange};

use crate::{
    harness::{Cluster, DIR, info, node_id, put},
    written,
};

const NEXT: Level = Level::NEWEST.next();

/// Returns a put in the form introduced by level 2.
fn update(key: &str, value: &str) -> WriteRequest {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    let operation = WriteOperation::Update(Growing(Update { key, value, ..Update::default() }));
    WriteRequest { tag: None, operation }
}

impl Cluster {
    /// Asks the leader to raise the level, passing it the releases of all running nodes.
    fn raise(&mut self, to: u16) -> Outcome<Response> {
        let leader = self.await_leader();
        let running = self.nodes.values().filter(|node| node.parts.is_some());
        let programs: BTreeMap<_, _> = running
            .map(|node| {
                let newest = node.config.newest_level;
                let levels = level::told(newest, Level::ONE);
                (node_id(node.id), PeerProgram { release: newest.release().to_owned(), levels })
            })
            .collect();
        let waiter = self.token();
        self.input(leader, ReplicaInput::RaiseLevel { to, programs, waiter });
        self.await_response(waiter)
    }

    fn identity(&self, id: u64) -> String {
        let content = self.nodes[&id].vfs.content(&Path::new(DIR).join("IDENTITY")).unwrap();
        String::from_utf8(content).unwrap()
    }

    /// Returns the newest file format in use by the log and by the engine.
    fn formats(&self, id: u64) -> [Formats; 2] {
        let newest = |part| newest_in(&self.nodes[&id].vfs, &Path::new(DIR).join(part)).unwrap();
        ["raft-log", "store"].map(newest)
    }

    fn replace_build(&mut self, id: u64, newest: Level) {
        self.crash(id, CrashPolicy::LOSE_UNSYNCED);
        self.node(id).config.newest_level = newest;
    }
}

fn raised(answer: Outcome<Response>) -> u16 {
    match answer {
        Ok(Response::Admin(AdminResponse::LevelRaised { level })) => level,
        other => panic!("not raised: {other:?}"),
    }
}

#[test]
fn first_write_of_a_new_cluster_follows_the_raise() {
    let mut cluster = Cluster::new(3, 1);
    // A member that is absent does not hold it up.
    cluster.crash(3, CrashPolicy::LOSE_UNSYNCED);
    let leader = cluster.await_leader();
    written(cluster.write(leader, &update("a", "1")));
    assert_eq!(cluster.status(leader).applied.level, Level::BASELINE);
    let again = cluster.raise(Level::BASELINE.get());
    assert_matches!(again, Err(Fault::ChangeRefused { .. }), "nothing is logged: {again:?}");
    cluster.start(3).unwrap();
    cluster.run(1_000);
    for id in 1..=3 {
        assert_eq!(cluster.status(id).applied.level, Level::BASELINE, "node {id}");
        assert!(cluster.identity(id).starts_with("kv-server identity version 2\n"), "node {id}");
        cluster.crash(id, CrashPolicy::LOSE_UNSYNCED);
    }
    for id in 1..=3 {
        cluster.start(id).unwrap();
        assert!(cluster.identity(id).contains("\nlevel = 7\n"), "node {id}");
    }
    let leader = cluster.await_leader();
    written(cluster.write(leader, &update("b", "2")));
}

#[test]
fn leader_at_the_baseline_logs_no_raise() {
    let mut cluster = Cluster::new(3, 1);
    let first = cluster.await_leader();
    cluster.run(200);
    let before = cluster.status(first).applied.index;
    cluster.crash(first, CrashPolicy::LOSE_UNSYNCED);
    let second = cluster.await_leader();
    cluster.run(200);
    assert_eq!(cluster.status(second).applied.index, before.next(), "only its empty entry");
}

#[test]
fn crash_during_the_first_raise_keeps_identity_consistent() {
    crash_while_raising(Level::BASELINE);
}

#[test]
fn crash_during_format_upgrade_loses_nothing() {
    crash_while_raising(NEXT);
}

fn crash_while_raising(to: Level) {
    for call in 0..400 {
        let mut cluster = Cluster::with(1, 3, |config| config.newest_level = to);
        let is_requested = to > Level::BASELINE;
        if is_requested {
            cluster.await_leader();
            written(cluster.write(1, &put("a", "1")));
        }
        let vfs = cluster.nodes[&1].vfs.clone();
        let (before, waiter) = (vfs.mutating_calls(), cluster.token());
        vfs.crash_at(before + call);
        if is_requested {
            let programs = BTreeMap::new();
            cluster.input(1, ReplicaInput::RaiseLevel { to: to.get(), programs, waiter });
        }
        cluster.run(20);
        cluster.input(1, ReplicaInput::Read(Vec::new()));
        let is_over = !vfs.has_stopped();
        cluster.crash(1, CrashPolicy::ALL[usize::try_from(call).unwrap() % CrashPolicy::ALL.len()]);
        cluster.start(1).unwrap();
        let level = cluster.status(1).applied.level;
        let named = |level: &Level| cluster.identity(1).contains(&format!("\nlevel = {level}\n"));
        let named = Level::ONE.steps_to(NEXT).find(named).unwrap_or_default();
        assert!(named >= level, "call {call}: level {level}, IDENTITY names {named}");
        let needed = cluster.formats(1).into_iter().max().unwrap();
        assert!(named.formats() >= needed, "call {call}: {needed:?}, IDENTITY names {named}");
        cluster.await_leader();
        written(cluster.write(1, &put("b", "2")));
        assert!(cluster.status(1).applied.level >= Level::BASELINE, "call {call}");
        assert_eq!(cluster.read(1, "a").unwrap().is_some(), is_requested, "call {call}");
        if is_over {
            assert!(call > 3, "the raise writes more than that");
            return;
        }
    }
    panic!("a raise takes more than 400 calls");
}

#[test]
fn raise_checks_a_member_that_is_added_in_the_same_batch() {
    for is_raise_first in [false, true] {
        let mut cluster = Cluster::with(1, 5, |config| config.newest_level = NEXT);
        let leader = cluster.await_leader();
        written(cluster.write(leader, &put("a", "1")));
        let (added, raised) = (cluster.token(), cluster.token());
        let learner = NodeChange::AddLearner { id: node_id(2), info: info(2) };
        let mut inputs = [
            ReplicaInput::ChangeMembership {
                plan: MembershipChange(vec![learner]).into(),
                waiter: added,
            },
            ReplicaInput::RaiseLevel { to: NEXT.get(), programs: BTreeMap::new(), waiter: raised },
        ];
        if is_raise_first {
            inputs.reverse();
        }
        inputs.into_iter().for_each(|input| cluster.input(leader, input));
        let error = cluster.await_response(raised).unwrap_err().to_string();
        assert!(error.contains("node 2 is not connected"), "{error}");
        cluster.await_response(added).unwrap();
    }
}

#[test]
fn older_build_stops_without_data_loss() {
    let mut cluster = Cluster::with(3, 5, |config| config.newest_level = NEXT);
    let leader = cluster.await_leader();
    let old = if leader == 1 { 2 } else { 1 };
    // Downgrade the node at the last moment, after the leader has learned its release.
    let programs = (1..=3).map(|id| {
        let levels = level::told(NEXT, Level::NEWEST);
        (node_id(id), PeerProgram { release: "0.9.0".to_owned(), levels })
    });
    let programs = programs.collect();
    cluster.replace_build(old, Level::NEWEST);
    cluster.start(old).unwrap();
    let waiter = cluster.token();
    cluster.input(leader, ReplicaInput::RaiseLevel { to: NEXT.get(), programs, waiter });
    assert_eq!(raised(cluster.await_response(waiter)), NEXT.get());
    written(cluster.write(leader, &update("a", "1")));
    let stopped = cluster.run_until(3_000, |cluster| cluster.nodes[&old].failure.is_some());
    assert!(stopped, "the older build kept running");
    let failure = cluster.node(old).failure.clone().unwrap();
    assert_matches!(failure, ReplicaFailure::Apply { .. });
    let text = failure.to_string();
    assert!(text.ends_with("on this node; nothing was changed"), "{text}");
    cluster.crash(old, CrashPolicy::LOSE_UNSYNCED);
    for _ in 0..2 {
        let refused = cluster.start(old).unwrap_err().to_string();
        assert!(refused.ends_with("on this node; nothing was changed"), "{refused}");
    }
    assert!(!cluster.nodes[&old].vfs.files().iter().any(|path| path.starts_with("/data/damaged")));
    cluster.node(old).config.newest_level = NEXT;
    cluster.start(old).unwrap();
    cluster.run(1_000);
    assert_eq!(cluster.content(old), cluster.content(leader));
    // From now on, IDENTITY protects the whole directory from older builds.
    cluster.replace_build(old, Level::NEWEST);
    let refused = cluster.start(old).unwrap_err().to_string();
    assert!(refused.contains("this cluster is at level 8, release "), "{refused}");
}

#[test]
fn raise_is_refused_until_all_nodes_upgrade() {
    let mut cluster = Cluster::with(3, 7, |config| config.newest_level = NEXT);
    let leader = cluster.await_leader();
    let old = if leader == 1 { 2 } else { 1 };
    cluster.replace_build(old, Level::NEWEST);
    cluster.start(old).unwrap();
    cluster.run(200);
    let refused = cluster.raise(NEXT.get());
    let Err(Fault::ChangeRefused { reason, retry_after_ms: 0, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert!(reason.to_string().starts_with(&format!("node {old} runs release ")), "{reason}");
    cluster.crash(old, CrashPolicy::LOSE_UNSYNCED);
    let refused = cluster.raise(NEXT.get()).unwrap_err().to_string();
    assert!(refused.starts_with(&format!("node {old} is not connected")), "{refused}");
    cluster.node(old).config.newest_level = NEXT;
    cluster.start(old).unwrap();
    cluster.run(200);
    let newest = cluster.formats(leader).into_iter().max();
    assert_eq!(newest, Some(Formats::KEY_BLOCKS), "readable by the release before");
    assert_eq!(raised(cluster.raise(NEXT.get())), NEXT.get());
    let leader = cluster.await_leader();
    written(cluster.write(leader, &put("a", "1")));
    cluster.run(200);
    for id in 1..=3 {
        assert_eq!(cluster.formats(id), [Formats::PRETENDED; 2], "node {id}: all files follow");
    }
}

#[test]
fn identity_is_raised_before_snapshot_arrives() {
    for level in [Level::BASELINE, NEXT] {
        receive_snapshot(level);
    }
}

fn receive_snapshot(level: Level) {
    let mut cluster = Cluster::with(1, 9, |config| {
        config.newest_level = level;
        config.storage.log_segment_bytes = 4 << 10;
        config.raft.compaction = Some(Compaction {
            trailing_entries: 8,
            trailing_bytes: 2 << 10,
            lag_bytes_max: 8 << 10,
        });
    });
    cluster.await_leader();
    if level > Level::BASELINE {
        assert_eq!(raised(cluster.raise(level.get())), level.get(), "on request");
    }
    for write in 0..200 {
        let value = format!("{write}-{}", "v".repeat(200));
        written(cluster.write(1, &put(&format!("key-{}", write % 40), &value)));
    }
    cluster.join(2);
    assert!(
        cluster.identity(2).starts_with("kv-server identity version 1\n"),
        "a new node is at level 1"
    );
    let add = NodeChange::AddLearner { id: node_id(2), info: info(2) };
    cluster.change(1, add).unwrap();
    let is_there = |cluster: &Cluster| {
        cluster.nodes[&2].vfs.files().iter().any(|path| path.starts_with("/data/store/incoming"))
    };
    assert!(cluster.run_until(5_000, is_there), "no snapshot is received");
    assert!(
        cluster.identity(2).contains(&format!("\nlevel = {level}\n")),
        "IDENTITY is raised before the snapshot is staged"
    );
    cluster.run(2_000);
    assert_eq!(cluster.status(2).applied.level, level, "in the state");
    assert_eq!(cluster.content(2), cluster.content(1), "the same data");
    written(cluster.write(1, &put("last", "1")));
    cluster.run(200);
    assert_eq!(cluster.formats(2), [level.formats(); 2], "all files follow");
}
