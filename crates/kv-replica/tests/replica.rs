//! End-to-end tests of replicas without threads, sockets or clocks, in clusters of one to four voters.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::wildcard_enum_match_arm,
    reason = "the lints exempt only functions marked as tests, not what they call"
)]

mod batches;
mod damage;
mod disk;
mod golden;
mod harness;
mod history;
mod leases;
mod levels;
mod members;
mod recovery;
mod seed;
mod snapshots;
mod takeover;

use std::{assert_matches, collections::BTreeMap, path::Path, sync::Arc};

use bytes::Bytes;
use harness::{Cluster, DIR, config, put, register, tagged};
use kv_replica::{OpenError, Parts, ReplicaConfig, ReplicaFailure, ReplicaInput};
use kv_state::identity::IdentityError;
use kv_types::{Condition, Fault, Response, Revision, WriteOperation, WriteRequest};
use lsm_store::{
    Executor,
    rng::SplitMix64,
    vfs::{self, CrashPolicy, FaultKind, FaultWhen, MemVfs, OpSet, Vfs},
};
use raft_core::{Leases, LogIndex, Micros, NodeId, RoleKind};

fn written(response: Result<Response, Fault>) -> Revision {
    match response {
        Ok(Response::Written { revision, .. }) => revision,
        other => panic!("not written: {other:?}"),
    }
}

#[test]
fn one_voter_serves_puts_conditions_deletes_and_reads() {
    let mut cluster = Cluster::new(1, 1);
    assert_eq!(cluster.await_leader(), 1, "the only one");
    assert_eq!(written(cluster.write(1, &put("a", "1"))), Revision(2), "a fresh store is at 1");
    assert_eq!(written(cluster.write(1, &put("a", "2"))), Revision(3), "the next");
    let found = cluster.read(1, "a").unwrap().unwrap();
    assert_eq!(
        (&found.value[..], found.create_revision, found.mod_revision),
        (&b"2"[..], Revision(2), Revision(3)),
        "read"
    );
    assert_eq!(found.version, 2, "written twice");
    let operation = WriteOperation::Put {
        key: Bytes::from_static(b"a"),
        value: Bytes::from_static(b"3"),
        condition: Condition::Revision(Revision(2)),
        return_previous: false,
    };
    let refused = cluster.write(1, &WriteRequest { tag: None, operation });
    assert_eq!(
        refused,
        Ok(Response::Refused { revision: Revision(3), current: Some(found.clone()) }),
        "refused"
    );
    let operation = WriteOperation::Delete {
        key: Bytes::from_static(b"a"),
        condition: Condition::Always,
        return_previous: true,
    };
    let deleted = cluster.write(1, &WriteRequest { tag: None, operation });
    let expected = Response::Deleted { revision: Revision(4), count: 1, previous: Some(found) };
    assert_eq!(deleted, Ok(expected), "deleted");
    assert_eq!(cluster.read(1, "a").unwrap(), None, "gone");
}

/// Scenarios 27 and 57.
#[test]
fn one_voter_keeps_acknowledged_writes_across_crashes() {
    for seed in 0..60 {
        let mut rng = SplitMix64::new(seed);
        let mut cluster = Cluster::new(1, seed);
        let mut acknowledged: BTreeMap<String, String> = BTreeMap::new();
        let mut attempted: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for boot in 0..4 {
            let context = format!("seed {seed}, boot {boot}");
            cluster.await_leader();
            for (key, value) in &acknowledged {
                let found = cluster
                    .read(1, key)
                    .unwrap()
                    .unwrap_or_else(|| panic!("{key} lost, {context}"));
                let found = String::from_utf8(found.value.to_vec()).unwrap();
                let later = attempted[key].iter().rev().take_while(|tried| *tried != value);
                assert!(
                    found == *value || later.clone().any(|tried| *tried == found),
                    "{key} is {found}, acknowledged was {value}, {context}"
                );
            }
            let stop_at = cluster.node(1).vfs.mutating_calls() + rng.below(60);
            cluster.node(1).vfs.crash_at(stop_at);
            for write in 0..200 {
                let key = format!("key-{}", rng.below(8));
                let value = format!(
                    "{boot}-{write}-{}",
                    "x".repeat(usize::try_from(rng.below(300)).unwrap())
                );
                attempted.entry(key.clone()).or_default().push(value.clone());
                match cluster.write(1, &put(&key, &value)) {
                    Ok(_) => drop(acknowledged.insert(key, value)),
                    Err(error) => {
                        assert!(cluster.node(1).vfs.has_stopped(), "{error}, {context}");
                        break;
                    }
                }
                cluster.run(rng.below(3));
            }
            let policy = CrashPolicy::ALL[usize::try_from(rng.below(8)).unwrap()];
            cluster.crash(1, policy);
            cluster.start(1).unwrap_or_else(|error| panic!("{error}, {policy:?}, {context}"));
        }
    }
}

