//! Links with limited bandwidth.
//!
//! In a quarter of the runs, one node is behind such links while faults are injected. Heartbeats then overtake appends by
//! seconds, and snapshots take long enough for the log to be compacted meanwhile. These runs also check:
//! * L15: a member behind a slow link catches up while writes continue, with at most one snapshot and no election.

use raft_core::{Compaction, Voters};

use super::decisions::{Feature, Withheld};
use super::plan::Plan;
use super::put;
use super::random::Random;
use super::world::World;

/// In microseconds.
const SECOND: u64 = 1_000_000;

/// The time within which the member must catch up: several times what the largest store of a run needs.
pub(super) const TIMEOUT: u64 = 240 * SECOND;

/// The size of a value. With its message, it fits the smallest limit on unapplied entries.
const VALUE_BYTES: usize = 1_000;

/// The writes that the member misses.
const MISSED_WRITES: u64 = 40;

impl Plan {
    pub(super) fn add_slow_link(&mut self, seed: u64, withheld: &Withheld) {
        let mut random = Random::new(seed ^ 0x534c_4f57_4c49_4e4b);
        if random.chance(250) && !withheld.feature(Feature::OddLinks) {
            let nodes: Vec<_> = (0..self.nodes).collect();
            self.slow_link = Some((*random.pick(&nodes), *random.pick(&[20_000, 60_000, 250_000])));
        }
    }
}

impl World {
    pub(super) fn lift_slow_link(&mut self) {
        if let Some((node, _)) = self.plan.slow_link {
            self.network.set_bandwidth(node, None);
        }
    }

    /// Checks L15 in a cluster that has recovered from all faults.
    pub(super) fn check_slow_link(&mut self) {
        let (Some((_, bandwidth)), Some(leader)) = (self.plan.slow_link, self.leader()) else {
            return;
        };
        let voters = self.checkers.membership().1.voters();
        let can_spare_one = matches!(voters, Voters::Uniform(voters) if voters.len() > 2);
        let member = self.members().into_iter().find(|node| *node != leader);
        let Some(member) = member.filter(|_| can_spare_one && self.failure.is_none()) else {
            return;
        };
        self.counts.slow_link_drills += 1;
        self.trace
            .line(self.now, || format!("drill: node {member} gets {bandwidth} bytes a second"));
        let (terms, snapshots) = (self.checkers.terms_led(), self.counts.snapshots_received);
        self.kill(member);
        (0..MISSED_WRITES).for_each(|number| self.write_noise(leader, number));
        self.network.set_bandwidth(member, Some(bandwidth));
        self.start(member);
        let has_caught_up = self.write_until_caught_up(leader, member, bandwidth);
        self.network.set_bandwidth(member, None);
        let elections = self.checkers.terms_led() - terms;
        let snapshots = self.counts.snapshots_received - snapshots;
        // With such a limit, a single write in flight entitles the leader to drop the log of a member that has caught up.
        let retains_writes = |it: Compaction| it.lag_bytes_max > 2 * VALUE_BYTES as u64;
        let is_repeated = snapshots > 1 && self.plan.raft.compaction.is_none_or(retains_writes);
        if !has_caught_up || elections > 0 || is_repeated {
            let outcome = if has_caught_up { "catches up" } else { "does not catch up" };
            self.fail(format!(
                "L15: at {bandwidth} bytes a second, node {member} {outcome}, with {elections} elections and \
                 {snapshots} snapshots"
            ));
        }
    }

    /// Writes at a fifth of `bandwidth` until `member` has everything.
    fn write_until_caught_up(&mut self, leader: usize, member: usize, bandwidth: u64) -> bool {
        let (deadline, pause) = (self.now + TIMEOUT, 5 * VALUE_BYTES as u64 * SECOND / bandwidth);
        let mut number = MISSED_WRITES;
        while self.now < deadline && self.failure.is_none() {
            self.write_noise(leader, number);
            number += 1;
            let committed = self.status(leader).map(|status| status.commit_index);
            self.run_for(pause);
            if self.status(member).map(|status| status.applied.index) >= committed {
                return true;
            }
        }
        false
    }

    /// Returns a value that compresses badly.
    pub(super) fn noise(&mut self, bytes: usize) -> String {
        (0..bytes / 16).map(|_| format!("{:016x}", self.random.any())).collect()
    }

    fn write_noise(&mut self, leader: usize, number: u64) {
        let request = put(&format!("slow-{}", number % MISSED_WRITES), &self.noise(VALUE_BYTES));
        if self.execute(leader, &request, 15 * SECOND).is_none() {
            self.fail(format!("L15: node {leader} takes no write while a member is behind"));
        }
    }
}
