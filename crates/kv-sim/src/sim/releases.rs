//! Mixed releases: in half of the runs, nodes are upgraded and downgraded during all other faults.
//!
//! A release is modelled by the newest feature level that it supports ([`Level`]): that of this release, or of a
//! future one. A node may change its release when it starts, and the operator raises the level in between. As after the
//! handshake of real nodes, two nodes are connected only if each supports the other's level.
//!
//! * I29: a node's level never decreases along its log, and its state is never above the level in `IDENTITY`.
//! * I30: a node halts for an unsupported level only if it was added, or changed its release, after the leader had
//!   checked support.

use std::collections::BTreeMap;
use std::path::Path;

use kv_replica::PeerProgram;
use kv_state::jobs::Applied;
use kv_state::level::{self, Level};
use lsm_store::vfs::MemVfs;
use raft_core::NodeId;

use super::Sabotage;
use super::decisions::{Feature, Withheld};
use super::node::{Lifecycle, node_id, position};
use super::plan::{Plan, PlannedTask, TaskKind};
use super::random::Random;
use super::world::World;

/// The newest level of a release that does not exist yet.
pub(super) const NEXT: Level = Level::NEWEST.next();

/// How often a start changes the release, per thousand.
const EXCHANGED: u64 = 400;

/// The path of a node's identity file.
const IDENTITY: &str = "/data/IDENTITY";

impl Plan {
    /// Mixes releases and raises the level in half of the runs. Uses its own generator, so that other runs are
    /// unaffected.
    pub(super) fn mix_releases(&mut self, seed: u64, withheld: &Withheld) {
        let mut random = Random::new(seed ^ 0x5245_4c45_4153_4553);
        if random.chance(500) || withheld.feature(Feature::Releases) {
            return;
        }
        self.releases = vec![Level::NEWEST, NEXT];
        self.mix.update = random.between(1, 4);
        let first = u32::try_from(self.tasks.len()).unwrap_or(u32::MAX);
        for number in first..first + u32::try_from(random.below(4)).unwrap_or(0) {
            let (at, seed) = (random.below(self.fault_time), random.any());
            if !withheld.task(number) {
                self.tasks.push(PlannedTask { at, kind: TaskKind::Raise, seed });
            }
        }
    }
}

impl World {
    /// Chooses the release that a node starts with next.
    pub(super) fn install(&mut self, node: usize) {
        if !self.plan.releases.is_empty()
            && (self.nodes[node].boot == 0 || self.random.chance(EXCHANGED))
        {
            self.nodes[node].program = *self.random.pick(&self.plan.releases);
        }
    }

    /// Upgrades every node to the newest release, as the last step of a rolling upgrade.
    pub(super) fn install_newest(&mut self) {
        let Some(newest) = self.plan.releases.iter().copied().max() else { return };
        self.plan.releases = vec![newest];
        for node in self.in_service() {
            if self.nodes[node].program == newest {
                continue;
            }
            if self.nodes[node].machine.is_some() {
                self.kill(node);
            }
            self.nodes[node].program = newest;
        }
    }

    /// Replaces the release of a node that halts, or does not start, because it does not support the cluster's level.
    pub(super) fn replace_program(&mut self, node: usize) {
        self.counts.programs_too_old += 1;
        let level = self.checkers.model.level();
        let knows = |program: &Level| program.get() >= level;
        self.nodes[node].program =
            self.plan.releases.iter().copied().filter(knows).min().unwrap_or(NEXT);
        self.start_later(node);
    }

    /// Checks I30 for a node that halts because of an unsupported level.
    pub(super) fn check_stopped_for_level(&mut self, node: usize) {
        let unknown = self.nodes[node].program.next();
        let (time, index) =
            self.raised_at.get(&unknown.get()).copied().unwrap_or((u64::MAX, u64::MAX));
        let was_member = self.checkers.committed_membership_at(index).contains(node_id(node));
        if was_member && self.nodes[node].started_at < time && self.checkers.enabled() {
            self.fail(format!(
                "I30: node {node} stops for level {unknown}, and ran already when that was raised"
            ));
        }
    }

