//! Damaged tables and their repair: the fault, the repair thread, and a model of when the cluster must recover.
//!
//! Damage to tables has no budget. It hits any number of nodes at once, because each of them keeps its log and its vote.
//! No invariant may break, however much is lost. Recovery is required if a member with intact tables can catch up from
//! every log; otherwise the last copy of something may be gone, and the run continues only if the cluster does recover.

use std::collections::BTreeMap;

use kv_replica::{RepairPeers, RepairSource, ReplicaInput};
use kv_types::{RepairRequest, RepairResponse};
use raft_core::NodeId;

use super::disk;
use super::event::Event;
use super::node::{Lifecycle, Node};
use super::random::Random;
use super::world::World;

/// The time for which a cluster is given a chance to recover although it need not, in microseconds.
const GRACE: u64 = 10_000_000;

/// The members that a node can reach during one round, which takes no simulated time.
struct Peers {
    sources: BTreeMap<NodeId, RepairSource>,
    random: Random,
    /// Lost requests, per thousand.
    lost: u64,
}

impl RepairPeers for Peers {
    fn request(&mut self, to: NodeId, request: RepairRequest) -> Option<RepairResponse> {
        let source = self.sources.get(&to).filter(|_| !self.random.chance(self.lost));
        Some(source?.serve(request))
    }
}

impl World {
    /// Flips bits in a table of `node`, and often in tables of other nodes too. Some of them scrub at once.
    pub(super) fn rot_tables(&mut self, node: usize, random: &mut Random) {
        let others = *random.pick(&[0, 500, 1000]);
        for it in self.in_service() {
            if (it == node || random.chance(others))
                && let Some(path) = disk::flip_table(&self.nodes[it].disk, random)
            {
                self.trace.line(self.now, || format!("node {it} is damaged: {}", path.display()));
                self.counts.bit_flips += 1;
                self.nodes[it].record_rot(&path);
                if random.chance(600) {
                    self.scrub(it);
                }
            }
        }
    }

    /// Makes a running node find all damage to its tables.
    fn scrub(&mut self, node: usize) {
        let Some(machine) = &self.nodes[node].machine else { return };
        let store = machine.state_reader.engine();
        while store.scrub_step(u64::MAX).is_ok_and(|progress| !progress.pass_ended) {}
        self.notice_damage(node);
    }

    /// Wakes the repair thread if the engine knows of damage.
    pub(super) fn notice_damage(&mut self, node: usize) {
        if self.knows_of_damage(node) {
            let members = self.members();
            let damaged = members.iter().filter(|it| self.knows_of_damage(**it)).count();
            self.had_damaged_majority |= 2 * damaged > members.len();
            self.repair_after(node, 0);
        }
    }

    fn knows_of_damage(&self, node: usize) -> bool {
        self.nodes[node].machine.as_ref().is_some_and(|it| it.state_reader.is_damaged())
    }

    /// Schedules a round of repair, unless one is scheduled.
    pub(super) fn repair_after(&mut self, node: usize, pause: u64) {
        let Node { machine: Some(machine), boot, .. } = &mut self.nodes[node] else { return };
        if !std::mem::replace(&mut machine.is_repair_scheduled, true) {
            let boot = *boot;
            let delay = pause + self.disk_time(node, self.plan.fetch_latency);
            self.schedule(delay, Event::Repair { node, boot });
        }
    }

    /// Runs a round of repair.
    pub(super) fn repair(&mut self, node: usize, boot: u64) {
        let is_linked = |other| {
            !self.network.is_cut(node, other)
                && !self.network.is_cut(other, node)
                && self.admit_each_other(node, other)
        };
        let source = |(other, it): (usize, &Node)| {
            let machine =
                it.machine.as_ref().filter(|_| it.paused.is_none() && is_linked(other))?;
            Some((it.id, machine.repairer.source()))
        };
        let sources = self.nodes.iter().enumerate().filter_map(source).collect();
        let lost = if self.faults_on { 100 } else { 0 };
        let mut peers = Peers { sources, random: self.random.branch(), lost };
        let local = self.local(node);
        let Some(machine) = self.machine(node, boot) else { return };
        machine.is_repair_scheduled = false;
        let was_damaged = machine.state_reader.is_damaged();
        let report = machine.repairer.round(&machine.consensus.repair_status(), &mut peers);
        let pause = report.pause();
        machine.consensus.handle(local, ReplicaInput::Repair(report));
        self.counts.tables_repaired += u64::from(was_damaged && !machine.state_reader.is_damaged());
        if self.nodes[node].disk.has_stopped() {
            return self.lost_power_in_write(node);
        }
        if let Some(pause) = pause {
            self.repair_after(node, u64::try_from(pause.as_micros()).unwrap_or(u64::MAX));
        }
        self.wake_soon(node);
    }

    /// Lets the healed cluster find and repair all damaged tables. Returns `false` if it may not be able to, and has not.
    pub(super) fn await_repairs(&mut self) -> bool {
        if self.nodes.iter().all(|it| it.rotten.is_empty()) {
            return true;
        }
        let must_recover = self.has_intact_member();
        let is_repaired = |world: &Self| {
            let is_whole = |node: &usize| {
                let status = world.status(*node);
                status.is_some_and(|it| it.is_whole && it.damage.is_none())
                    && !world.knows_of_damage(*node)
            };
            world.members().iter().all(is_whole) && world.leader().is_some()
        };
        // On a slow link, a snapshot waits behind the entries that the node has missed.
        let limit =
            if self.plan.slow_link.is_some() { super::slow_links::TIMEOUT } else { 4 * GRACE };
        let deadline = self.now + if must_recover { limit } else { GRACE };
        // A node that is down finds its damage after its start, and a snapshot may pass damage on.
        while self.failure.is_none() && self.now < deadline {
            self.members().into_iter().for_each(|node| self.scrub(node));
            if is_repaired(self)
                && self.members().iter().all(|node| !self.nodes[*node].has_rotten_table())
            {
                self.counts.majorities_repaired += u64::from(self.had_damaged_majority);
                return !self.has_refused_rot;
            }
            self.run_for(GRACE / 50);
        }
        if must_recover {
            self.fail(
                "L14: a member has intact tables, but the damaged ones do not recover".to_owned(),
            );
        }
        self.counts.last_copies_lost += 1;
        false
    }

    /// Returns whether a member has intact tables, and every other member's log continues from its state.
    fn has_intact_member(&self) -> bool {
        let bases = self.in_service().into_iter().filter_map(|node| {
            let machine = self.nodes[node].machine.as_ref()?;
            Some(machine.log_base())
        });
        let base = bases.max().unwrap_or_default();
        let is_intact = |node: usize| {
            let is_member = |it: &raft_core::Membership| it.contains(self.nodes[node].id);
            self.nodes[node].lifecycle == Lifecycle::Intact
                && !self.nodes[node].is_rotten()
                && self.status(node).is_some_and(|it| it.is_whole && it.applied.index >= base)
                && self.checkers.possible_memberships().iter().all(is_member)
        };
        !self.has_refused_rot
            && self.operator.is_idle()
            && self.members().into_iter().any(is_intact)
    }
}
