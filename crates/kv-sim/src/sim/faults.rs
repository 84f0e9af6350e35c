//! Injects the faults of the plan, and schedules their ends.
//!
//! Any number of nodes may be down, paused or cut off at a time: synced data survives every crash, so the protocol
//! tolerates all of that. Only progress may stop, and it must resume in the quiet phase.
//!
//! Corruption and wiped disks destroy synced data, so they have a budget: in every membership that may be in force, the
//! intact voters form a quorum. A damaged node sets the damaged part aside and restores it from its peers; until then
//! it must not vote, and counts as lost. A node that has lost its disk or its ballot stays down, as does one that is
//! still damaged in the quiet phase. The operator may replace it with a new node under a new id.

use lsm_store::vfs::{CrashPolicy, Fault, FaultKind as VfsFault, FaultWhen, MemVfs, OpSet};

use super::Sabotage;
use super::disk;
use super::event::Event;
use super::node::{Lifecycle, Node, SPACE_RESERVE};
use super::plan::{CLOCK_DRIFT_MAX, FaultKind, PlannedFault};
use super::random::Random;
use super::world::World;

/// The maximum clock jump in microseconds, which exceeds the lifetime of a session.
const CLOCK_JUMP_MAX: u64 = 7_200_000_000;

impl World {
    /// Schedules the faults and operator tasks of the plan.
    pub fn begin_plan(&mut self) {
        self.faults_on = true;
        if self.plan.has_audits {
            self.schedule(0, Event::Audit);
        }
        for (number, planned) in (0..).zip(self.plan.faults.clone()) {
            if !self.withheld.fault(number) {
                self.schedule(planned.at, Event::Fault { planned });
            }
        }
        for (number, planned) in (0..).zip(self.plan.tasks.clone()) {
            if !self.withheld.task(number) {
                self.schedule(planned.at, Event::Wanted { planned });
            }
        }
    }

    /// Schedules the restart of a stopped node.
    pub(super) fn start_later(&mut self, node: usize) {
        let delay = self.plan.fault_length.draw(&mut self.random);
        let boot = self.nodes[node].boot;
        self.schedule(delay, Event::Start { node, boot });
    }

    fn crash_and_restart(&mut self, node: usize, random: &mut Random) {
        if self.nodes[node].machine.is_none() {
            return;
        }
        if random.chance(150) {
            self.kill(node);
        } else {
            let policy = *random.pick(&CrashPolicy::ALL);
            self.crash(node, policy);
        }
        self.start_later(node);
    }

    fn pause_for_a_while(&mut self, node: usize, length: u64) {
        self.pause(node);
        self.schedule(length, Event::Resume { node });
    }

