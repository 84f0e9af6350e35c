//! A new cluster begins at the highest level that is permitted, if all its members know it.
//!
//! Later an operator decides when the level rises, since no member can go back to an older release then. Nobody goes back to
//! one with a cluster of some minutes.

use std::time::Duration;

use kv_state::{FIRST_REVISION, jobs::Applied, level::Level};
use raft_core::Micros;

/// How often a leader looks whether all members are connected.
const INTERVAL: Duration = Duration::from_millis(20);
/// A cluster is new for so long.
const NEW_FOR_MS: u64 = 10 * 60 * 1_000;
/// Members that are there when a node starts have connected by then.
const SOON: Micros = Micros(10_000_000);

/// Says when the level of a new cluster is to be raised.
#[derive(Debug)]
pub(crate) struct Founding {
    /// See `LocalNode::may_bootstrap`; `false` once it is done.
    is_new: bool,
    /// What its level shall be.
    target: Level,
    next_look: Micros,
}

impl Founding {
    pub(crate) const fn new(is_new: bool, target: Level) -> Self {
        Self { is_new, target, next_look: Micros(0) }
    }

    /// The level to raise the cluster to, if it is new.
    pub(crate) fn due(&mut self, now: Micros, applied: &Applied) -> Option<u16> {
        if !self.is_new || now < self.next_look {
            return None;
        }
        self.next_look = now.after(INTERVAL);
        self.is_new = applied.level < self.target && is_young(applied);
        self.is_new.then_some(self.target.get())
    }
}

/// Whether nobody has used the cluster for long.
fn is_young(applied: &Applied) -> bool {
    applied.revision == FIRST_REVISION || applied.cluster_time_ms < NEW_FOR_MS
}

/// Whether a new cluster is about to reach a level that is `needed`.
pub(crate) fn is_under_way(
    needed: Level,
    target: Level,
    uptime: Micros,
    applied: &Applied,
) -> bool {
    applied.level < needed && needed <= target && uptime < SOON && is_young(applied)
}