#[test]
fn startup_applies_committed_entries() {
    let mut cluster = Cluster::with(1, 1, |config| config.storage.memtable_bytes = 1 << 20);
    cluster.await_leader();
    for write in 0..30 {
        written(cluster.write(1, &put(&format!("k{write}"), "v")));
    }
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(1).unwrap();
    let report = cluster.parts(1).report.clone();
    assert_eq!(report.durable, LogIndex(0), "nothing is in tables");
    assert!(report.replayed >= 29, "the log was replayed: {report:?}");
    assert!(cluster.content(1).len() >= 28, "and can be read at once, without a leader");
}

#[test]
fn recovers_from_crash_during_startup() {
    for seed in 0..40 {
        let mut rng = SplitMix64::new(seed);
        let mut cluster = Cluster::new(1, seed);
        cluster.await_leader();
        for write in 0..30 {
            written(cluster.write(1, &put(&format!("k{write}"), &"v".repeat(200))));
        }
        let hash = cluster.status(1).applied;
        for attempt in 0..4 {
            cluster.crash(1, CrashPolicy::ALL[usize::try_from(rng.below(8)).unwrap()]);
            let stop_at = cluster.node(1).vfs.mutating_calls() + rng.below(12);
            cluster.node(1).vfs.crash_at(stop_at);
            if cluster.start(1).is_err() {
                assert!(cluster.node(1).vfs.has_stopped(), "seed {seed}, attempt {attempt}");
            }
        }
        cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
        cluster.start(1).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        cluster.await_leader();
        cluster.run(50);
        let applied = cluster.status(1).applied;
        assert_eq!(applied.state_hash, hash.state_hash, "seed {seed}: the state differs");
        assert_eq!(applied.revision, Revision(31), "seed {seed}");
    }
}

#[test]
fn recovers_from_crash_during_first_startup() {
    for call in 0..60 {
        for policy in CrashPolicy::ALL {
            let vfs = MemVfs::new(1);
            let start = |seed| -> Result<Parts<u64>, OpenError> {
                let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
                kv_replica::open(
                    vfs,
                    Path::new(DIR),
                    &config(1, 1),
                    Executor::Inline,
                    seed,
                    Micros(0),
                )
            };
            vfs.crash_at(call);
            let first = start(1).map(|parts| parts.identity);
            vfs.crash(policy, call);
            let second =
                start(2).unwrap_or_else(|error| panic!("call {call}, {policy:?}: {error}"));
            if let Ok(first) = first {
                assert_eq!(second.identity, first, "call {call}, {policy:?}");
            }
        }
    }
}

