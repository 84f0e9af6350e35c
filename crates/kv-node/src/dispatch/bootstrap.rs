//! Raises a new cluster to the highest permitted feature level that all its members support.
//!
//! In an established cluster that is the operator's decision, because it rules out downgrades. A cluster that is only
//! minutes old has no need for one.

use std::{collections::BTreeMap, time::Duration};

use kv_replica::PeerProgram;
use kv_state::{FIRST_REVISION, jobs::Applied, level::Level};
use raft_core::{Membership, Micros, NodeId};

/// The interval at which the leader tries to raise the level.
const INTERVAL: Duration = Duration::from_millis(20);
/// The age up to which a cluster counts as new.
const NEW_FOR_MS: u64 = 10 * 60 * 1_000;
/// The uptime by which all running members are expected to have connected.
const STARTUP_WINDOW: Micros = Micros(10_000_000);
/// The tolerance when a node compares its uptime with the age of the cluster, which other nodes have measured.
const AGE_TOLERANCE_MS: u64 = 1_000;

/// The level that clients wait for in a new cluster. Later levels change nothing that a client can request.
///
/// It is also the level of the first release with named members, so a majority of those reaches it without the rest.
pub const CLIENT_LEVEL: Level = Level::FOUR;

/// The schedule for raising the feature level of a new cluster.
#[derive(Debug)]
pub(crate) struct Bootstrap {
    /// Initially `LocalNode::may_bootstrap`; `false` once there is nothing left to do.
    is_new: bool,
    /// The feature level to reach.
    target: Level,
    next_check: Micros,
}

impl Bootstrap {
    pub(crate) const fn new(is_new: bool, target: Level) -> Self {
        Self { is_new, target, next_check: Micros(0) }
    }

    /// Returns the level to propose, if the cluster is new and an attempt is due. `programs` returns the connected peers.
    pub(crate) fn due(
        &mut self,
        now: Micros,
        applied: &Applied,
        members: &Membership,
        programs: impl FnOnce() -> BTreeMap<NodeId, PeerProgram>,
    ) -> Option<u16> {
        // Such a cluster was bootstrapped from `node.peers`. Any leader raises its level, however late.
        let is_named = applied.level < CLIENT_LEVEL && !members.attributes().is_empty();
        if !(self.is_new || is_named) || now < self.next_check {
            return None;
        }
        self.next_check = now.after(INTERVAL);
        let common = common_level(members, &programs()).map(|level| level.min(self.target.get()));
        if is_named {
            return Some(common.unwrap_or(0).max(CLIENT_LEVEL.get()));
        }
        // A node whose disk was emptied starts like an initial member, but the cluster is older than its process.
        let saw_creation = applied.cluster_time_ms <= now.0 / 1_000 + AGE_TOLERANCE_MS;
        let goal = common.unwrap_or(self.target.get());
        self.is_new = applied.level.get() < goal && is_young(applied) && saw_creation;
        common.filter(|_| self.is_new)
    }
}

/// Returns the highest level that all other members support, or `None` while one of them is not connected.
fn common_level(members: &Membership, programs: &BTreeMap<NodeId, PeerProgram>) -> Option<u16> {
    let connected = members.nodes().keys().filter_map(|id| programs.get(id));
    let levels: Vec<u16> = connected.map(|program| program.levels.highest).collect();
    let is_complete = levels.len() + 1 >= members.nodes().len();
    is_complete.then(|| levels.into_iter().min().unwrap_or(u16::MAX))
}

/// Returns whether the cluster is unused or was created recently.
fn is_young(applied: &Applied) -> bool {
    applied.revision == FIRST_REVISION || applied.cluster_time_ms < NEW_FOR_MS
}

/// Returns whether a new cluster is about to reach the level `needed`.
pub(crate) fn is_in_progress(
    needed: Level,
    target: Level,
    uptime: Micros,
    applied: &Applied,
) -> bool {
    applied.level < needed && needed <= target && uptime < STARTUP_WINDOW && is_young(applied)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kv_state::level;
    use raft_core::{NodeInfo, Voters};

    use super::*;

    const UPTIME: Micros = Micros(5_000_000);

    /// Returns what node 1 of three proposes, given the newest level of each connected peer.
    fn propose(bootstrap: &mut Bootstrap, level: Level, age_ms: u64, peers: &[u16]) -> Option<u16> {
        let ids = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
        let info =
            NodeInfo { peer_addr: "h:1".into(), client_addr: "h:2".into(), storage_id: None };
        let (voters, nodes) = (Voters::Uniform(ids.into()), ids.map(|id| (id, info.clone())));
        let members =
            Membership::from_parts(voters, BTreeSet::new(), BTreeSet::new(), nodes.into(), ids[2]);
        let program = |highest: &u16| PeerProgram {
            release: String::new(),
            levels: level::told(Level::new(*highest).unwrap(), Level::ONE),
        };
        let programs = || ids[1..].iter().copied().zip(peers.iter().map(program)).collect();
        let applied = Applied { level, cluster_time_ms: age_ms, revision: 9, ..Applied::default() };
        bootstrap.next_check = Micros(0);
        bootstrap.due(UPTIME, &applied, &members.unwrap(), programs)
    }

    #[test]
    fn new_cluster_waits_for_all_members() {
        let mut bootstrap = Bootstrap::new(true, Level::FIVE);
        assert_eq!(propose(&mut bootstrap, Level::ONE, 100, &[5]), None);
        assert_eq!(propose(&mut bootstrap, Level::ONE, 100, &[5, 6]), Some(5));
        assert_eq!(propose(&mut Bootstrap::new(true, Level::TWO), Level::ONE, 0, &[5, 5]), Some(2));
    }

    #[test]
    fn mixed_cluster_stays_at_the_common_level() {
        let mut bootstrap = Bootstrap::new(true, Level::FIVE);
        assert_eq!(propose(&mut bootstrap, Level::ONE, 100, &[5, 4]), Some(4));
        assert_eq!(propose(&mut bootstrap, Level::FOUR, 200, &[5, 4]), None);
        assert_eq!(propose(&mut bootstrap, Level::FOUR, 300, &[5, 5]), None, "it was upgraded");
    }

    #[test]
    fn neither_restarted_nor_emptied_node_finishes_an_upgrade() {
        let mut restarted = Bootstrap::new(false, Level::FIVE);
        assert_eq!(propose(&mut restarted, Level::FOUR, 100, &[5, 5]), None);
        let mut emptied = Bootstrap::new(true, Level::FIVE);
        assert_eq!(propose(&mut emptied, Level::FOUR, 60_000, &[5, 5]), None);
    }
}
