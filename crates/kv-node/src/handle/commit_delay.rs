//! [`CommitDelay`]: whether the leader's entries commit in time, and which members hold them up.

use std::time::Duration;

use kv_replica::Consensus;
use kv_types::Fault;

/// The state of a leader's uncommitted entries. A follower has the default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitDelay {
    /// The age of the oldest uncommitted entry.
    pub(crate) age: Duration,
    /// Whether that exceeds `raft.disk-stall`.
    is_overdue: bool,
    pub(super) is_shedding_writes: bool,
    /// Whether writes are rejected because a follower is full, and the voters with space do not all respond.
    pub(super) lacks_space: bool,
}

impl CommitDelay {
    pub(crate) fn of<W>(consensus: &Consensus<W>, stall: Duration) -> Self {
        let age = consensus.uncommitted_age();
        let lacks_space = matches!(
            consensus.full_error(),
            Some(Fault::DiskFull { node, .. }) if node != consensus.status().node_id
        );
        Self {
            age,
            is_overdue: age > stall,
            is_shedding_writes: consensus.is_shedding_writes(),
            lacks_space,
        }
    }

    pub(super) const fn fails_writes(self) -> bool {
        self.is_overdue || self.is_shedding_writes
    }
}
