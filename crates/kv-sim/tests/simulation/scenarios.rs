//! Scenarios with a fixed schedule, each reproducing a known bug of another system.
//!
//! Each drives a simulated cluster and ends with the quiet phase, which requires that the cluster recovers, the members
//! converge, no acknowledged write is lost, and the history is linearizable. `raft-core/PITFALLS.md` lists them all.

use std::{assert_matches, path::PathBuf};

use kv_sim::history::ClientId;
use kv_sim::sim::plan::{Plan, Span};
use kv_sim::sim::random::Random;
use kv_sim::sim::world::World;
use kv_sim::sim::{Options, Report, finish, get, put, settle};
use kv_types::{Condition, Fault, Request, Response, SessionTag, WriteOperation, WriteRequest};
use lsm_store::vfs::{self, CrashPolicy, FaultKind, FaultWhen, MemVfs, OpSet, Vfs as _};
use raft_core::{Quarantine, RoleKind};

const SECOND: u64 = 1_000_000;

fn world(plan: Plan, seed: u64) -> World {
    let options = Options { lines: true, ..Options::default() };
    let mut world = World::new(plan, Random::new(seed), &options);
    world.start_all();
    world
}

/// Runs until there is a leader.
fn elect(world: &mut World) -> usize {
    world.run_until(5 * SECOND, |world| world.leader().is_some());
    let tail = world.trace.tail();
    world.leader().unwrap_or_else(|| panic!("no leader within 5 s: {tail:#?}"))
}

/// Runs the quiet phase and all checks.
fn conclude(mut world: World, context: &str) -> Report {
    settle(&mut world);
    finish(world)
        .unwrap_or_else(|failed| panic!("{context}: {}\n{}", failed.what, failed.tail.join("\n")))
}

fn assert_value(response: Option<Response>, value: &str) {
    let Some(Response::Value { found: Some(found), .. }) = &response else {
        panic!("expected the value {value}, got {response:?}");
    };
    assert_eq!(found.value, value, "in {response:?}");
}

/// 28 `kill_all_lossy_fs` (etcd#14143).
#[test]
fn acknowledged_writes_survive_total_power_loss() {
    for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
        let mut world = world(Plan { operations: 200, ..Plan::calm(3) }, seed);
        world.add_clients();
        for _ in 0..3 {
            elect(&mut world);
            world.run_for(700_000);
            for node in 0..3 {
                world.crash(node, policy);
            }
            world.start_all();
        }
        let report = conclude(world, &format!("{policy:?}"));
        assert_eq!(report.counts.crashes, 9, "{policy:?}");
        assert!(report.counts.answered > 50, "{policy:?}: {} answered", report.counts.answered);
    }
}

/// Returns a node's log segments, in order.
fn segments(disk: &MemVfs) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|found| found == "wal");
    disk.files().into_iter().filter(is_segment).collect()
}

/// Returns a cluster of three that keeps its whole log in small segments, after some writes.
fn with_a_long_log(seed: u64) -> World {
    let plan = Plan { log_segment_bytes: 16 << 10, value_bytes_max: 600, ..Plan::calm(3) };
    let mut world = world(Plan { operations: 400, ..plan }, seed);
    world.add_clients();
    elect(&mut world);
    world.run_until(30 * SECOND, |world| {
        world.clients_are_done() || (0..3).all(|node| segments(world.disk(node)).len() > 3)
    });
    assert!((0..3).all(|node| segments(world.disk(node)).len() > 3), "seed {seed}: a short log");
    world
}

/// Writes the value `kept` and then another one, so that damage to the first does not look like a torn write.
fn write_kept(world: &mut World, leader: usize) {
    for request in [put("key", "kept"), put("other", "later")] {
        assert!(world.execute(leader, &request, SECOND).is_some(), "no quorum commits");
    }
    world.run_for(SECOND / 10);
}

/// Flips a bit of that value in a node's log.
fn damage_kept(world: &mut World, node: usize) {
    let find = |segment: PathBuf| {
        let content = world.disk(node).content(&segment).unwrap();
        Some((content.windows(4).position(|bytes| bytes == b"kept")?, segment))
    };
    let (at, segment) = segments(world.disk(node)).into_iter().rev().find_map(find).unwrap();
    world.disk(node).flip(&segment, at as u64, 1).unwrap();
    world.record_damage(node);
}

