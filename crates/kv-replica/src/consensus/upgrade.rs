//! Raising the cluster's feature level.

use std::collections::BTreeMap;

use kv_state::level::Level;
use kv_types::WireError;
use raft_core::{NodeId, Raft, RoleKind};

use super::Consensus;
use crate::membership::levels::{PeerProgram, steps};

/// Enables the parts of the consensus protocol that every member supports at `level`.
pub(super) fn adopt_level(raft: &mut Raft, level: Level) {
    if level >= Level::FIVE {
        raft.enable_pair_quorums();
    }
}

/// The feature levels that this node knows of.
#[derive(Debug)]
pub(super) struct Levels<W> {
    /// The highest that it supports.
    pub(super) newest: Level,
    /// The level at startup, which the state machine may still be replaying its way up to.
    pub(super) at_start: Level,
    /// The levels to log, in order. The last level of a request carries its waiter.
    pub(super) raises: Vec<(Level, Option<W>)>,
}

impl<W> Consensus<W> {
    /// Queues the levels up to `to` for the next flush, provided that every member supports them.
    pub(super) fn raise_level(
        &mut self,
        to: u16,
        programs: &BTreeMap<NodeId, PeerProgram>,
        waiter: W,
    ) {
        let node = self.node_id.get();
        if self.role.role != RoleKind::Leader {
            let error = self.not_leader(self.role.leader);
            return self.rejected.push((waiter, error));
        }
        let (own, in_force) = ((self.node_id, self.levels.newest), self.applied.level);
        match steps(&self.membership, own, programs, in_force, to) {
            Ok((below, last)) => {
                self.levels.raises.extend(below.into_iter().map(|level| (level, None)));
                self.levels.raises.push((last, Some(waiter)));
            }
            Err(reason) => {
                let error = WireError::ChangeRefused { node, reason, retry_after_ms: 0 };
                self.rejected.push((waiter, error));
            }
        }
    }
}