#[test]
fn killed_leader_catches_up() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(4, seed);
        let first = cluster.await_leader();
        for write in 0..40 {
            written(cluster.write(first, &put(&format!("key-{write:02}"), "before")));
        }
        cluster.crash(first, CrashPolicy::LOSE_UNSYNCED);
        let second = cluster.await_leader();
        for write in 20..60 {
            written(cluster.write(second, &put(&format!("key-{write:02}"), "after")));
        }
        cluster.start(first).unwrap();
        cluster.run(1_000);
        let expected = cluster.content(second);
        assert_eq!(expected.len(), 60, "seed {seed}");
        let applied = cluster.status(second).applied;
        for id in 1..=4 {
            let found = cluster.status(id).applied;
            assert_eq!(found.index, applied.index, "seed {seed}, node {id}: behind");
            assert_eq!(found.state_hash, applied.state_hash, "seed {seed}, node {id}: diverged");
            assert_eq!(found.cluster_time_ms, applied.cluster_time_ms, "seed {seed}, node {id}");
            assert_eq!(cluster.content(id), expected, "seed {seed}, node {id}");
        }
        assert_eq!(cluster.status(first).role, RoleKind::Follower, "seed {seed}: it follows");
    }
}

#[test]
fn acknowledged_writes_survive_cluster_crash() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(4, seed);
        let leader = cluster.await_leader();
        for write in 0..50 {
            written(cluster.write(leader, &put(&format!("key-{write:02}"), &"v".repeat(300))));
        }
        for id in 1..=4 {
            cluster.crash(id, CrashPolicy::ALL[usize::try_from((seed + id) % 8).unwrap()]);
        }
        for id in 1..=4 {
            cluster.start(id).unwrap();
        }
        let leader = cluster.await_leader();
        for follower in 1..=4 {
            let found = cluster.read(follower, "key-49").unwrap();
            assert!(found.is_some(), "seed {seed}: lost at node {follower}");
        }
        assert_eq!(cluster.content(leader).len(), 50, "seed {seed}");
    }
}

#[test]
fn follower_serves_reads_and_redirects_writes() {
    let mut cluster = Cluster::new(4, 3);
    let leader = cluster.await_leader();
    cluster.run(200);
    let follower = leader % 4 + 1;
    written(cluster.write(leader, &put("a", "1")));
    let found = cluster.read(follower, "a").unwrap().unwrap();
    assert_eq!(&found.value[..], b"1", "the newest value");
    let refused = cluster.write(follower, &put("a", "2"));
    let expected = Fault::NotLeader {
        node: NodeId::new(follower).unwrap(),
        hint: Some(NodeId::new(leader).unwrap()),
        hint_addr: Some(format!("127.0.0.1:{}", 3330 + leader)),
    };
    assert_eq!(refused, Err(expected), "the hint");
}

/// Scenario 64.
#[test]
fn retry_after_lost_response_applies_once() {
    for seed in 0..8 {
        let mut cluster = Cluster::new(4, seed);
        let first = cluster.await_leader();
        let Ok(Response::Session { id: session }) = cluster.write(first, &register()) else {
            panic!("no session")
        };
        written(cluster.write(first, &tagged(put("counter", "0"), session, 1)));
        let token = cluster.propose(first, &tagged(put("counter", "1"), session, 2));
        // The write is replicated, but the leader is partitioned before the acknowledgements arrive.
        for other in (1..=4).filter(|id| *id != first) {
            cluster.cut.insert((other, first));
        }
        cluster.run(5);
        for other in (1..=4).filter(|id| *id != first) {
            cluster.cut.insert((first, other));
        }
        let answered = cluster.run_until(3_000, |cluster| cluster.responses.contains_key(&token));
        assert!(answered, "seed {seed}: its caller waits forever");
        let response = cluster.responses.remove(&token).unwrap();
        assert_matches!(response, Err(Fault::OutcomeUnknown { .. }), "seed {seed}: {response:?}");

        let second = cluster.await_leader();
        assert_ne!(second, first, "seed {seed}: another one leads");
        let retry = cluster.write(second, &tagged(put("counter", "1"), session, 2));
        let Ok(Response::Written { revision: Revision(3), previous: Some(previous) }) = &retry
        else {
            panic!("seed {seed}: {retry:?}")
        };
        assert_eq!(&previous.value[..], b"0", "seed {seed}: what was there before");
        written(cluster.write(second, &tagged(put("counter", "2"), session, 3)));
        let again = cluster.write(second, &tagged(put("counter", "1"), session, 2));
        assert_eq!(again, retry, "seed {seed}: the same reply, read from history");
        let found = cluster.read(second, "counter").unwrap().unwrap();
        assert_eq!((&found.value[..], found.version), (&b"2"[..], 3), "seed {seed}: applied once");

        cluster.cut.clear();
        cluster.run(1_000);
        let hashes: Vec<u64> = (1..=4).map(|id| cluster.status(id).applied.state_hash).collect();
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "seed {seed}: {hashes:?}");
    }
}

