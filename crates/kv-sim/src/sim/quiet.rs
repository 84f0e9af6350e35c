//! The quiet phase: all faults are healed, and the cluster must recover (L1 to L15).
//!
//! Every current member that still has its synced data must recover. Lost members must be replaced successfully, and
//! removed nodes must learn of their removal.

use bytes::Bytes;
use kv_types::{Consistency, KeyRange, Projection, RangeRequest};
use raft_core::{RoleKind, Voters};

use super::calls::Caller;
use super::node::{node_id, position};
use super::world::World;
use super::{get, put};

/// The time within which a liveness condition must hold, in microseconds: many election timeouts.
const TIMEOUT: u64 = 15_000_000;

/// The time for which an idle cluster must stay unchanged, in microseconds.
const QUIET: u64 = 3_000_000;

/// Heals all faults and checks that the cluster recovers (L1 to L15).
pub fn settle(world: &mut World) {
    world.install_newest();
    world.heal();
    world.stop_clients();
    world.guests = None;
    if world.await_repairs() {
        converge(world);
    }
}

/// Checks the liveness conditions of a healed cluster.
pub(super) fn converge(world: &mut World) {
    world.lift_slow_link();
    if !world.run_until(TIMEOUT, is_led) {
        world.fail("L1: after healing, there is no leader".to_owned());
    }
    if !world.run_until(TIMEOUT, World::clients_are_idle) {
        world.fail("L2: after healing, clients get no answer".to_owned());
    }
    repair(world);
    for (place, node) in world.members().into_iter().enumerate() {
        // A sync may have failed just before the healing; the node notices now and restarts.
        let deadline = world.now() + TIMEOUT;
        let mut written = None;
        // A removal that a former leader began may still take effect.
        let is_member = |world: &World| world.members().contains(&node);
        for attempt in 0.. {
            let is_over = world.now() >= deadline || world.failure.is_some();
            if written.is_some() || is_over || !is_member(world) {
                break;
            }
            let request = put("fresh", &format!("fresh-{node}-{attempt}"));
            written = world.execute(node, &request, TIMEOUT);
        }
        if written.is_none() && is_member(world) {
            world.fail(format!("L2: after healing, node {node} takes no write"));
            return;
        }
        let members = world.members();
        let read = world.execute(members[(place + 1) % members.len()], &get("fresh"), TIMEOUT);
        // The checkers verify the value.
        if read.is_none() {
            world.fail(format!("L2: no read is answered after the write at node {node}"));
            return;
        }
    }
    check_removed(world);
    check_recovered(world);
    check_repaired(world);
    check_leases(world);
    check_watchers(world);
    check_equal(world);
    check_steady(world);
    world.check_slow_link();
    world.run_drill();
    check_equal(world);
    // The last entry may have caused a flush, or a compaction of the log. A job that stays is reported next.
    world.run_until(TIMEOUT, |world| members_agree(world) && disks_are_idle(world));
    world.check_no_pending_requests();
    world.check_contents();
    world.check_claims();
    world.check_fences();
}

/// L8: a lease that is not renewed expires.
pub(super) fn check_leases(world: &mut World) {
    if !world.run_until(TIMEOUT, |world| world.checkers.model.leases() == 0) {
        let left = world.checkers.model.leases();
        let what = "L8: after healing, abandoned leases do not expire";
        world.fail(format!("{what}: {left} are left"));
    }
}

/// L9: every watcher receives all changes. Stops the watchers afterwards.
pub(super) fn check_watchers(world: &mut World) {
    if !world.run_until(TIMEOUT, World::watchers_are_caught_up) {
        let what = "L9: after healing, a watcher does not catch up";
        world.fail(what.to_owned());
    }
    world.replay_history();
    world.watchers.clear();
    let waits = |world: &World| {
        // A node that is unaware of its removal makes no progress; its callers time out.
        let members = world.members();
        let mut waiting = world.waiting.values().filter(|it| members.contains(&it.node));
        waiting.any(|it| matches!(it.call.caller, Caller::Watcher(_)))
    };
    if !world.run_until(TIMEOUT, |world| !waits(world)) {
        world.fail("L9: a watch outlasts its wait time".to_owned());
    }
}

