//! Raising the cluster's feature level.

use std::collections::BTreeMap;

use kv_types::WireError;
use raft_core::{NodeId, RoleKind};

use super::Consensus;
use crate::membership::levels::{PeerProgram, steps};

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
        let (own, in_force) = ((self.node_id, self.newest_level), self.applied.level);
        match steps(&self.membership, own, programs, in_force, to) {
            Ok((below, last)) => {
                self.level_raises.extend(below.into_iter().map(|level| (level, None)));
                self.level_raises.push((last, Some(waiter)));
            }
            Err(reason) => {
                let error = WireError::ChangeRefused { node, reason, retry_after_ms: 0 };
                self.rejected.push((waiter, error));
            }
        }
    }
}
