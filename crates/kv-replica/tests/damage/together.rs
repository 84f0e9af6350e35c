//! Damage on several nodes at once: the cluster recovers whenever everything has an intact copy somewhere, and loses
//! nothing more if it does not.

use std::{assert_matches, path::Path, sync::Arc};

use bytes::Bytes;
use kv_replica::{ReplicaConfig, ReplicaFailure, ReplicaInput};
use kv_state::jobs::ApplyJob;
use kv_types::{Condition, Fault, KeyRange, Revision, WriteOperation, WriteRequest};
use lsm_store::{
    rng::SplitMix64,
    vfs::{CrashPolicy, Vfs},
};

use super::{LOG, STORE, files_of, tables, tune_short};
use crate::{
    harness::{Cluster, DIR, get, put},
    written,
};

const KEYS: u64 = 120;
const NODES: [u64; 3] = [1, 2, 3];

/// Leaves the timing of flushes to the test.
fn tune(config: &mut ReplicaConfig) {
    tune_short(config);
    config.storage.memtable_bytes = 1 << 20;
    config.storage.flush_idle = std::time::Duration::from_secs(3_600);
}

fn key(number: u64) -> String {
    format!("key-{number:03}")
}

/// Returns a value that does not compress, so that it can be found in the files.
fn value(number: u64) -> String {
    let mut rng = SplitMix64::new(number);
    (0..12).map(|_| format!("{:016x}", rng.next_u64())).collect()
}

fn write_keys(cluster: &mut Cluster, numbers: impl IntoIterator<Item = u64>) {
    let leader = cluster.await_leader();
    for number in numbers {
        written(cluster.write(leader, &put(&key(number), &value(number))));
    }
    cluster.run(100);
}

fn flush(cluster: &mut Cluster, ids: &[u64]) {
    for id in ids {
        let (done, _responses) = cluster.parts(*id).applier.handle::<u64>(ApplyJob::Flush);
        cluster.input(*id, ReplicaInput::ApplyDone(done));
    }
    cluster.run(100);
}

/// Returns a cluster whose keys are in tables only: the logs have been compacted.
fn filled(nodes: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::repairing(nodes, seed, tune);
    write_keys(&mut cluster, 0..KEYS);
    let ids: Vec<u64> = (1..=nodes).collect();
    flush(&mut cluster, &ids);
    cluster
}

/// Flips a bit of a key's value in one part of a node's directory.
fn flip(cluster: &Cluster, id: u64, part: &str, number: u64) {
    let (vfs, text) = (&cluster.nodes[&id].vfs, value(number));
    let text = &text.as_bytes()[20..60];
    let find = |file| {
        let at =
            vfs.content(Path::new(&file)).unwrap().windows(text.len()).position(|it| it == text)?;
        Some((file, at))
    };
    let (file, at) = files_of(vfs, part).into_iter().find_map(find).expect("the value is there");
    vfs.flip(&file, at as u64, 1).unwrap();
}

/// Damages a value in a node's tables, and lets a read find that.
fn damage(cluster: &mut Cluster, id: u64, number: u64) -> String {
    flip(cluster, id, STORE, number);
    match cluster.parts(id).state_reader.get(&get(&key(number))) {
        Err(Fault::Storage { reason, .. }) => reason,
        other => panic!("node {id} has read {other:?}"),
    }
}

/// Runs until `done`, restarting the nodes that stop because of damage, as the server does.
fn run_until(cluster: &mut Cluster, ms: u64, done: impl Fn(&Cluster) -> bool) -> bool {
    for _ in 0..ms / 10 {
        let stopped = cluster.nodes.values().filter(|node| node.failure.is_some());
        for id in stopped.map(|node| node.id).collect::<Vec<_>>() {
            let failure = cluster.node(id).failure.clone();
            assert_matches!(
                failure,
                Some(ReplicaFailure::Damaged { .. }),
                "node {id}: {failure:?}"
            );
            cluster.crash(id, CrashPolicy::KEEP_ALL);
            cluster.start(id).unwrap();
        }
        if cluster.run_until(10, &done) {
            return true;
        }
    }
    false
}

/// Waits until all nodes are intact and equal, and checks that they have the keys below `keys`.
fn assert_recovers(cluster: &mut Cluster, keys: u64) {
    let is_recovered = |cluster: &Cluster| {
        let Some(leader) = cluster.leader() else { return false };
        cluster.nodes.values().all(|node| {
            let status = cluster.status(node.id);
            status.is_whole
                && !node.parts.as_ref().unwrap().state_reader.is_damaged()
                && status.applied.index == cluster.status(leader).last_index
        })
    };
    let recovered = run_until(cluster, 30_000, is_recovered);
    let ids: Vec<u64> = cluster.nodes.keys().copied().collect();
    assert!(recovered, "{:#?}", ids.iter().map(|id| cluster.status(*id)).collect::<Vec<_>>());
    for id in ids {
        let content = cluster.content(id);
        for number in 0..keys {
            assert_eq!(
                content.get(key(number).as_bytes()),
                Some(&value(number).into()),
                "node {id}"
            );
        }
        assert_eq!(
            cluster.status(id).applied.state_hash,
            cluster.status(1).applied.state_hash,
            "node {id}"
        );
    }
}

