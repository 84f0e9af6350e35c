//! A new cluster begins at the highest level that is permitted, if all its members know it.
//!
//! Later an operator decides when the level rises, since no member can go back to an older release then. Nobody goes back to
//! one with a cluster of some minutes.

use std::time::Duration;

use kv_state::{FIRST_REVISION, jobs::Applied, level::Level};
use raft_core::Micros;
use tokio::time::timeout;

use crate::node::handle::shared::Shared;

/// How often a leader looks whether all members are connected.
const INTERVAL: Duration = Duration::from_millis(20);
/// How long a description of the node waits for the first level.
const PATIENCE: Duration = Duration::from_secs(1);
/// A cluster is new for so long.
const NEW_FOR_MS: u64 = 10 * 60 * 1_000;
/// Members that are there when a node starts have connected by then.
const SOON: Micros = Micros(10_000_000);

/// Says when the level of a new cluster is to be raised.
#[derive(Debug)]
pub(crate) struct Founding {
    /// See [`Shared::may_found`]; `false` once it is done.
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

/// Waits for the first level of a new cluster: who asked for the level before would be advised to finish an upgrade that
/// nobody has begun.
pub(crate) async fn settle(shared: &Shared) {
    // A node that was there before knows the level once it has applied its log. What that lacks is an upgrade.
    let may_rise = shared.may_found || shared.gate.applied().index < shared.log_end;
    if may_rise && shared.leadership.borrow().leader.is_some() {
        first_level(shared, PATIENCE).await;
    }
}

/// Waits while a new cluster is about to reach its first level.
pub(crate) async fn first_level(shared: &Shared, patience: Duration) {
    let (target, applied) = (shared.first_level(), shared.gate.applied());
    if is_under_way(target, target, shared.clock.now(), &applied) {
        let mut level = shared.level.subscribe();
        // It stays as it is while a member is missing.
        drop(timeout(patience, level.wait_for(|level| *level >= target)).await);
    }
}

#[cfg(test)]
mod tests {
    use raft_core::LogIndex;

    use super::*;

    fn applied(revision: u64, minutes: u64, level: Level) -> Applied {
        Applied {
            index: LogIndex(9),
            durable: LogIndex(0),
            revision,
            state_hash: 0,
            cluster_time_ms: minutes * 60_000,
            sessions: 0,
            oldest_revision: 1,
            level,
        }
    }

    #[test]
    fn a_new_cluster_is_raised_and_no_other() {
        let newest = Some(Level::NEWEST.get());
        let mut looks = 0;
        let mut look = |founding: &mut Founding, revision, minutes, level| {
            looks += 1;
            founding.due(Micros(looks * 1_000_000), &applied(revision, minutes, level))
        };
        let new = || Founding::new(true, Level::NEWEST);
        let mut first = new();
        assert_eq!(look(&mut first, 1, 60, Level::ONE), newest, "nothing was written");
        assert_eq!(look(&mut first, 5, 1, Level::ONE), newest, "a member comes later than a write");
        assert_eq!(look(&mut first, 5, 1, Level::NEWEST), None, "done");
        assert_eq!(look(&mut new(), 5, 60, Level::ONE), None, "an old cluster, a new disk");
        assert_eq!(look(&mut Founding::new(false, Level::NEWEST), 1, 0, Level::ONE), None);
    }

    #[test]
    fn a_write_comes_again_only_while_the_level_is_about_to_rise() {
        let (one, newest) = (Level::ONE, Level::NEWEST);
        let waits = |needed, target, seconds: u64, applied: &Applied| {
            is_under_way(needed, target, Micros(seconds * 1_000_000), applied)
        };
        assert!(waits(newest, newest, 1, &applied(1, 0, one)));
        assert!(!waits(newest, newest, 1, &applied(1, 0, newest)), "it has risen");
        assert!(!waits(newest, one, 1, &applied(1, 0, one)), "it shall not");
        assert!(!waits(newest, newest, 60, &applied(1, 0, one)), "a member does not know it");
        assert!(!waits(newest, newest, 1, &applied(5, 60, one)), "an old cluster");
    }
}