/// Returns whether all members are up and exactly one leads.
fn is_led(world: &World) -> bool {
    let statuses = world.members().into_iter().map(|node| world.status(node));
    let leads = |status: Option<_>| {
        status.map(|status: kv_replica::ReplicaStatus| status.role == RoleKind::Leader)
    };
    let leaders: Option<Vec<bool>> = statuses.map(leads).collect();
    leaders.is_some_and(|leaders| leaders.into_iter().filter(|leads| *leads).count() == 1)
}

/// Waits for the operator's tasks to end, and replaces the lost members.
fn repair(world: &mut World) {
    let is_idle = |world: &World| world.operator.is_idle();
    if !world.run_until(TIMEOUT, is_idle) {
        world.fail("L2: after healing, a change is never answered".to_owned());
        return;
    }
    let lost = |world: &World| {
        let nodes = world.checkers.membership().1.nodes().len();
        nodes - world.members().len()
    };
    let before = lost(world) as u64;
    world.begin_repairs(TIMEOUT);
    if !world.run_until(2 * TIMEOUT, is_idle) || lost(world) > 0 {
        let membership = world.checkers.membership().1;
        let what = format!("L4: after healing, lost members stay: {membership:?}");
        world.fail(what);
    }
    world.counts.replaced += before;
}

/// L3: a node that has lost part of its log or state has recovered.
fn check_recovered(world: &mut World) {
    let are_recovered = |world: &World| {
        let statuses = world.members().into_iter().map(|node| world.status(node));
        statuses.flatten().all(|status| status.is_whole)
    };
    if !world.run_until(TIMEOUT, are_recovered) {
        world.fail("L3: after healing, a damaged node does not recover".to_owned());
    }
}

/// L10: a recovered node votes again, so a repaired cluster survives the loss of its leader.
fn check_repaired(world: &mut World) {
    let Voters::Uniform(voters) = world.checkers.membership().1.voters().clone() else { return };
    let Some(leader) = world.leader().filter(|_| voters.len() > 2) else { return };
    if world.counts.quarantines == 0 {
        return;
    }
    world.kill(leader);
    if !world.run_until(TIMEOUT, |world| world.leader().is_some()) {
        world.fail("L10: a damaged node has everything again, but does not vote".to_owned());
    }
    world.start(leader);
    if !world.run_until(TIMEOUT, is_led) {
        world.fail("L1: a leader came back, and there is no leader".to_owned());
    }
}

/// L4: a removed node that would campaign forever learns of its removal, if it knows a current member.
pub(super) fn check_removed(world: &mut World) {
    let uninformed = |world: &World| {
        let membership = world.checkers.membership().1;
        let members = world.members();
        let knows_any = |node| {
            let known = world.checkers.known_to(node);
            members.iter().any(|member| known.contains(node_id(*member)))
        };
        (0..world.node_count()).find(|&node| {
            membership.is_removed(node_id(node))
                && world.status(node).is_some()
                && world.checkers.may_stand(node)
                && knows_any(node)
        })
    };
    if !world.run_until(TIMEOUT, |world| uninformed(world).is_none()) {
        let node = uninformed(world).unwrap_or_default();
        world.fail(format!("L4: node {node} was removed and is not notified"));
    }
}

/// L3, L4: all members converge.
pub(super) fn check_equal(world: &mut World) {
    if !world.run_until(TIMEOUT, members_agree) {
        let statuses = world.members().into_iter().map(|node| world.status(node));
        let statuses: Vec<_> = statuses.collect();
        let what = "L3: after healing, the members stay different";
        world.fail(format!("{what}: {statuses:?}"));
    }
}

/// L7: an idle cluster is stable.
pub(super) fn check_steady(world: &mut World) {
    let before = elections(world);
    world.run_for(QUIET);
    // The count of a removed node drops to zero when it learns of that, and stops.
    if elections(world).iter().zip(&before).any(|(after, before)| after > before) {
        world.fail(format!(
            "L7: elections in a quiet cluster: {before:?} at first, then {:?}",
            elections(world)
        ));
    }
    // The leader may just have logged a tick.
    if !world.run_until(TIMEOUT, members_agree) {
        let statuses = world.members().into_iter().map(|node| world.status(node));
        let statuses: Vec<_> = statuses.collect();
        world.fail(format!("L3: the members of a quiet cluster became different: {statuses:?}"));
    }
}