/// A leader without a quorum appends the write, and the next leader overwrites the entry.
#[test]
fn overwritten_entry_is_never_applied() {
    let mut cluster = Cluster::new(4, 5);
    let first = cluster.await_leader();
    written(cluster.write(first, &put("a", "1")));
    for other in (1..=4).filter(|id| *id != first) {
        cluster.cut.extend([(first, other), (other, first)]);
    }
    let token = cluster.propose(first, &put("a", "lost"));
    cluster.run(2_000);
    let response = cluster.responses.remove(&token).unwrap();
    assert_matches!(response, Err(Fault::OutcomeUnknown { .. }));
    let second = cluster.await_leader();
    written(cluster.write(second, &put("b", "2")));
    cluster.cut.clear();
    cluster.run(1_000);
    let found = cluster.read(first, "a").unwrap().unwrap();
    assert_eq!(&found.value[..], b"1", "the lost write came back");
    assert_eq!(cluster.status(first).applied, cluster.status(second).applied, "the same state");
}

#[test]
fn lease_reads_end_when_lease_expires() {
    for leases in [None, Some(Leases::default())] {
        let mut cluster = Cluster::with(3, 4, |config| config.raft.leases = leases);
        let leader = cluster.await_leader();
        written(cluster.write(leader, &put("a", "1")));
        cluster.run(200);
        for other in (1..=3).filter(|id| *id != leader) {
            cluster.cut.extend([(leader, other), (other, leader)]);
        }
        let (early, late) = (cluster.request_read(leader), 1_000);
        cluster.run(5);
        assert_eq!(cluster.served.contains_key(&early), leases.is_some(), "{leases:?}");
        cluster.run(late);
        let late = cluster.request_read(leader);
        cluster.run(5);
        assert!(!cluster.served.contains_key(&late), "{leases:?}: another may lead by now");
    }
}

/// Scenario 65, without snapshots.
#[test]
fn session_expires_after_an_hour_of_cluster_time() {
    let mut cluster = Cluster::new(3, 9);
    let leader = cluster.await_leader();
    let Ok(Response::Session { id: session }) = cluster.write(leader, &register()) else {
        panic!("no session")
    };
    written(cluster.write(leader, &tagged(put("a", "1"), session, 1)));
    for id in 1..=3 {
        cluster.crash(id, CrashPolicy::KEEP_ALL);
    }
    cluster.now_ms += 3 * 60 * 60 * 1000;
    for id in 1..=3 {
        cluster.start(id).unwrap();
    }
    let leader = cluster.await_leader();
    written(cluster.write(leader, &tagged(put("a", "2"), session, 2)));
    cluster.idle(59 * 60);
    assert_eq!(cluster.status(leader).applied.sessions, 1, "time without a leader does not count");
    cluster.idle(2 * 60);
    for id in 1..=3 {
        assert_eq!(cluster.status(id).applied.sessions, 0, "node {id}: ended by ticks alone");
    }
    let leader = cluster.await_leader();
    let late = cluster.write(leader, &tagged(put("a", "3"), session, 3));
    assert_eq!(late, Err(Fault::SessionExpired { session }), "never created silently");
}

