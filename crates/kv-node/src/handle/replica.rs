//! [`Replica`]: the status that consensus reports.

use kv_replica::ReplicaStatus;

use super::commit_delay::CommitDelay;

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

/// The status that consensus reports.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The state of the replica.
    pub status: ReplicaStatus,
    /// The replication progress of the peers, if this node is the leader.
    pub(crate) peers: Vec<raft_core::PeerStatus>,
    pub(crate) leases: usize,
    pub(crate) commits: CommitDelay,
}