    /// Returns whether a node's log may contain a level that its release does not support.
    pub(super) fn is_outdated(&self, node: usize) -> bool {
        let logged = self.raised_at.last_key_value().map_or(1, |(level, _at)| *level);
        self.nodes[node].program.get() < logged.max(self.checkers.model.level())
    }

    /// Returns whether each of two nodes supports the other's level.
    pub(super) fn admit_each_other(&self, one: usize, other: usize) -> bool {
        let (one, other) = (&self.nodes[one], &self.nodes[other]);
        one.program >= other.level && other.program >= one.level
    }

    /// Returns the delay of each copy of a message from `from` to `to`, or none if it is lost.
    pub(super) fn carry(&mut self, from: usize, to: usize) -> Vec<u64> {
        if !self.admit_each_other(from, to) {
            self.counts.not_admitted += 1;
            return Vec::new();
        }
        self.network.carry(self.now, from, to, &mut self.random)
    }

    /// Returns the releases of the peers that `node` is connected to.
    pub(super) fn programs(&self, node: usize) -> BTreeMap<NodeId, PeerProgram> {
        let members = self.checkers.membership().1.nodes().keys();
        let is_connected = |other: usize| {
            self.nodes.get(other).is_some_and(|it| it.machine.is_some())
                && !self.network.is_cut(node, other)
                && self.admit_each_other(node, other)
        };
        let describe = |id: &NodeId| {
            let peer = self.nodes.get(position(*id))?;
            let known =
                if self.sabotage == Sabotage::RaiseWithMemberAway { NEXT } else { peer.program };
            let release = known.release().to_owned();
            Some((*id, PeerProgram { release, levels: level::told(known, peer.level) }))
        };
        members
            .filter(|id| {
                is_connected(position(**id)) || self.sabotage == Sabotage::RaiseWithMemberAway
            })
            .filter_map(describe)
            .collect()
    }

    /// Checks I29 for a node's applied state. After a crash the state may predate the raise, until the later entries
    /// are known to be committed again.
    pub(super) fn check_level(&mut self, node: usize, applied: &Applied) {
        let (level, index) = (applied.level, applied.index);
        let (before, raised_at) = (self.nodes[node].level, self.nodes[node].raised_at);
        self.nodes[node].level = level;
        if level != before {
            self.nodes[node].raised_at = index;
        }
        if level < before && index >= raised_at {
            self.fail(format!("I29: the level of node {node} falls from {before} to {level}"));
        }
        // A damaged file may contain anything.
        if level > Level::ONE && self.nodes[node].lifecycle == Lifecycle::Intact {
            let named = named_level(&self.nodes[node].disk);
            if named < level.get() {
                self.fail(format!(
                    "I29: the state of node {node} is at level {level}, its IDENTITY names {named}"
                ));
            }
        }
    }

    /// Returns the contents of `IDENTITY` that a sabotaged node keeps until everything else is written.
    pub(super) fn identity_before(&self, node: usize) -> Option<Vec<u8>> {
        let late = self.sabotage == Sabotage::IdentityLast;
        late.then(|| self.nodes[node].disk.content(Path::new(IDENTITY)).ok()).flatten()
    }

    pub(super) fn put_identity_back(&mut self, node: usize, before: Option<Vec<u8>>) {
        if let Some(before) = before
            && let Err(error) = self.nodes[node].disk.replace(Path::new(IDENTITY), &before)
        {
            self.fail(format!("the sabotage of node {} fails: {error}", node_id(node)));
        }
    }
}

/// Returns the level in a disk's `IDENTITY`, or 1 if there is none.
fn named_level(disk: &MemVfs) -> u16 {
    let text = disk.content(Path::new(IDENTITY)).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let level = text.lines().find_map(|line| line.strip_prefix("level = ")?.parse().ok());
    level.unwrap_or(1)
}
