//! Raising the cluster's feature level.

use std::collections::BTreeMap;

use kv_state::{command, level::Level};
use kv_types::Fault;
use raft_core::{Micros, NodeId, Raft, RoleKind, Status, Term};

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
    /// The last term in which it has logged the steps to the baseline.
    pub(super) baseline_logged_in: Option<Term>,
    /// The requests to raise it, until the next flush.
    pub(super) raises: Vec<Raise<W>>,
}

/// A request to raise the level, with the releases that the peers ran at that time.
#[derive(Debug)]
pub(super) struct Raise<W> {
    pub(super) to: u16,
    pub(super) programs: BTreeMap<NodeId, PeerProgram>,
    pub(super) waiter: W,
}

impl<W> Consensus<W> {
    /// Logs the steps to [`Level::BASELINE`] as a leader's first commands, so that all others take effect at that level.
    ///
    /// An earlier leader may have logged them already. A second copy has no effect. Returns `false` if the core has
    /// refused them, and other commands must wait.
    pub(super) fn log_baseline(&mut self, now: Micros) -> bool {
        if self.applied.level >= Level::BASELINE {
            return true;
        }
        // The core may have won an election since the last flush.
        let Status { role, ballot, last, .. } = self.raft.status();
        if role != RoleKind::Leader
            || self.levels.baseline_logged_in == Some(ballot.term)
            || self.raft.is_state_lost()
        {
            return true;
        }
        let stamp_ms = self.stamp_ms(now);
        let steps = self.applied.level.steps_to(Level::BASELINE).map(command::raise_level);
        self.propose_internal(now, stamp_ms, steps, None);
        let is_logged = self.raft.status().last != last;
        self.levels.baseline_logged_in = is_logged.then_some(ballot.term);
        is_logged
    }

    /// Returns the levels to log now, in order, and rejects the requests for a level that some member does not support.
    /// The last level of a request carries its waiter.
    pub(super) fn take_level_raises(&mut self) -> Vec<(Level, Option<W>)> {
        let mut levels = Vec::new();
        for Raise { to, programs, waiter } in std::mem::take(&mut self.levels.raises) {
            if self.role.role != RoleKind::Leader {
                let error = self.not_leader(self.role.leader);
                self.rejected.push((waiter, error));
                continue;
            }
            // Only the core knows of a member that was added since the last flush, and whose entry precedes these.
            let membership = self.raft.status().membership;
            let own = (self.node_id, self.levels.newest);
            match steps(membership, own, &programs, self.applied.level, to) {
                Ok((below, last)) => {
                    levels.extend(below.into_iter().map(|level| (level, None)));
                    levels.push((last, Some(waiter)));
                }
                Err(reason) => {
                    let node = self.node_id;
                    let error =
                        Fault::ChangeRefused { node, reason: reason.into(), retry_after_ms: 0 };
                    self.rejected.push((waiter, error));
                }
            }
        }
        levels
    }
}
