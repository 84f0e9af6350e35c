//! The faults of a fleet, and their budget.
//!
//! Only a minority of the machines may have lost data at a time. A disk is only rolled back if that can be detected: the
//! image has no id, or every other member has been connected to a later state of its node for a while. This is judged
//! from the connections, not from what the members have recorded, so a member that fails to record is found out.

use std::collections::BTreeMap;

use lsm_store::vfs::{CrashPolicy, MemVfs};
use raft_core::{NodeId, RoleKind};

use super::member::Member;
use super::{Event, Fleet, Process};

/// The time in microseconds within which a member records the progress of a connected peer.
const RECORDING_TIME: u64 = 2_200_000;
/// The number of images that are kept of a machine, including its first.
const IMAGES_MAX: usize = 3;

/// The kinds of faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Crash,
    Restart,
    CrashLeader,
    CrashAll,
    Isolate,
    CutOneWay,
    Stray,
    Wipe,
    TakeImage,
    RollBack,
}

/// The progress of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Sighting {
    boot: u64,
    /// The last index that is committed and durable, or for an image the last that it may have.
    index: u64,
}

/// A copy of a disk, as after a power loss.
#[derive(Debug)]
pub(super) struct Image {
    disk: MemVfs,
    /// Its node and that node's progress, unless it has no id.
    node: Option<(NodeId, Sighting)>,
    sightings: BTreeMap<NodeId, Sighting>,
}

impl Fleet {
    /// Draws the kinds of faults of a run, each as often as its weight.
    pub(super) fn draw_faults(&mut self) -> Vec<Fault> {
        use Fault::{
            Crash, CrashAll, CrashLeader, CutOneWay, Isolate, Restart, RollBack, Stray, TakeImage,
            Wipe,
        };
        let mut faults =
            self.random.subset(&[Crash, CrashLeader, CrashAll, Isolate, CutOneWay, Stray, Wipe]);
        faults.extend([Restart, TakeImage, TakeImage, RollBack, RollBack, RollBack]);
        faults
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        let (at, length) = (self.random.index(self.listed), self.random.between(20_000, 2_500_000));
        self.log(|| format!("fault: {fault:?} at machine {at} for {length}"));
        match fault {
            Fault::Crash => self.crash(at, length),
            Fault::Restart => self.crash(at, length / 20),
            Fault::CrashLeader => self.crash_leaders(length),
            Fault::CrashAll => (0..self.listed).for_each(|at| {
                let length = self.random.below(length);
                self.crash(at, length);
            }),
            Fault::Isolate => self.isolate(at, length),
            Fault::CutOneWay => {
                let to = self.random.index(self.listed);
                self.cuts.insert((at, to), self.now + length);
            }
            Fault::Stray if self.ledger.committed() > 0 => self.start(self.listed, false),
            Fault::Wipe if self.may_lose(at) => {
                let (disk, sightings) = (MemVfs::new(self.random.any()), BTreeMap::new());
                self.replace_disk(at, Image { disk, node: None, sightings });
            }
            Fault::TakeImage => self.take_image(at),
            Fault::RollBack if self.may_lose(at) => self.roll_back(at, length),
            Fault::Stray | Fault::Wipe | Fault::RollBack => {}
        }
    }

    /// Cuts the power of a machine, and starts it again after `length`.
    fn crash(&mut self, at: usize, length: u64) {
        self.stop(at);
        let policy = *self.random.pick(&CrashPolicy::ALL);
        self.machines[at].disk.crash(policy, self.random.any());
        self.schedule(length, self.pid(at), Event::Start { is_removed: false });
    }

    fn crash_leaders(&mut self, length: u64) {
        for at in 0..self.listed {
            if self.member(at).is_some_and(|it| it.status().role == RoleKind::Leader) {
                self.crash(at, length);
            }
        }
    }

    fn isolate(&mut self, at: usize, length: u64) {
        for other in 0..self.machines.len() {
            self.cuts.extend([(at, other), (other, at)].map(|link| (link, self.now + length)));
        }
    }

    fn take_image(&mut self, at: usize) {
        let machine = &self.machines[at];
        let node = match &machine.process {
            Process::Member(member) => {
                let index = member.status().last_index.0;
                Some((member.id(), Sighting { boot: machine.boot, index }))
            }
            Process::Seeking(seeking) if seeking.is_empty() => None,
            Process::Seeking(_) | Process::Down => return,
        };
        let (disk, sightings) = (machine.disk.fork(), machine.sightings.clone());
        disk.crash(CrashPolicy::LOSE_UNSYNCED, 0);
        let images = &mut self.machines[at].images;
        if images.len() == IMAGES_MAX {
            images.remove(1);
        }
        images.push(Image { disk, node, sightings });
    }

