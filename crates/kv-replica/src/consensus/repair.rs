//! The part of a repair that needs consensus: replacing the state with a snapshot, and restoring log entries.

use kv_state::jobs::ApplyJob;
use raft_core::{Input, LogIndex, Micros, NodeId, Quarantine, RoleKind};

use super::Consensus;
use crate::{
    io::{Outputs, ReplicaFailure},
    membership::is_only_voter,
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
    pub(super) quarantine: Option<Quarantine>,
    /// Whether all data that was set aside has been recovered.
    pub(super) is_recovered: bool,
    /// The last value of `is_recovered` that was reported.
    reported_recovered: bool,
}

impl Repair {
    pub(super) fn new(quarantine: Option<Quarantine>, is_recovered: bool) -> Self {
        Self { quarantine, is_recovered, reported_recovered: is_recovered, ..Self::default() }
    }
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

    pub(super) fn apply_remedies(&mut self, now: Micros, report: RepairReport) {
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

    /// Returns whether this node leads only to replicate its log. It does not know the quota.
    pub(super) fn leads_without_state(&self) -> bool {
        self.role.role == RoleKind::Leader && self.raft.is_state_lost()
    }

    fn other_members(&self) -> impl Iterator<Item = NodeId> {
        self.membership.nodes().keys().copied().filter(|id| *id != self.node_id)
    }

    /// Stops the node so that the next start replaces the engine. A node with the only copy keeps serving instead.
    pub(super) fn on_damage(&mut self, reason: String) {
        let status = self.raft.status();
        let is_only_copy =
            is_only_voter(status.membership, self.node_id) && status.base.index > LogIndex(0);
        if is_only_copy {
            self.repair.condition = Condition::Unreadable(reason);
        } else {
            self.fail(ReplicaFailure::Damaged { reason });
        }
    }

    /// Reports changes in whether the node has recovered all data that it lost.
    pub(super) fn report_recovered(&mut self, out: &mut Outputs<W>) {
        self.repair.is_recovered = match self.repair.quarantine {
            Some(_) => false,
            None => self.repair.is_recovered || self.applied.index >= self.raft.status().commit,
        };
        if self.repair.reported_recovered != self.repair.is_recovered {
            self.repair.reported_recovered = self.repair.is_recovered;
            out.is_whole = Some(self.repair.is_recovered);
        }
    }
}