#[test]
fn idle_flush_avoids_replay() {
    let mut cluster = Cluster::new(1, 2);
    cluster.await_leader();
    for write in 0..5 {
        written(cluster.write(1, &put(&format!("k{write}"), "v")));
    }
    cluster.idle(29);
    assert_eq!(cluster.parts(1).applier.applied().durable, LogIndex(0), "nothing yet");
    cluster.idle(2);
    let applied = cluster.parts(1).applier.applied();
    assert_eq!(applied.durable, applied.index, "everything is in tables");
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(1).unwrap();
    assert_eq!(cluster.parts(1).report.replayed, 0, "nothing to replay");
    assert_eq!(cluster.content(1).len(), 5, "everything is there");
}

#[test]
fn idle_flush_includes_sessions() {
    let mut cluster = Cluster::new(1, 2);
    cluster.await_leader();
    let Ok(Response::Session { id: session }) = cluster.write(1, &register()) else {
        panic!("no session")
    };
    let first = cluster.write(1, &tagged(put("a", "1"), session, 1));
    cluster.idle(32);
    let applied = cluster.parts(1).applier.applied();
    assert!(applied.durable > LogIndex(2), "session and write are in tables: {applied:?}");
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(1).unwrap();
    cluster.await_leader();
    assert_eq!(cluster.write(1, &tagged(put("a", "1"), session, 1)), first, "the first reply");
    cluster.idle(300);
    let later = cluster.parts(1).applier.applied();
    assert!(later.durable < later.index, "ticks alone do not flush again and again: {later:?}");
}

/// The response to a request sent before a restart must not confirm a read issued after it.
#[test]
fn stale_read_index_is_ignored_after_restart() {
    let mut cluster = Cluster::new(3, 12);
    let leader = cluster.await_leader();
    written(cluster.write(leader, &put("a", "old")));
    cluster.run(200);
    let follower = leader % 3 + 1;
    cluster.held_read_replies = Some(Vec::new());
    cluster.request_read(follower);
    cluster.run(50);
    let replies = cluster.held_read_replies.take().unwrap();
    assert_eq!(replies.len(), 1, "the leader has answered");

    cluster.crash(follower, CrashPolicy::LOSE_UNSYNCED);
    for other in (1..=3).filter(|id| *id != follower) {
        cluster.cut.extend([(other, follower), (follower, other)]);
    }
    written(cluster.write(leader, &put("a", "new")));
    cluster.start(follower).unwrap();
    cluster.cut.remove(&(leader, follower));
    cluster.run(200);
    cluster.cut.insert((leader, follower));
    let token = cluster.request_read(follower);
    cluster.run(2);
    for reply in replies {
        cluster.input(follower, ReplicaInput::Message(reply));
    }
    cluster.run(100);
    assert!(!cluster.served.contains_key(&token), "an old answer confirmed a new read");
}

#[test]
fn sessions_survive_flush() {
    let mut cluster = Cluster::new(1, 4);
    cluster.await_leader();
    let Ok(Response::Session { id: session }) = cluster.write(1, &register()) else {
        panic!("no session")
    };
    let first = cluster.write(1, &tagged(put("a", "1"), session, 1));
    for write in 0..60 {
        written(cluster.write(1, &put(&format!("k{write}"), &"v".repeat(300))));
    }
    let applied = cluster.parts(1).applier.applied();
    assert!(applied.durable > LogIndex(3), "the memtable was frozen: {applied:?}");
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(1).unwrap();
    cluster.await_leader();
    assert_eq!(cluster.write(1, &tagged(put("a", "1"), session, 1)), first, "the first reply");
    let found = cluster.read(1, "a").unwrap().unwrap();
    assert_eq!(found.version, 1, "applied once");
}