    /// Restores an image, often at the worst moment: another machine has just missed some writes, and the leader fails.
    fn roll_back(&mut self, at: usize, length: u64) {
        if self.machines[at].images.is_empty() {
            return;
        }
        let chosen = self.random.index(self.machines[at].images.len());
        let is_ill_timed = self.random.chance(500);
        if is_ill_timed {
            for _ in 0..self.listed / 2 {
                let stale = self.random.index(self.listed);
                self.isolate(stale, 4 * super::TICK);
            }
            for _ in 0..4 {
                self.write();
                self.tick();
            }
        }
        let image = &self.machines[at].images[chosen];
        if !self.is_detectable(at, image) {
            return;
        }
        self.counts.rollbacks += 1;
        let (disk, sightings, node) = (image.disk.fork(), image.sightings.clone(), image.node);
        self.log(|| format!("machine {at} is rolled back to {node:?}"));
        self.replace_disk(at, Image { disk, node, sightings });
        if is_ill_timed {
            self.crash_leaders(length);
        }
    }

    fn replace_disk(&mut self, at: usize, image: Image) {
        let length = self.random.below(300_000);
        self.crash(at, length);
        let machine = &mut self.machines[at];
        (machine.disk, machine.sightings) = (image.disk, image.sightings);
        (machine.is_lost, machine.was_rolled_back) = (true, image.node.is_some());
    }

    fn may_lose(&self, at: usize) -> bool {
        let lost = (0..self.listed).filter(|it| *it == at || self.machines[*it].is_lost);
        2 * lost.count() < self.listed
    }

    fn is_detectable(&self, at: usize, image: &Image) -> bool {
        let Some((id, copied)) = image.node else { return true };
        let knows = |witness: usize| {
            let seen = self.machines[witness].sightings.get(&id);
            seen.is_some_and(|it| it.boot > copied.boot || it.index > copied.index)
                || self.member(witness).is_some_and(|it| it.knows_removed(id))
        };
        (0..self.listed).filter(|it| *it != at).all(knows)
    }

    /// Returns whether a member is a voter that lacks no more than the latest writes.
    pub(super) fn is_recovered(&self, member: &Member) -> bool {
        let status = member.status();
        self.ledger.is_voter(member.id())
            && status.quarantine.is_none()
            && status.applied.index.0 + 3 >= self.ledger.committed()
    }

    /// Records what the members must know of each other by now, and which machines count as intact again.
    pub(super) fn update_budget(&mut self) {
        for (witness, peer) in (0..self.listed)
            .flat_map(|it| (0..self.listed).map(move |to| (it, to)))
            .collect::<Vec<_>>()
        {
            let is_connected =
                witness != peer && self.accepts(witness, peer) && self.accepts(peer, witness);
            let member = self.member(peer).filter(|it| is_connected && self.is_recovered(it));
            let Some((id, status)) = member.map(|it| (it.id(), it.status())) else {
                self.contacts.remove(&(witness, peer));
                continue;
            };
            let index = status.commit_index.min(status.durable_index).0;
            let current = (
                self.now,
                self.machines[witness].boot,
                Sighting { boot: self.machines[peer].boot, index },
            );
            let contact = self.contacts.entry((witness, peer)).or_insert(current);
            let (since, witness_boot, sighting) = *contact;
            if (witness_boot, sighting.boot) != (current.1, current.2.boot) {
                *contact = current;
            } else if self.now >= since + RECORDING_TIME {
                *contact = current;
                self.machines[witness].sightings.insert(id, sighting);
            }
        }
        for at in 0..self.listed {
            let Some(member) = self.member(at).filter(|it| self.is_recovered(it)) else { continue };
            let is_seen = |witness: usize| {
                let seen = self.machines[witness].sightings.get(&member.id());
                witness == at || seen.is_some_and(|it| it.boot == self.machines[at].boot)
            };
            // Until then, a peer may still reveal the rollback.
            if !self.machines[at].was_rolled_back || (0..self.listed).all(is_seen) {
                self.machines[at].is_lost = false;
            }
        }
    }
}