/// 29 `torn_tail`.
#[test]
fn torn_log_tail_is_truncated() {
    let mut torn = 0;
    for (seed, policy) in (0..).zip(CrashPolicy::ALL.into_iter().cycle().take(40)) {
        let mut world = world(Plan { operations: 100, ..Plan::calm(3) }, seed);
        world.add_clients();
        let leader = elect(&mut world);
        world.run_for(200_000 + seed * 1_000);
        world.crash(leader, policy);
        world.start(leader);
        assert!(world.status(leader).is_some(), "seed {seed}: it does not come back");
        torn += conclude(world, &format!("seed {seed} {policy:?}")).counts.torn_writes;
    }
    assert!(torn > 3, "{torn} of 40 ends were torn");
}

/// 29 `mid_corruption`.
#[test]
fn corrupt_log_is_repaired_from_peers() {
    for seed in 0..3 {
        let mut world = with_a_long_log(seed);
        let leader = world.leader().expect("nothing disturbs it");
        let follower = (leader + 1) % 3;
        world.stop_clients();
        world.run_for(SECOND);
        write_kept(&mut world, leader);
        world.crash(follower, CrashPolicy::LOSE_UNSYNCED);
        damage_kept(&mut world, follower);
        world.start(follower);
        let status = world.status(follower).expect("it starts");
        assert!(status.quarantine.is_some(), "seed {seed}: it starts as if nothing were missing");
        let written = world.execute(leader, &put("key", "after"), SECOND);
        assert!(written.is_some(), "seed {seed}: the others do not commit");
        let counts = conclude(world, &format!("seed {seed}")).counts;
        assert_eq!((counts.quarantines, counts.repairs), (1, 1), "seed {seed}");
    }
}

/// 30 `lost_suffix_election_guard`.
#[test]
fn damaged_and_outdated_nodes_elect_no_leader() {
    for seed in 0..3 {
        let mut world = with_a_long_log(seed);
        let leader = world.leader().expect("nothing disturbs it");
        let (damaged, outdated) = ((leader + 1) % 3, (leader + 2) % 3);
        world.stop_clients();
        world.run_for(SECOND);
        world.crash(outdated, CrashPolicy::LOSE_UNSYNCED);
        write_kept(&mut world, leader);
        for node in [leader, damaged] {
            world.crash(node, CrashPolicy::LOSE_UNSYNCED);
        }
        damage_kept(&mut world, damaged);
        world.start(damaged);
        world.start(outdated);
        world.run_for(10 * SECOND);
        assert_eq!(world.leader(), None, "seed {seed}: a write is lost");
        world.start(leader);
        let read = world.execute(leader, &get("key"), 10 * SECOND);
        assert_value(read, "kept");
        conclude(world, &format!("seed {seed}"));
    }
}

/// A node loses its log and recovers it. When the leader then dies, the other two must continue.
#[test]
fn repaired_node_votes_again() {
    let mut world = with_a_long_log(1);
    let leader = world.leader().expect("nothing disturbs it");
    let follower = (leader + 1) % 3;
    world.crash(follower, CrashPolicy::LOSE_UNSYNCED);
    let disk = world.disk(follower).clone();
    for file in segments(&disk) {
        disk.unlink(&file).unwrap();
        disk.sync_dir(file.parent().unwrap()).unwrap();
    }
    world.record_damage(follower);
    world.start(follower);
    let status = world.status(follower).expect("the ballot stands beside the log");
    assert_matches!(status.quarantine, Some(Quarantine::After(_)), "{:?}", status.quarantine);
    let is_whole = |world: &World| world.status(follower).is_some_and(|status| status.is_whole);
    assert!(world.run_until(5 * SECOND, is_whole), "it does not know that it has everything");
    assert_eq!(world.leader(), Some(leader), "the leader is unchanged");
    world.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    let next = elect(&mut world);
    let written = world.execute(next, &put("key", "after"), SECOND);
    assert!(written.is_some(), "two of three do not commit");
    world.start(leader);
    conclude(world, "a log that is gone");
}

