//! Status reporting for [`Consensus`].

use std::{sync::Arc, time::Duration};

use raft_core::{LogIndex, Raft, RoleKind};

use super::Consensus;
use crate::{consensus::status::ReplicaStatus, io::ReplicaFailure, repair::Condition};

impl<W> Consensus<W> {
    /// Returns the replica's status. Allocates, so avoid calling it per request.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let raft = self.raft.status();
        ReplicaStatus {
            node_id: self.node_id,
            cluster_id: self.cluster_id,
            role: if self.failure.is_some() { RoleKind::Halted } else { raft.role },
            term: raft.ballot.term,
            leader: raft.leader,
            last_index: raft.last.index,
            durable_index: raft.durable,
            commit_index: raft.commit,
            applied: self.applied,
            membership: Arc::clone(&self.membership),
            elections: raft.counters.elections,
            role_changes: self.role_changes,
            waiting_proposals: self.proposals.len(),
            waiting_reads: self.reads.len(),
            failure: self.failure.as_ref().map(ToString::to_string),
            quarantine: self.repair.quarantine,
            is_whole: self.repair.is_recovered && self.repair.condition != Condition::Repairing,
            lease_until: raft.lease_until,
            space: self.disk.space,
            is_over_quota: self.disk.quota.exceeded().is_some()
                || self.disk.imposed_limit.is_some(),
            damage: match &self.repair.condition {
                Condition::Unreadable(reason) => Some(reason.clone()),
                Condition::Intact | Condition::Repairing => None,
            },
            is_stalled: self.raft.is_apply_stalled()
                || raft
                    .oldest_write_at
                    .is_some_and(|at| at.after(self.disk.persist_stall) < self.now),
        }
    }

    /// Returns the age of the oldest uncommitted entry while this node leads, and otherwise zero.
    #[must_use]
    pub fn uncommitted_age(&self) -> Duration {
        self.raft.uncommitted_since().map(|since| self.now.since(since)).unwrap_or_default()
    }

    /// Returns whether this leader has just rejected a write, because its links cannot carry the load.
    #[must_use]
    pub fn is_shedding_writes(&self) -> bool {
        let is_recent = |at| self.now.since(at) < 2 * self.disk.persist_stall;
        self.raft.proposal_capacity().is_some() && self.proposals.shed_at.is_some_and(is_recent)
    }

    /// Returns the replication progress of each peer while this node leads.
    #[must_use]
    pub fn peers(&self) -> Vec<raft_core::PeerStatus> {
        self.raft.status().peers
    }

    /// Returns the argument of [`LogWriter::note_commit`](raft_log::LogWriter::note_commit).
    #[must_use]
    pub fn durable_commit(&self) -> LogIndex {
        self.raft.durable_commit()
    }

    /// See [`Raft::has_committed`].
    #[must_use]
    pub fn has_committed(&self, pos: raft_core::LogPos) -> Option<bool> {
        self.raft.has_committed(pos)
    }

    /// Stops consensus. The next flush fails the waiting callers, and reports `failure`.
    pub fn abort(&mut self, failure: ReplicaFailure) {
        self.fail(failure);
    }

    pub(crate) const fn core(&self) -> &Raft {
        &self.raft
    }

    /// Returns the core, for inputs that complete no caller's request. The next flush performs their effects.
    pub(crate) const fn core_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }
}
