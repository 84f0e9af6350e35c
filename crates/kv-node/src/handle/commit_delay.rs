//! [`CommitDelay`]: whether the leader's entries commit in time, and which members hold them up.

use std::time::Duration;

use kv_replica::Consensus;
use kv_types::Fault;

use super::work::Replica;

/// The state of a leader's uncommitted entries. A follower has the default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitDelay {
    /// The age of the oldest uncommitted entry.
    pub(crate) age: Duration,
    /// Whether that exceeds `raft.disk-stall`.
    is_overdue: bool,
    is_shedding_writes: bool,
    /// Whether writes are rejected because a follower is full, and the voters with space do not all respond.
    lacks_space: bool,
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

    const fn fails_writes(self) -> bool {
        self.is_overdue || self.is_shedding_writes
    }
}

impl Replica {
    /// Returns the voters that writes fail for want of: they lack the oldest uncommitted entry, or are silent while others are
    /// full.
    pub(crate) fn blocking_voters(&self) -> impl Iterator<Item = u64> {
        let (status, commits) = (&self.status, self.commits);
        let lacking = self.peers.iter().filter(move |peer| {
            commits.fails_writes() && peer.matched <= status.commit_index
                || commits.lacks_space && !peer.is_heard
        });
        lacking.filter(|peer| status.membership.is_voter(peer.id)).map(|peer| peer.id.get())
    }

    /// Describes the delay and its remedy, if writes fail because of it.
    pub(crate) fn commit_problem(&self) -> Option<String> {
        if !self.commits.fails_writes() {
            return None;
        }
        let ids = Vec::from_iter(self.blocking_voters().map(|id| id.to_string()));
        let awaited = match ids.as_slice() {
            [] => "this node's disk".to_owned(),
            [id] => format!("node {id}"),
            ids => format!("nodes {}", ids.join(", ")),
        };
        let (effect, remedy) = match self.commits.is_shedding_writes {
            true => (
                ", so some writes are rejected",
                "write less, or give the links between the nodes more bandwidth",
            ),
            false => ("", "check the disks of the voters, and the links between them"),
        };
        let age = self.commits.age.as_secs_f64();
        Some(format!(
            "the oldest uncommitted entry has waited {age:.1} s for {awaited}{effect}: {remedy}"
        ))
    }
}