fn crash_all(cluster: &mut Cluster) {
    for id in NODES {
        cluster.parts(id).log_writer.note_durable().unwrap();
        cluster.crash(id, CrashPolicy::KEEP_ALL);
    }
}

fn start_all(cluster: &mut Cluster) {
    NODES.into_iter().for_each(|id| cluster.start(id).unwrap());
}

/// Returns the leader and the followers.
fn roles(cluster: &mut Cluster) -> [u64; 3] {
    let leader = cluster.await_leader();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

#[test]
fn all_nodes_repair_each_other_without_a_restart_or_a_snapshot() {
    let mut cluster = filled(3, 1);
    let term = cluster.status(1).term;
    for (id, number) in [(1, 10), (2, 60), (3, 110)] {
        damage(&mut cluster, id, number);
    }
    assert_recovers(&mut cluster, KEYS);
    assert_eq!(cluster.snapshot_events, []);
    assert!(cluster.nodes.values().all(|node| node.boots == 1));
    assert_eq!(cluster.status(1).term, term, "there was no election");
}

#[test]
fn damaged_nodes_keep_their_logs_for_a_node_that_is_behind() {
    // The nodes that have the last write lose a block, or everything but their logs.
    for loses_manifest in [false, true] {
        let mut cluster = filled(3, 2);
        let [leader, follower, behind] = roles(&mut cluster);
        cluster.crash(behind, CrashPolicy::KEEP_ALL);
        write_keys(&mut cluster, [KEYS]);
        for id in [leader, follower] {
            damage(&mut cluster, id, 60);
            cluster.crash(id, CrashPolicy::KEEP_ALL);
            let vfs = cluster.node(id).vfs.clone();
            for file in files_of(&vfs, STORE).iter().filter(|_| loses_manifest) {
                vfs.replace(file, b"overwritten").unwrap();
            }
        }
        start_all(&mut cluster);
        assert!(NODES.iter().all(|id| cluster.status(*id).quarantine.is_none()));
        assert_recovers(&mut cluster, KEYS + 1);
    }
}

#[test]
fn node_that_needs_a_snapshot_repairs_its_senders_first() {
    let mut cluster = filled(3, 3);
    let [leader, follower, behind] = roles(&mut cluster);
    cluster.crash(behind, CrashPolicy::KEEP_ALL);
    write_keys(&mut cluster, KEYS..2 * KEYS);
    flush(&mut cluster, &[leader, follower]);
    damage(&mut cluster, leader, 60);
    damage(&mut cluster, follower, 60);
    assert!(run_until(&mut cluster, 10_000, |cluster| cluster.status(leader).damage.is_some()));
    cluster.start(behind).unwrap();
    assert_recovers(&mut cluster, 2 * KEYS);
}

#[test]
fn engine_that_cannot_start_still_repairs_the_others() {
    let mut cluster = filled(3, 4);
    let leader = cluster.await_leader();
    let grant =
        WriteRequest { tag: None, operation: WriteOperation::GrantLease { ttl_ms: 600_000 } };
    cluster.write(leader, &grant).unwrap();
    cluster.run(100);
    flush(&mut cluster, &NODES);
    crash_all(&mut cluster);
    // The newest table holds the lease, without which no state machine starts.
    let vfs = cluster.node(1).vfs.clone();
    vfs.replace(tables(&vfs).last().unwrap(), b"overwritten").unwrap();
    flip(&cluster, 2, STORE, 60);
    flip(&cluster, 3, STORE, 60);
    start_all(&mut cluster);
    assert!(!cluster.parts(1).report.mended.is_empty(), "its engine was set aside");
    for id in [2, 3] {
        cluster.parts(id).state_reader.get(&get(&key(60))).unwrap_err();
    }
    assert_recovers(&mut cluster, KEYS);
}

#[test]
fn write_that_finds_the_damage_is_applied_after_the_repair() {
    let mut cluster = filled(3, 5);
    let leader = cluster.await_leader();
    for (id, number) in [(1, 10), (2, 60), (3, 110)] {
        flip(&cluster, id, STORE, number);
    }
    // This reads every key on every node.
    let range = KeyRange { start: Bytes::new(), end: None };
    cluster.propose(
        leader,
        &WriteRequest { tag: None, operation: WriteOperation::DeleteRange { range } },
    );
    assert!(run_until(&mut cluster, 5_000, |cluster| cluster
        .nodes
        .values()
        .all(|it| it.boots == 2)));
    assert_recovers(&mut cluster, 0);
    assert!(NODES.iter().all(|id| cluster.content(*id).is_empty()));
    assert_eq!(cluster.snapshot_events, []);
}

#[test]
fn blocked_node_takes_a_snapshot_once_its_history_is_compacted_elsewhere() {
    let mut cluster = filled(3, 6);
    let [leader, follower, damaged] = roles(&mut cluster);
    // It gets the log, but cannot fetch the lost block.
    cluster.cut.extend([(damaged, leader), (damaged, follower)]);
    damage(&mut cluster, damaged, 60);
    write_keys(&mut cluster, [60]);
    let revision = cluster.status(leader).applied.revision;
    let compact = WriteRequest { tag: None, operation: WriteOperation::Compact { revision } };
    cluster.write(leader, &compact).unwrap();
    cluster.run(100);
    assert!(cluster.status(damaged).applied.revision < revision, "it waits for the repair");
    cluster.cut.clear();
    assert_recovers(&mut cluster, KEYS);
    assert_eq!(cluster.node(damaged).boots, 1);
    assert!(cluster.snapshot_events.iter().any(|(id, _)| *id == damaged));
}

#[test]
fn flushed_entries_may_be_damaged_in_every_log() {
    let mut cluster = Cluster::repairing(3, 7, |config| {
        tune(config);
        config.storage.log_segment_bytes = 1 << 20;
    });
    write_keys(&mut cluster, 0..KEYS);
    flush(&mut cluster, &NODES);
    write_keys(&mut cluster, KEYS..KEYS + 5);
    crash_all(&mut cluster);
    NODES.into_iter().for_each(|id| flip(&cluster, id, LOG, 60));
    start_all(&mut cluster);
    for id in NODES {
        assert_eq!(cluster.status(id).quarantine, None, "node {id} has lost nothing that it needs");
        assert!(!cluster.parts(id).report.mended.is_empty());
    }
    assert_recovers(&mut cluster, KEYS + 5);
}

#[test]
fn logs_with_different_gaps_complete_each_other() {
    for (seed, gaps) in [(8, [5, 20, 35]), (9, [20, 20, 5]), (10, [38, 1, 2])] {
        let mut cluster = filled(3, seed);
        write_keys(&mut cluster, KEYS..KEYS + 40);
        crash_all(&mut cluster);
        NODES.into_iter().zip(gaps).for_each(|(id, gap)| flip(&cluster, id, LOG, KEYS + gap));
        start_all(&mut cluster);
        assert!(NODES.iter().all(|id| cluster.status(*id).quarantine.is_some()));
        assert_recovers(&mut cluster, KEYS + 40);
    }
}

#[test]
fn entry_that_every_log_has_lost_is_not_skipped() {
    let mut cluster = filled(3, 11);
    write_keys(&mut cluster, KEYS..KEYS + 40);
    crash_all(&mut cluster);
    NODES.into_iter().for_each(|id| flip(&cluster, id, LOG, KEYS + 20));
    start_all(&mut cluster);
    assert!(!run_until(&mut cluster, 5_000, |cluster| cluster.leader().is_some()));
    assert!(!files_of(&cluster.nodes[&1].vfs, "damaged").is_empty(), "the later entries are kept");
}

#[test]
fn keys_without_a_copy_are_named_and_can_be_given_up() {
    for nodes in [1, 3] {
        let mut cluster = filled(nodes, 12);
        let reasons: Vec<String> = (1..=nodes).map(|id| damage(&mut cluster, id, 60)).collect();
        assert!(reasons[0].contains("this affects the keys \"key-0"), "{reasons:?}");
        for restarts in [false, true] {
            for id in (1..=nodes).filter(|_| restarts) {
                cluster.crash(id, CrashPolicy::LOSE_UNSYNCED);
                cluster.start(id).unwrap();
            }
            let is_reported =
                |cluster: &Cluster| (1..=nodes).all(|id| cluster.status(id).damage.is_some());
            assert!(run_until(&mut cluster, 10_000, is_reported));
            let damage = cluster.status(1).damage.unwrap();
            assert!(damage.starts_with("the keys \"key-0"), "{damage}");
            write_keys(&mut cluster, [5, KEYS]);
            assert_eq!(cluster.read(1, &key(110)).unwrap().unwrap().value, value(110));
        }
        // No node can apply this. The leader's preflight check, which this harness lacks, would reject it.
        let (key, condition) = (key(60).into(), Condition::Always);
        let operation = WriteOperation::Delete { key, condition, return_previous: false };
        let leader = cluster.await_leader();
        cluster.propose(leader, &WriteRequest { tag: None, operation });
        cluster.run(100);

        cluster.crash(1, CrashPolicy::KEEP_ALL);
        let vfs: Arc<dyn Vfs> = Arc::new(cluster.node(1).vfs.clone());
        let (from, to) = (Path::new(DIR), Path::new("/new"));
        kv_replica::recover(&vfs, from, to, 1).unwrap_err();
        let (recovery, lost) =
            kv_replica::recover_readable(&vfs, from, to, 1, std::time::Duration::ZERO).unwrap();
        assert_matches!(&*lost, [lost] if lost.range().contains(b"key-060"));
        assert!(recovery.revision > Revision(KEYS + 2), "{recovery:?}");
        cluster.start(1).expect("the old directory still works");
    }
}
