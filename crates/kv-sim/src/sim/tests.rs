//! Violates each of the world's own checks by hand: bounds, responses, and recovery in the quiet phase.

use kv_types::{Request, WriteOperation, WriteRequest};
use raft_core::{LogIndex, MembershipChange, Micros, NodeChange, NodeId, RoleKind, Term};

use super::calls::{Call, Caller, Waiting};
use super::network::LinkQuality;
use super::node::{Token, node_id, node_info};
use super::plan::{Plan, PlannedTask, TaskKind};
use super::quiet::{
    check_equal, check_leases, check_removed, check_steady, check_watchers, converge,
};
use super::random::Random;
use super::storage::Drill;
use super::world::World;
use super::{Options, Sabotage, get, put};
use crate::workload::lock::GUARDED;

const SECOND: u64 = 1_000_000;

/// Returns a cluster of three nodes and its leader.
fn led() -> (World, usize) {
    let mut world = World::new(Plan::calm(3), Random::new(1), &Options::default());
    world.start_all();
    assert!(world.run_until(5 * SECOND, |world| world.leader().is_some()), "no leader");
    let leader = world.leader().unwrap();
    world.run_for(SECOND);
    (world, leader)
}

#[track_caller]
fn assert_failed(world: &World, by: &str) {
    let what = world.failure.as_deref().expect("the check does not fire");
    assert!(what.starts_with(by), "fires as {what}");
}

#[test]
fn healthy_cluster_passes_all_checks() {
    let (mut world, _) = led();
    converge(&mut world);
    assert_eq!(world.failure, None);
}

#[test]
fn l1_fires_without_a_leader() {
    let (mut world, _) = led();
    for node in 0..3 {
        world.network_mut().partition(&[node]);
    }
    world.run_for(2 * SECOND);
    converge(&mut world);
    assert_failed(&world, "L1:");
}

#[test]
fn l2_fires_when_no_write_is_answered() {
    let (mut world, _) = led();
    world.network_mut().set_all(LinkQuality { lost: 1_000, ..LinkQuality::CALM });
    converge(&mut world);
    assert_failed(&world, "L2:");
}

#[test]
fn l3_fires_when_a_member_stays_behind() {
    let (mut world, leader) = led();
    world.set_disk_slowness((leader + 1) % 3, 1_000_000);
    assert!(world.execute(leader, &put("key", "value"), SECOND).is_some());
    check_equal(&mut world);
    assert_failed(&world, "L3:");
}

#[test]
fn l5_fires_when_a_member_does_not_hold_what_was_written() {
    let (mut world, leader) = led();
    assert!(world.execute(leader, &put("key", "value"), SECOND).is_some());
    world.run_for(SECOND);
    world.check_contents();
    assert_eq!(world.failure, None);
    world.checkers.model = crate::model::Model::new();
    world.check_contents();
    assert_failed(&world, "L5:");
}

#[test]
fn l6_fires_when_an_idle_node_keeps_something() {
    let (mut world, leader) = led();
    let machine = world.nodes[leader].machine.as_mut().unwrap();
    machine.reads.push((LogIndex(1 << 40), Token(1 << 40)));
    world.check_no_pending_requests();
    assert_failed(&world, "L6:");
}

#[test]
fn l7_fires_when_a_quiet_cluster_elects() {
    let (mut world, leader) = led();
    world.pause(leader);
    check_steady(&mut world);
    assert_failed(&world, "L7:");
}

#[test]
fn l8_fires_when_a_lease_does_not_end() {
    let (mut world, leader) = led();
    let operation = WriteOperation::GrantLease { ttl_ms: 500 };
    let grant = Request::Write(WriteRequest { tag: None, operation });
    assert!(world.execute(leader, &grant, SECOND).is_some());
    (0..3).for_each(|node| world.pause(node));
    check_leases(&mut world);
    assert_failed(&world, "L8:");
}

#[test]
fn l9_fires_when_a_watcher_stays_behind() {
    let (mut world, leader) = led();
    world.add_watchers();
    assert!(world.execute(leader, &put("k0", "value"), SECOND).is_some());
    (0..3).for_each(|node| world.pause(node));
    check_watchers(&mut world);
    assert_failed(&world, "L9:");
}

#[test]
fn l11_fires_when_slow_disks_cost_the_leader() {
    let (mut world, leader) = led();
    world.plan.drill = Some(Drill::SlowDisks);
    world.set_disk_slowness(leader, 100_000);
    world.run_drill();
    assert_failed(&world, "L11:");
}

