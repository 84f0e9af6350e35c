//! Raises a new cluster to the highest permitted feature level, if all its members support it.
//!
//! In an established cluster that is the operator's decision, because it rules out downgrades. A cluster that is only
//! minutes old has no need for one.

use std::time::Duration;

use kv_state::{FIRST_REVISION, jobs::Applied, level::Level};
use raft_core::{Membership, Micros};

/// The interval at which the leader tries to raise the level.
const INTERVAL: Duration = Duration::from_millis(20);
/// The age up to which a cluster counts as new.
const NEW_FOR_MS: u64 = 10 * 60 * 1_000;
/// The uptime by which all running members are expected to have connected.
const STARTUP_WINDOW: Micros = Micros(10_000_000);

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

    /// Returns the level to propose, if the cluster is new and an attempt is due.
    pub(crate) fn due(
        &mut self,
        now: Micros,
        applied: &Applied,
        members: &Membership,
    ) -> Option<u16> {
        // Such a cluster was bootstrapped from `node.peers`. Any leader raises its level, however late.
        let is_named = applied.level < Level::FOUR && !members.attributes().is_empty();
        if !(self.is_new || is_named) || now < self.next_check {
            return None;
        }
        self.next_check = now.after(INTERVAL);
        if is_named {
            return Some(Level::FOUR.get());
        }
        self.is_new = applied.level < self.target && is_young(applied);
        self.is_new.then_some(self.target.get())
    }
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