/// Scenario 66, at the replica layer.
#[test]
fn excess_proposals_and_reads_are_rejected() {
    let tune = |config: &mut ReplicaConfig| {
        config.limits.queue = 10;
        config.raft.max_waiting_reads = 10;
    };
    let mut cluster = Cluster::with(3, 6, tune);
    let leader = cluster.await_leader();
    cluster.run(100);
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.cut.insert((other, leader));
    }
    let puts: Vec<u64> =
        (0..25).map(|write| cluster.propose(leader, &put(&format!("k{write}"), "v"))).collect();
    let reads: Vec<u64> = (0..25).map(|_| cluster.request_read(leader)).collect();
    cluster.run(2);
    for (tokens, what) in [(&puts, "proposals"), (&reads, "reads")] {
        let refused = tokens.iter().filter(|token| {
            matches!(cluster.responses.get(token), Some(Err(Fault::Saturated { .. })))
        });
        assert_eq!(refused.count(), 15, "{what}");
    }
    cluster.cut.clear();
    cluster.run(3_000);
    for token in puts.iter().chain(&reads) {
        assert!(
            cluster.responses.contains_key(token) || cluster.served.contains_key(token),
            "caller {token} waits forever"
        );
    }
    let leader = cluster.await_leader();
    assert_eq!(cluster.content(leader).len(), 10, "only the accepted writes are applied");
}

#[test]
fn partitioned_leader_fails_pending_requests() {
    let mut cluster = Cluster::new(3, 8);
    let leader = cluster.await_leader();
    cluster.run(100);
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.cut.extend([(other, leader), (leader, other)]);
    }
    let (write, read) = (cluster.propose(leader, &put("a", "1")), cluster.request_read(leader));
    cluster.run(1_500);
    let response = cluster.responses.get(&write);
    assert_matches!(response, Some(Err(Fault::OutcomeUnknown { .. })));
    let response = cluster.responses.get(&read);
    assert_matches!(response, Some(Err(Fault::NoLeader { .. })));
    let response = cluster.write(leader, &put("a", "2"));
    assert_matches!(response, Err(Fault::NoLeader { .. }), "no leader is known: {response:?}");
}

/// A failed sync is never retried, because the retry could succeed although the data is lost.
#[test]
fn failed_sync_halts_replica_and_fails_requests() {
    let mut cluster = Cluster::new(1, 3);
    cluster.await_leader();
    written(cluster.write(1, &put("a", "1")));
    cluster.node(1).vfs.add_fault(vfs::Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: "raft-log".to_owned(),
    });
    let response = cluster.write(1, &put("a", "2"));
    let Err(Fault::Storage { reason, .. } | Fault::OutcomeUnknown { reason, .. }) = response else {
        panic!("{response:?}")
    };
    let Some(ReplicaFailure::Log { reason: failure }) = cluster.node(1).failure.clone() else {
        panic!("the node goes on: {reason}")
    };
    assert!(failure.contains("cannot sync"), "names the operation: {failure}");
    assert_eq!(cluster.status(1).role, RoleKind::Halted, "shown in status");
    cluster.node(1).vfs.clear_faults();
    let response = cluster.write(1, &put("a", "3"));
    assert_matches!(response, Err(Fault::Storage { .. }), "and stays stopped: {response:?}");
    cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
    cluster.start(1).unwrap();
    cluster.await_leader();
    let found = cluster.read(1, "a").unwrap().unwrap();
    assert_eq!(&found.value[..], b"1", "what was acknowledged");
}

#[test]
fn rejects_command_of_newer_version() {
    let mut cluster = Cluster::new(1, 3);
    cluster.await_leader();
    let mut command = kv_state::command::tick().to_vec();
    command[0] = kv_state::command::COMMAND_VERSION + 1;
    let waiter = cluster.token();
    let proposal =
        kv_replica::Proposal { command: Bytes::from(command), return_previous: false, waiter };
    let now = cluster.now();
    cluster.parts(1).consensus.handle(now, ReplicaInput::Propose(vec![proposal]));
    cluster.run(2);
    let response = cluster.responses.remove(&waiter);
    let Some(Err(Fault::BadInput { reason })) = response else { panic!("{response:?}") };
    assert!(
        reason.contains(&format!("version {}", kv_state::command::COMMAND_VERSION + 1)),
        "{reason}"
    );
    written(cluster.write(1, &put("a", "1")));
}