/// One of the two nodes that have a write is restored from an older copy of its disk. The leader detects this, so that
/// node's vote cannot elect the third, which never had the write, when the leader dies.
#[test]
fn leader_detects_a_rolled_back_disk() {
    for seed in 0..3 {
        let mut world = with_a_long_log(seed);
        let leader = world.leader().expect("nothing disturbs it");
        let (rewound, outdated) = ((leader + 1) % 3, (leader + 2) % 3);
        world.stop_clients();
        world.run_for(SECOND);
        world.crash(rewound, CrashPolicy::LOSE_UNSYNCED);
        let copy = world.disk(rewound).fork();
        world.start(rewound);
        world.run_for(SECOND);
        world.crash(outdated, CrashPolicy::LOSE_UNSYNCED);
        let written = world.execute(leader, &put("key", "kept"), SECOND);
        assert!(written.is_some(), "seed {seed}: two of three commit");
        world.crash(rewound, CrashPolicy::LOSE_UNSYNCED);
        world.put_back(rewound, &copy);
        world.start(rewound);
        world.run_for(SECOND / 5);
        world.crash(leader, CrashPolicy::LOSE_UNSYNCED);
        world.start(outdated);
        let read = world.execute(outdated, &get("key"), 5 * SECOND);
        assert_value(read, "kept");
        world.start(leader);
        conclude(world, &format!("seed {seed}"));
    }
}

/// 31 `ballot_slots_lost`: the ballot is in the log.
#[test]
fn lost_log_does_not_reset_the_vote() {
    for loses_ballot in [false, true] {
        let mut world = with_a_long_log(1);
        let leader = world.leader().expect("nothing disturbs it");
        let follower = (leader + 1) % 3;
        world.crash(follower, CrashPolicy::LOSE_UNSYNCED);
        let disk = world.disk(follower).clone();
        let mut files = segments(&disk);
        let ballot = disk.files().into_iter().find(|path| path.ends_with("BALLOT"));
        files.extend(ballot.filter(|_| loses_ballot));
        for file in files {
            disk.unlink(&file).unwrap();
            disk.sync_dir(file.parent().unwrap()).unwrap();
        }
        world.record_damage(follower);
        world.start(follower);
        if loses_ballot {
            let refusal = world.refusal(follower).expect("it starts without what it has voted");
            assert!(refusal.contains("promises to the other nodes are lost"), "{refusal}");
        } else {
            let status = world.status(follower).expect("the ballot stands beside the log");
            assert!(status.quarantine.is_some(), "it starts as if nothing were missing");
        }
        conclude(world, &format!("the log is gone, the ballot too: {loses_ballot}"));
    }
}

/// 32 `fsync_error`.
#[test]
fn node_halts_and_recovers_after_a_failed_sync() {
    for seed in 0..5 {
        let mut world = world(Plan { operations: 300, ..Plan::calm(3) }, seed);
        world.add_clients();
        let leader = elect(&mut world);
        world.run_for(300_000);
        let fault = vfs::Fault {
            ops: OpSet::SYNCS,
            when: FaultWhen::Always,
            kind: FaultKind::Io,
            path_contains: String::new(),
        };
        world.disk(leader).add_fault(fault);
        let stopped = world.run_until(2 * SECOND, |world| world.status(leader).is_none());
        assert!(stopped, "seed {seed}: the leader goes on with a disk that fails");
        assert_eq!(world.disk(leader).faults_fired(), 1, "a failed sync is never tried again");
        let moved =
            world.run_until(3 * SECOND, |world| world.leader().is_some_and(|next| next != leader));
        assert!(moved, "seed {seed}: no new leader");
        conclude(world, &format!("seed {seed}"));
    }
}

/// 33 `apply_crash_replay`.
#[test]
#[ignore = "slow"]
fn single_node_survives_a_crash_at_any_write() {
    let mut crashed = 0;
    for call in 0..120 {
        let plan = Plan {
            operations: 60,
            memtable_bytes: 4 << 10,
            log_segment_bytes: 16 << 10,
            flush_log_bytes: 4 << 10,
            value_bytes_max: 300,
            think: Span { min: 100, max: 2_000 },
            ..Plan::calm(1)
        };
        let mut world = world(plan, 7);
        world.add_clients();
        elect(&mut world);
        let disk = world.disk(0);
        disk.crash_at(disk.mutating_calls() + call);
        world.run_until(3 * SECOND, World::clients_are_done);
        let report = conclude(world, &format!("stopped at call {call}"));
        crashed += report.counts.crashes_in_write;
    }
    assert!(crashed > 100, "{crashed} of 120 runs crashed in a write");
}