    /// Injects a fault of the plan.
    pub(super) fn fault(&mut self, planned: PlannedFault) {
        if !self.faults_on {
            return;
        }
        let PlannedFault { kind, seed, .. } = planned;
        let mut random = Random::new(seed);
        let nodes = self.in_service();
        if nodes.is_empty() {
            return;
        }
        let node = *random.pick(&nodes);
        let length = self.plan.fault_length.draw(&mut random);
        let leader = self.leader();
        self.trace.line(self.now, || format!("fault: {kind:?} at {node} for {length}"));
        match kind {
            FaultKind::Crash => self.crash_and_restart(node, &mut random),
            FaultKind::CrashInWrite => {
                let calls = random.below(12);
                let disk = &self.nodes[node].disk;
                disk.crash_at(disk.mutating_calls() + calls);
            }
            FaultKind::CrashAll => {
                nodes.into_iter().for_each(|node| self.crash_and_restart(node, &mut random));
            }
            FaultKind::CrashLeader => {
                if let Some(leader) = leader {
                    self.crash_and_restart(leader, &mut random);
                }
            }
            FaultKind::Pause => self.pause_for_a_while(node, length),
            FaultKind::PauseLeader => {
                if let Some(leader) = leader {
                    self.pause_for_a_while(leader, length);
                }
            }
            FaultKind::Partition
            | FaultKind::IsolateLeader
            | FaultKind::CutOneWay
            | FaultKind::Deaf
            | FaultKind::BadNetwork
            | FaultKind::Clog => self.network_fault(kind, node, length, &mut random),
            FaultKind::SyncFails => {
                self.counts.failed_syncs += 1;
                let path_contains = String::new();
                let when = FaultWhen::Always;
                let ops = if random.chance(700) { OpSet::SYNCS } else { OpSet::WRITES };
                let kind = if random.chance(500) { VfsFault::Io } else { VfsFault::NoSpace };
                self.nodes[node].disk.add_fault(Fault { ops, when, kind, path_contains });
            }
            FaultKind::SlowDisk => {
                self.counts.slow_disks += 1;
                self.nodes[node].disk_slowness = random.between(5, 60);
                self.schedule(length, Event::HealDisk { node });
            }
            FaultKind::FullDisk => {
                self.counts.full_disks += 1;
                let disk = &self.nodes[node].disk;
                disk.set_capacity(Some(
                    disk.used() + random.between(SPACE_RESERVE / 2, SPACE_RESERVE - 1),
                ));
                self.schedule(2 * length, Event::HealDisk { node });
            }
            FaultKind::DiskStalls => self.stall_disk(node, 4 * length),
            FaultKind::LeaderDiskStalls => {
                if let Some(leader) = leader {
                    self.stall_disk(leader, 4 * length);
                }
            }
            FaultKind::ClockRate if self.sabotage == Sabotage::ClocksBeyondDrift => {}
            FaultKind::ClockRate => {
                self.counts.clock_faults += 1;
                let drift = u64::from(CLOCK_DRIFT_MAX);
                let rate = random.between(1_000 - drift, 1_000 + drift);
                let now = self.now;
                self.nodes[node].clock.set_rate(now, rate);
                // Its next deadline has moved.
                self.wake_soon(node);
            }
            FaultKind::ClockJump => {
                let by = draw_jump(&mut random);
                // Read leases assume steady clocks, so with them either all clocks jump or none.
                if self.plan.raft.leases.is_none() {
                    self.jump_clock(node, by);
                }
            }
            FaultKind::AllClocksJump => {
                let by = draw_jump(&mut random);
                (0..self.nodes.len()).for_each(|node| self.jump_clock(node, by));
            }
            FaultKind::BitsFlip | FaultKind::MisdirectedWrite | FaultKind::Wipe => {
                self.destroy(kind, node, &mut random);
            }
            FaultKind::TablesRot => self.rot_tables(node, &mut random),
            FaultKind::AnswersHeld => self.hold_answers(&mut random),
            FaultKind::LeaderUnheard => self.disconnect_leader(length),
            FaultKind::NonMember => self.send_from_non_member(node, &mut random),
            FaultKind::ApplyStalls => self.stall_apply(&[node], &mut random),
            FaultKind::LeaderApplyStalls => self.stall_apply(leader.as_slice(), &mut random),
            FaultKind::AllAppliesStall => self.stall_apply(&nodes, &mut random),
            FaultKind::AllDisksSlow => self.slow_all_disks(&mut random),
            FaultKind::Quota => self.impose_quota(length, &mut random),
        }
    }

    fn network_fault(&mut self, kind: FaultKind, node: usize, length: u64, random: &mut Random) {
        let nodes = self.nodes.len();
        let mut others = self.in_service();
        others.retain(|&other| other != node);
        if others.is_empty() {
            return;
        }
        let other = *random.pick(&others);
        match kind {
            FaultKind::Partition => {
                // Neither side is empty.
                let mut inside = |at| at == node || at != other && random.chance(500);
                let group: Vec<_> = (0..nodes).filter(|&at| inside(at)).collect();
                self.counts.partitions += 1;
                self.network.partition(&group);
            }
            FaultKind::IsolateLeader => {
                let Some(leader) = self.leader() else { return };
                self.counts.partitions += 1;
                self.network.partition(&[leader]);
            }
            FaultKind::CutOneWay => {
                self.counts.one_way_cuts += 1;
                self.network.set_cut(node, other, true);
            }
            FaultKind::Deaf => {
                self.counts.one_way_cuts += 1;
                let is_inbound = random.chance(500);
                for other in (0..nodes).filter(|&other| other != node) {
                    let (from, to) = if is_inbound { (other, node) } else { (node, other) };
                    self.network.set_cut(from, to, true);
                }
            }
            FaultKind::BadNetwork => {
                self.counts.bad_networks += 1;
                let everywhere = random.chance(500);
                let bad = self.plan.bad_network;
                for from in 0..nodes {
                    for to in 0..nodes {
                        if everywhere || from == node || to == node {
                            self.network.set_quality(from, to, bad);
                        }
                    }
                }
            }
            _ => {
                self.counts.clogs += 1;
                // A clog clears by itself.
                let until = self.now + length;
                let both_ways = random.chance(500);
                self.network.clog(node, other, until);
                if both_ways {
                    self.network.clog(other, node, until);
                }
                return;
            }
        }
        self.schedule(length, Event::HealNetwork);
    }

