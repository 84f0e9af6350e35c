//! The part of a repair that needs consensus: replacing the state with a snapshot, and restoring log entries.

use kv_state::jobs::ApplyJob;
use raft_core::{Input, Micros, NodeId, RoleKind};

use super::Consensus;
use crate::{
    io::{Outputs, ReplicaFailure},
    repair::{Condition, Remedy, RepairReport, RepairStatus},
};

/// The progress of the repair, as far as consensus knows it.
#[derive(Debug, Default)]
pub(super) struct Repair {
    pub(super) condition: Condition,
    wants_flush: bool,
    /// The member from which a node without a state last requested a snapshot.
    donor: Option<NodeId>,
    /// Whether that member had a snapshot. It is then asked again, so that the transfer resumes.
    pub(super) is_donor_able: bool,
}

impl<W> Consensus<W> {
    /// Returns the input of [`Repairer::round`](crate::Repairer::round).
    #[must_use]
    pub fn repair_status(&self) -> RepairStatus {
        let status = self.raft.status();
        RepairStatus {
            peers: self.other_members().collect(),
            term: status.ballot.term,
            last: status.last,
            applied: self.applied.index,
            is_quarantined: status.quarantine.is_some(),
            is_receiving_snapshot: self.raft.is_receiving_snapshot() || self.raft.is_state_lost(),
        }
    }

    /// Processes the result of [`Repairer::round`](crate::Repairer::round), like an input.
    pub fn on_repair(&mut self, now: Micros, report: RepairReport) {
        self.now = self.now.max(now);
        self.repair.condition = report.condition;
        for remedy in report.remedies {
            match remedy {
                Remedy::Flush => {
                    self.repair.wants_flush = self.applied.durable < self.applied.index
                }
                Remedy::Snapshot(from) => {
                    // A leader that applies nothing responds to no write.
                    if self.raft.replace_state(now, from) && self.role.role == RoleKind::Leader {
                        let ticket = self.ticket();
                        self.step(now, Input::TransferLeader { ticket, to: None });
                    }
                }
                Remedy::Rebuild { reason } => self.fail(ReplicaFailure::Damaged { reason }),
                Remedy::Entries { prev, entries, lost_end } => {
                    self.raft.restore_log(prev, &entries, lost_end);
                }
            }
        }
    }

    /// Requests a flush for the repair, and a snapshot if the node has no state. The members are asked in turn, since
    /// any of them may be down, behind or damaged too.
    pub(super) fn continue_repair(&mut self, now: Micros, out: &mut Outputs<W>) {
        if std::mem::take(&mut self.repair.wants_flush) {
            out.apply.push(ApplyJob::Flush);
        }
        if !self.raft.is_state_lost() {
            return;
        }
        let Repair { donor, is_donor_able, .. } = self.repair;
        let next = self.other_members().find(|id| Some(*id) > donor);
        let next = donor.filter(|_| is_donor_able).or(next).or_else(|| self.other_members().next());
        if let Some(from) = next
            && self.raft.replace_state(now, from)
        {
            (self.repair.donor, self.repair.is_donor_able) = (Some(from), false);
        }
    }

    /// Returns whether this node leads only to replicate its log. It knows neither the feature level nor the quota.
    pub(super) fn leads_without_state(&self) -> bool {
        self.role.role == RoleKind::Leader && self.raft.is_state_lost()
    }

    fn other_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership.nodes().keys().copied().filter(|id| *id != self.node_id)
    }
}