fn refusal(vfs: &MemVfs, config: &ReplicaConfig) -> OpenError {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let result: Result<Parts<u64>, OpenError> =
        kv_replica::open(vfs, Path::new(DIR), config, Executor::Inline, 9, Micros(0));
    match result {
        Ok(parts) => panic!("started: {:?}", parts.report),
        Err(error) => error,
    }
}

#[test]
fn rejects_locked_foreign_or_incomplete_directory() {
    let mut cluster = Cluster::new(3, 1);
    let leader = cluster.await_leader();
    written(cluster.write(leader, &put("a", "1")));
    cluster.run(200);
    let mine = cluster.node(1).config.clone();
    let vfs = cluster.node(1).vfs.clone();
    assert_matches!(refusal(&vfs, &mine), OpenError::InUse { .. }, "in use");
    let disk = || vfs.fork();
    let error = refusal(&disk(), &config(2, 3));
    assert_matches!(error, OpenError::Identity(IdentityError::OtherNode { .. }), "{error}");
    let error = refusal(&disk(), &config(1, 4));
    assert_matches!(error, OpenError::Identity(IdentityError::OtherCluster { .. }), "{error}");

    let lost = disk();
    lost.unlink(Path::new("/data/IDENTITY")).unwrap();
    let error = refusal(&lost, &mine);
    assert_matches!(error, OpenError::Identity(IdentityError::Missing { .. }), "{error}");

    let lost = disk();
    for file in lost.files() {
        if file.starts_with("/data/raft-log") {
            lost.unlink(&file).unwrap();
        }
    }
    let error = refusal(&lost, &mine);
    assert_matches!(error, OpenError::Identity(IdentityError::LogLost { .. }), "{error}");

    let mixed = disk();
    for file in mixed.files().into_iter().filter(|file| file.starts_with("/data/raft-log")) {
        let other = cluster.node(2).vfs.content(&file);
        if let Ok(content) = other {
            mixed.replace(&file, &content).unwrap();
        }
    }
    let error = refusal(&mixed, &mine);
    assert_matches!(
        error,
        OpenError::Storage(lsm_store::Error::WrongStore { .. }),
        "another node's log: {error}"
    );
}

#[test]
fn rejects_log_behind_engine() {
    let mut cluster = Cluster::new(1, 1);
    cluster.await_leader();
    written(cluster.write(1, &put("a", "1")));
    let old_log = cluster.node(1).vfs.fork();
    for write in 0..60 {
        written(cluster.write(1, &put(&format!("k{write}"), &"v".repeat(300))));
    }
    let mine = cluster.node(1).config.clone();
    let vfs = cluster.node(1).vfs.fork();
    for file in vfs.files().into_iter().filter(|file| file.starts_with("/data/raft-log")) {
        match old_log.content(&file) {
            Ok(content) => vfs.replace(&file, &content).unwrap(),
            Err(_) => vfs.unlink(&file).unwrap(),
        }
    }
    let error = refusal(&vfs, &mine);
    assert_matches!(
        error,
        OpenError::Consensus(raft_core::StartError::AppliedBeyondLog { .. }),
        "{error}"
    );
}

#[test]
fn same_seed_writes_same_bytes() {
    let run = || {
        let mut cluster = Cluster::new(3, 77);
        let leader = cluster.await_leader();
        for write in 0..50 {
            written(cluster.write(leader, &put(&format!("k{write}"), &"v".repeat(300))));
        }
        cluster.run(300);
        let disks = (1..=3).map(|id| {
            let vfs = cluster.node(id).vfs.clone();
            let files = vfs.files();
            files
                .into_iter()
                .map(|file| (file.clone(), vfs.content(&file).unwrap()))
                .collect::<Vec<_>>()
        });
        disks.collect::<Vec<_>>()
    };
    assert!(run() == run(), "two runs from one seed differ");
}