#[test]
fn l12_fires_when_a_leader_that_cannot_apply_keeps_leading() {
    let (mut world, _) = led();
    world.plan.drill = Some(Drill::StalledApply);
    // No follower is faster, so there is no transfer.
    world.nodes.iter_mut().for_each(|node| node.apply_stalled_until = u64::MAX);
    world.run_drill();
    assert_failed(&world, "L12:");
}

#[test]
fn l13_fires_when_a_put_succeeds_over_the_quota() {
    let (mut world, _) = led();
    world.plan.drill = Some(Drill::Quota);
    world.sabotage = Sabotage::QuotaIgnored;
    // Otherwise I35 fires first.
    world.checkers.role(world.leader().unwrap(), RoleKind::Follower, 1).unwrap();
    world.run_drill();
    assert_failed(&world, "L13:");
}

#[test]
fn i28_fires_when_a_former_lock_holder_writes() {
    for (fences, is_right) in [(["7-a", "9-a", "9-b"], true), (["7-a", "9-a", "7-b"], false)] {
        let (mut world, leader) = led();
        for fence in fences {
            assert!(world.execute(leader, &put(GUARDED, fence), SECOND).is_some());
        }
        world.check_fences();
        assert_eq!(world.failure.is_none(), is_right, "{fences:?}");
    }
}

#[test]
fn i17_fires_on_a_commit_during_an_older_read_lease() {
    let (mut world, leader) = led();
    let other = (leader + 1) % 3;
    world.pause(other);
    world.nodes[other].lease = Some((Term(0), Micros(u64::MAX)));
    let _answer = world.execute(leader, &put("key", "value"), SECOND);
    assert_failed(&world, "I17:");
}

#[test]
fn i26_fires_on_a_duplicate_or_missing_response() {
    let (mut world, leader) = led();
    let caller = Caller::Lane { client: 0, lane: 0 };
    let call = Call::new(caller, 1, get("key"), 0);
    let waiting = Waiting { node: leader, call, via: None, applying: None };
    world.waiting.insert(Token(77), waiting);
    world.check_no_pending_requests();
    assert_failed(&world, "I26:");

    let (mut world, leader) = led();
    let unknown = kv_types::Fault::NoLeader { node: NodeId::new(1).unwrap() };
    world.answer(leader, Token(78), Err(unknown));
    assert_failed(&world, "I26:");
}

/// Returns a cluster of three, one of which is removed while it is cut off. The cut ends only if `heals`.
fn with_a_removed_node(heals: bool) -> World {
    for seed in 0..20 {
        let (mut world, leader) = led();
        let cut = (leader + 1) % 3;
        world.network_mut().partition(&[cut]);
        world.run_for(SECOND);
        world.faults_on = true;
        world.begin_task(PlannedTask { at: 0, kind: TaskKind::Leave, seed });
        world.run_for(5 * SECOND);
        assert_eq!(world.failure, None);
        if world.checkers.membership().1.is_removed(node_id(cut)) {
            if heals {
                world.network_mut().heal();
            }
            return world;
        }
    }
    panic!("no seed removes the node that is cut off");
}

#[test]
fn l4_fires_when_a_removed_node_is_not_notified() {
    let mut world = with_a_removed_node(false);
    check_removed(&mut world);
    assert_failed(&world, "L4:");
    let mut world = with_a_removed_node(true);
    converge(&mut world);
    assert_eq!(world.failure, None);
    assert_eq!(world.counts().removed, 1, "it is notified, and halts");
}

#[test]
fn data_loss_budget_keeps_a_majority_intact() {
    let (mut world, _) = led();
    let survives = |world: &World, change: Option<NodeChange>, lost| {
        world.is_survivable(change.map(MembershipChange::from).as_ref(), lost)
    };
    assert!(survives(&world, None, Some(0)), "one of three");
    world.record_damage(0);
    assert!(survives(&world, None, Some(0)), "the same again");
    assert!(!survives(&world, None, Some(1)), "two of three");
    assert!(
        !survives(&world, Some(NodeChange::Remove(node_id(1))), None),
        "one of two would be left"
    );
    assert!(survives(&world, Some(NodeChange::Remove(node_id(0))), None), "it is lost anyway");
    assert!(!survives(&world, Some(NodeChange::Remove(node_id(0))), Some(1)), "before it has left");
    let id = node_id(3);
    let add = NodeChange::AddLearner { id, info: node_info(id, 0) };
    assert!(survives(&world, Some(add), Some(3)), "a learner does not count");
}