/// 57 `read_single_node_restart` (raft#105).
#[test]
fn single_node_reads_are_fresh_after_restart() {
    for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
        let mut world = world(Plan::calm(1), seed);
        elect(&mut world);
        for round in 0..5 {
            let value = format!("value-{round}");
            let written = world.execute(0, &put("key", &value), SECOND);
            assert_matches!(written, Some(Response::Written { .. }));
            world.crash(0, policy);
            world.start(0);
            assert_value(world.execute(0, &get("key"), 5 * SECOND), &value);
        }
        conclude(world, &format!("{policy:?}"));
    }
}

/// 64 `ambiguous_commit_retry`.
#[test]
fn retry_after_leader_loss_applies_once() {
    for seed in 0..5 {
        let mut world = world(Plan::calm(3), seed);
        let old = elect(&mut world);
        let register =
            Request::Write(WriteRequest { tag: None, operation: WriteOperation::RegisterSession });
        let Some(Response::Session { id: session }) = world.execute(old, &register, SECOND) else {
            panic!("seed {seed}: no session");
        };
        let tag = SessionTag { session, sequence: 1, lowest_unacknowledged: 1 };
        let write = Request::Write(WriteRequest {
            tag: Some(tag),
            operation: WriteOperation::Put {
                key: "key".into(),
                value: "once".into(),
                condition: Condition::Absent,
                return_previous: true,
            },
        });
        let operation = world.history.invoke(ClientId(0), write.clone());
        // The leader is cut off, except that its entries are still delivered.
        let others: Vec<_> = (0..3).filter(|&node| node != old).collect();
        for &other in &others {
            world.network_mut().set_cut(other, old, true);
        }
        let lost = world.ask(old, &write, 200_000);
        assert!(lost.is_none(), "seed {seed}: the leader answers without a quorum: {lost:?}");
        world.run_until(5 * SECOND, |world| world.leader().is_some_and(|next| next != old));
        let next = world.leader().expect("one of the others leads");
        assert_ne!(next, old, "seed {seed}: the others elected no leader");
        let first = loop {
            match world.ask(next, &write, SECOND) {
                Some(Ok(response)) => break response,
                other => assert!(world.now() < 10 * SECOND, "seed {seed}: {other:?}"),
            }
        };
        assert_matches!(first, Response::Written { previous: None, .. });
        world.history.answer(operation, first.clone());
        world.network_mut().heal();
        world.run_for(SECOND);
        for node in 0..3 {
            let again = world.ask(node, &write, SECOND);
            assert_eq!(again, Some(Ok(first.clone())), "seed {seed}: repeated at node {node}");
        }
        assert_eq!(world.checkers.model.times_put(b"once"), 1, "seed {seed}");
        conclude(world, &format!("seed {seed}"));
    }
}

/// 66 `overload`.
#[test]
#[ignore = "slow"]
fn overload_is_shed_without_an_election() {
    let plan = Plan {
        clients: 8,
        lanes: 24,
        operations: 1_000,
        keys: 20,
        value_bytes_max: 500,
        think: Span { min: 100, max: 1_000 },
        log_latency: Span { min: 10_000, max: 25_000 },
        apply_latency: Span { min: 2_000, max: 10_000 },
        raft: raft_core::Config { max_unapplied_bytes: 8 << 10, ..raft_core::Config::default() },
        ..Plan::calm(3)
    };
    let mut world = world(plan, 1);
    let leader = elect(&mut world);
    let term = world.status(leader).expect("it leads").term;
    world.add_clients();
    world.run_for(5 * SECOND);
    let status = world.status(leader).expect("the leader is running");
    assert_eq!((status.role, status.term), (RoleKind::Leader, term), "the leader stays");
    // Eight kilobytes of entries are a few dozen; the callers of a batch or two wait beside them.
    let most = world.waiting_writes_max;
    assert!(most < 192, "{most} writes waited at once of 192 lanes");
    world.stop_clients();
    let report = conclude(world, "overload");
    assert!(report.counts.overloaded > 500, "{} were refused", report.counts.overloaded);
    assert!(report.counts.answered > 300, "{} were answered", report.counts.answered);
    assert_eq!(report.counts.terms_led, 1, "no election but the first");
}