    /// Stalls a disk for `micros`.
    fn stall_disk(&mut self, node: usize, micros: u64) {
        self.counts.stalls += 1;
        let until = self.now + micros;
        let stalled = &mut self.nodes[node].disk_stalled_until;
        *stalled = until.max(*stalled);
    }

    fn jump_clock(&mut self, node: usize, by: u64) {
        self.counts.clock_faults += 1;
        let now = self.now;
        self.nodes[node].clock.jump(now, by);
        self.checkers.clock_jumped(now, by);
        self.wake_soon(node);
    }

    /// Corrupts or wipes synced data, if the budget allows it.
    fn destroy(&mut self, kind: FaultKind, node: usize, random: &mut Random) {
        if !self.is_survivable(None, Some(node)) {
            return;
        }
        if kind == FaultKind::Wipe {
            self.trace.line(self.now, || format!("node {node} loses its disk"));
            self.stop(node);
            // An id whose disk was lost is never used again.
            self.nodes[node].disk = MemVfs::new(random.any());
            self.nodes[node].lifecycle = Lifecycle::Gone;
            self.counts.wipes += 1;
            return;
        }
        let disk = &self.nodes[node].disk;
        let place = match kind {
            FaultKind::BitsFlip => disk::flip_bits(disk, random),
            _ => disk::misdirect(disk, random),
        };
        let Some(path) = place else { return };
        self.trace.line(self.now, || format!("node {node} is damaged: {}", path.display()));
        if path.extension().is_some_and(|it| it == "sst") {
            self.nodes[node].record_rot(&path);
        } else {
            let content = disk.content(&path).unwrap_or_default();
            self.nodes[node].corrupted.push(content);
            self.nodes[node].lifecycle = Lifecycle::Damaged;
        }
        match kind {
            FaultKind::BitsFlip => self.counts.bit_flips += 1,
            _ => self.counts.misdirected_writes += 1,
        }
    }

    /// Heals all links, disks and clocks, and starts all nodes except those that have lost synced data irrecoverably.
    pub fn heal(&mut self) {
        self.faults_on = false;
        self.trace.line(self.now, || "everything is well again".to_owned());
        let calm = super::plan::Plan::calm(self.nodes.len());
        self.plan.log_latency = calm.log_latency;
        self.plan.apply_latency = calm.apply_latency;
        self.plan.fetch_latency = calm.fetch_latency;
        self.plan.report_latency = calm.report_latency;
        self.plan.consensus_latency = calm.consensus_latency;
        self.network.heal();
        self.network.set_all(calm.network);
        for node in 0..self.nodes.len() {
            let now = self.now;
            self.nodes[node].heal_storage();
            self.nodes[node].clock.set_rate(now, 1000);
            let disk = &self.nodes[node].disk;
            // A failed sync has lost the unsynced data, so the node will halt.
            disk.clear_faults();
            disk.crash_at(u64::MAX);
            self.resume(node);
            let Node { lifecycle, machine, .. } = &self.nodes[node];
            if *lifecycle == Lifecycle::Damaged && machine.is_some() {
                // The start reads the whole log, and both ends of every table.
                self.kill(node);
            }
            self.wake_soon(node);
        }
        self.start_all();
        for node in 0..self.nodes.len() {
            if self.nodes[node].lifecycle == Lifecycle::Damaged && !self.nodes[node].is_healthy() {
                // The operator verifies the disk, and takes the node out of service.
                self.stop(node);
                self.nodes[node].lifecycle = Lifecycle::Gone;
            }
        }
    }
}

/// Draws a jump that is usually near the timeouts, and sometimes longer than all of them.
fn draw_jump(random: &mut Random) -> u64 {
    let most = *random.pick(&[50_000, 400_000, 1_000_000, 30_000_000, CLOCK_JUMP_MAX]);
    random.between(1, most)
}