/// Returns whether all members are up, have applied all committed entries, and agree on state and membership.
fn members_agree(world: &World) -> bool {
    let members = world.members();
    let statuses: Vec<_> = members.iter().filter_map(|&node| world.status(node)).collect();
    let Some(first) = statuses.first() else { return false };
    let (_, membership) = world.checkers.membership();
    statuses.len() == members.len()
        && !membership.is_joint()
        && statuses.iter().all(|status| {
            status.last_index == first.last_index
                && status.durable_index == first.last_index
                && status.commit_index == first.last_index
                && status.applied.index == first.last_index
                && status.applied.state_hash == first.applied.state_hash
                && status.term == first.term
                && status.leader == first.leader
                && status.membership == *membership
        })
}

fn disks_are_idle(world: &World) -> bool {
    let members = world.members();
    let mut machines = members.iter().filter_map(|&node| world.nodes[node].machine.as_ref());
    machines.all(|machine| machine.log_queue.is_empty() && machine.apply_queue.is_empty())
}

fn elections(world: &World) -> Vec<u64> {
    (0..world.node_count())
        .map(|node| world.status(node).map_or(0, |status| status.elections))
        .collect()
}

impl World {
    /// Returns the current members that have all their synced data, which are those that must recover.
    #[must_use]
    pub fn members(&self) -> Vec<usize> {
        let ids = self.checkers.membership().1.nodes().keys();
        let is_there = |node: &usize| self.nodes[*node].lifecycle.is_in_service();
        ids.map(|id| position(*id)).filter(is_there).collect()
    }

    /// I26: no request is still waiting after the quiet phase.
    pub(super) fn check_no_pending_requests(&mut self) {
        if let Some(unanswered) = self.operator.unanswered() {
            self.fail(format!("I26: a change or transfer was never answered: {unanswered}"));
        }
        // A node that is unaware of its removal makes no progress; its callers time out.
        let members = self.members();
        let mut waiting = self.waiting.iter().filter(|(_, it)| members.contains(&it.node));
        if let Some((token, waiting)) = waiting.next() {
            let machine = self.nodes[waiting.node].machine.as_ref();
            let status = machine.map(|machine| machine.consensus.status());
            let reads = machine.map_or(0, |machine| machine.reads.len());
            let in_core = status.map_or(0, |status| status.waiting_reads);
            let what = format!(
                "I26: {token:?} was never answered ({in_core} reads wait for an index there, {reads} to \
                 be served): {waiting:?}"
            );
            self.fail(what);
        }
        // L6: all queues are empty, too.
        for node in members {
            let Some(machine) = &self.nodes[node].machine else { continue };
            let status = machine.consensus.status();
            let kept = [
                status.waiting_proposals,
                status.waiting_reads,
                machine.reads.len(),
                usize::from(machine.held.deadline(self.local(node)).is_some()),
                machine.log_queue.len(),
                machine.apply_queue.len() - usize::from(machine.apply_busy),
                machine.snapshot_queue.len(),
            ];
            if kept.iter().sum::<usize>() > 0 {
                self.fail(format!(
                    "L6: node {node} is idle and keeps [writes, reads, reads to serve, held writes, log jobs, \
                     apply jobs, snapshot jobs] {kept:?}"
                ));
            }
        }
    }

    /// L5: every member holds exactly what the model holds.
    pub(super) fn check_contents(&mut self) {
        if !self.checkers.enabled() {
            return;
        }
        for node in self.members() {
            self.check_limits(node);
            let Some(machine) = &self.nodes[node].machine else { continue };
            let request = RangeRequest {
                range: KeyRange { start: Bytes::new(), end: None },
                limit: None,
                reverse: false,
                projection: Projection::KeyValues,
                revision: None,
                consistency: Consistency::Stale { max_age_ms: None },
            };
            let held = machine.state_reader.range_until(&request, None);
            let model = &self.checkers.model;
            let expected = model.read_range(&request, model.revision());
            if held.as_ref() != Ok(&expected) {
                self.fail(format!("L5: node {node} holds {held:?}, must hold {expected:?}"));
            }
        }
    }
}