/// 12 `pause_resume_leader`.
#[test]
fn resumed_leader_serves_no_stale_requests() {
    for seed in 0..10 {
        let mut world = world(Plan::calm(3), seed);
        let old = elect(&mut world);
        let written = world.execute(old, &put("key", "old"), SECOND);
        assert!(written.is_some(), "seed {seed}: the first write");
        world.pause(old);
        let moved = world.run_until(5 * SECOND, |world| {
            (0..3).any(|node| {
                node != old
                    && world.status(node).is_some_and(|status| status.role == RoleKind::Leader)
            })
        });
        assert!(moved, "seed {seed}: no new leader");
        let next = (0..3)
            .find(|&node| {
                node != old
                    && world.status(node).is_some_and(|status| status.role == RoleKind::Leader)
            })
            .expect("just seen");
        let written = world.execute(next, &put("key", "new"), SECOND);
        assert!(written.is_some(), "seed {seed}: a write at the new leader");
        // Both requests are queued at the old leader when it resumes.
        let read = world.history.invoke(ClientId(0), get("key"));
        world.post(old, &get("key"));
        world.run_for(100);
        world.resume(old);
        world.run_until(2 * SECOND, |world| {
            world.status(old).is_some_and(|status| status.role == RoleKind::Follower)
        });
        let status = world.status(old).expect("it runs");
        let new_term = world.status(next).expect("it runs").term;
        assert_eq!((status.role, status.term), (RoleKind::Follower, new_term), "seed {seed}");
        world.run_for(SECOND);
        match world.take_answer() {
            Some(Ok(response)) => {
                assert_value(Some(response.clone()), "new");
                world.history.answer(read, response);
            }
            Some(Err(Fault::NoLeader { .. } | Fault::NotLeader { .. })) | None => {}
            Some(Err(error)) => panic!("seed {seed}: the read ends with {error}"),
        }
        assert_value(world.execute(old, &get("key"), SECOND), "new");
        conclude(world, &format!("seed {seed}"));
    }
}

/// 13 `vm_pause_all`.
#[test]
fn cluster_pause_causes_at_most_one_election() {
    for seed in 0..5 {
        let mut world = world(Plan::calm(4), seed);
        elect(&mut world);
        world.run_for(SECOND);
        let before = world.checkers.terms_led();
        (0..4).for_each(|node| world.pause(node));
        world.run_for(3_600 * SECOND);
        (0..4).for_each(|node| world.resume(node));
        world.run_for(3 * SECOND);
        let after = world.checkers.terms_led();
        assert!(after <= before + 1, "seed {seed}: {before} terms had a leader, then {after}");
        conclude(world, &format!("seed {seed}"));
    }
}

/// 35 `leader_disk_stall`, 36 `follower_disk_stall`.
#[test]
fn disk_stall_deposes_only_a_leader() {
    for seed in 0..5 {
        let mut world = world(Plan::calm(3), seed);
        let leader = elect(&mut world);
        world.run_for(SECOND);
        let follower = (leader + 1) % 3;
        world.set_disk_slowness(follower, 20_000);
        for round in 0..5 {
            let written = world.execute(leader, &put("key", &format!("{round}")), SECOND);
            assert!(written.is_some(), "seed {seed}: no commit by the other quorum");
        }
        assert_eq!(world.leader(), Some(leader), "seed {seed}: a follower's disk moves nothing");
        world.set_disk_slowness(follower, 1);
        let caught_up = world.run_until(60 * SECOND, |world| {
            let durable = |node| world.status(node).map(|status| status.durable_index);
            durable(follower) == durable(leader)
        });
        assert!(caught_up, "seed {seed}: the follower does not catch up");
        assert_eq!(world.leader(), Some(leader), "seed {seed}: a follower's disk moves nothing");
        world.set_disk_slowness(leader, 20_000);
        // Something to write, so that the stall is noticed.
        world.post(leader, &put("stalled", "x"));
        let moved =
            world.run_until(5 * SECOND, |world| world.leader().is_some_and(|next| next != leader));
        assert!(moved, "seed {seed}: the lead stays with a disk that does not answer");
        world.set_disk_slowness(leader, 1);
        world.run_for(60 * SECOND);
        conclude(world, &format!("seed {seed}"));
    }
}
