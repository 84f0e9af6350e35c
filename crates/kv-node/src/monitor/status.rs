//! Builds the status of a node from its replica, links and counters.

use std::{collections::BTreeSet, time::Duration};

use kv_replica::{ReplicaStatus, WARN_PERCENT};
use kv_telemetry::alarms::{Kind, quota_exceeded};
use kv_types::{AlarmKind, ClusterAlarm, NodeStatus, PeerStatus, Role, StorageState};
use raft_core::{NodeId, Quarantine, RoleKind};
use raft_rpc::LinkStatus;
use tokio::sync::oneshot;

use crate::{
    base::inbox::{Class, Load},
    handle::{replica::Replica, work::Work},
    monitor::Monitor,
};

/// The time to wait for consensus before falling back to the last known status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The node counts as stalled if consensus has not run for this long. The health sampler wakes it every second.
const STALLED_AFTER: Duration = Duration::from_secs(3);

impl Monitor {
    /// Returns the free disk space. The system call does not wait for the disk.
    pub(crate) fn disk_free(&self) -> Option<u64> {
        self.local.vfs.free_space(&self.local.data_dir).ok()
    }

    /// Returns whether the free disk space was above the reserve in the last status.
    pub(crate) fn has_disk_space(&self) -> bool {
        self.last_status.lock().status.space.is_none()
    }

    /// Returns the current status. This also works without a leader, and after the replica has stopped.
    pub async fn status(&self) -> NodeStatus {
        self.describe(&self.replica_status().await.status)
    }

    /// Queries consensus for its status, and falls back to the last known one.
    pub async fn replica_status(&self) -> Replica {
        // Read before the query, so that it is neither older than a response that the client has already received, nor
        // newer than the commit index.
        let applied = self.gate.applied();
        let (sender, answer) = oneshot::channel();
        let load = Load { items: 1, bytes: 0 };
        // If the queue is full or the replica has stopped, the sender is dropped and the wait ends immediately.
        drop(self.consensus.queue.offer(Class::Client, load, Work::Status(sender)));
        let response = tokio::time::timeout(STATUS_TIMEOUT, answer).await;
        let is_current = matches!(response, Ok(Ok(_)));
        let mut replica = match response {
            Ok(Ok(now)) => {
                self.last_status.lock().clone_from(&now);
                now
            }
            Ok(Err(_refused)) => self.last_status.lock().clone(),
            Err(_late) => self.last_status.lock().clone(),
        };
        replica.status.is_stalled |= !is_current && self.consensus.idle_for() >= STALLED_AFTER;
        if applied.index > replica.status.applied.index {
            replica.status.applied = applied;
        }
        replica
    }

    /// Returns the replicated alarms, and those that the storage of this node warrants.
    pub async fn cluster_alarms(&self) -> BTreeSet<ClusterAlarm> {
        let own = match self.status().await.storage {
            // As in etcd, the quota's alarm is raised by a rejected write, and disarming it must clear it.
            StorageState::Full
                if self.local.settings.load().policies().latches_alarms
                    && self.has_disk_space() =>
            {
                None
            }
            StorageState::Full => Some(AlarmKind::NoSpace),
            StorageState::Damaged | StorageState::Quarantined => Some(AlarmKind::Corrupt),
            StorageState::Ok | StorageState::Stalled => None,
        };
        let mut alarms = self.auth.live.now().alarms().clone();
        alarms.extend(own.map(|kind| ClusterAlarm { member: self.local.node().get(), kind }));
        alarms
    }

    /// Describes the problems of this node, as opposed to those of its peers.
    pub fn own_alarms(&self, replica: &ReplicaStatus) -> Vec<String> {
        let failure = self.local.lifecycle.failure();
        let mut alarms: Vec<String> = failure.iter().map(ToString::to_string).collect();
        alarms.extend(self.telemetry.addresses.problem());
        alarms.extend(storage_alarms(replica));
        alarms.extend(self.last_status.lock().commit_problem());
        alarms.extend(self.auth.live.now().alarms().iter().map(ToString::to_string));
        let usage = self.capacity.usage();
        alarms.extend(replica.is_over_quota.then(|| quota_exceeded(usage)));
        let nears_quota = !replica.is_over_quota && usage.exceeds(WARN_PERCENT);
        let active = self.telemetry.alarms.lock();
        let active = active.all().filter(|alarm| match alarm.kind {
            // These were added above, without waiting for the sampler.
            Kind::DiskFull | Kind::CommitSlow | Kind::Quarantined | Kind::Address => false,
            Kind::DiskSlow => !replica.is_stalled,
            Kind::DiskLow => replica.space.is_none(),
            Kind::QuotaLow => nears_quota,
            // These are problems of the peers.
            Kind::NoQuorum | Kind::PeerDown | Kind::Switching => false,
            Kind::Memory
            | Kind::Superseded
            | Kind::Files
            | Kind::Clock
            | Kind::Certificate
            | Kind::ClientCertificate
            | Kind::Settings
            | Kind::PlainText
            | Kind::Diverged
            | Kind::Backup
            | Kind::KeptData
            | Kind::JobFailing => true,
        });
        alarms.extend(active.map(ToString::to_string));
        alarms
    }

    /// Returns the status that clients see.
    pub fn describe(&self, replica: &ReplicaStatus) -> NodeStatus {
        let failure = self.local.lifecycle.failure();
        let membership = &replica.membership;
        let voter = membership.is_voter(self.local.id);
        let role = match replica.role {
            _ if failure.is_some() => Role::Halted,
            RoleKind::Halted => Role::Halted,
            RoleKind::Follower if replica.quarantine.is_some() => Role::Quarantined,
            RoleKind::Follower if !voter => Role::Learner,
            RoleKind::Follower => Role::Follower,
            RoleKind::PreCandidate => Role::PreCandidate,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Leader => Role::Leader,
        };
        let cluster = self.cluster.current();
        let links: Vec<LinkStatus> =
            cluster.peers().iter().map(|peer| peer.link.status()).collect();
        let peers: Vec<PeerStatus> = links
            .iter()
            .map(|link| PeerStatus {
                id: link.peer.get(),
                connected: link.connected,
                changes: link.changes,
            })
            .collect();
        let mut alarms = self.own_alarms(replica);
        for link in links.iter().filter(|link| !link.connected) {
            if let Some(error) = &link.last_error {
                alarms.push(kv_types::connection_alarm(link.peer, error));
            }
        }
        let dropped = self.telemetry.metrics.dropped_batches.get();
        if dropped > 0 {
            alarms.push(format!("{dropped} batches of peers were dropped: the queue was full"));
        }
        NodeStatus {
            id: self.local.node().get(),
            cluster_id: format!("{:032x}", replica.cluster_id),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role,
            voter,
            term: replica.term.0,
            leader: replica.leader.map(NodeId::get),
            revision: replica.applied.revision,
            last_index: replica.last_index.0,
            commit_index: replica.commit_index.0,
            applied_index: replica.applied.index.0,
            state_hash: format!("{:016x}", replica.applied.state_hash),
            storage: if failure.is_some() { StorageState::Damaged } else { storage(replica) },
            alarms,
            elections: replica.elections,
            role_changes: replica.role_changes,
            connection_changes: peers.iter().map(|peer| peer.changes).sum(),
            forwarded: self.telemetry.metrics.forwarded.get(),
            members: kv_replica::members(membership),
            peers,
        }
    }
}

/// Returns the most severe storage condition.
const fn storage(replica: &ReplicaStatus) -> StorageState {
    if replica.damage.is_some() {
        StorageState::Damaged
    } else if !replica.is_whole {
        StorageState::Quarantined
    } else if replica.is_stalled && replica.space.is_none() {
        // On a full disk, the lack of space is the cause of the stall.
        StorageState::Stalled
    } else if replica.space.is_some() || replica.is_over_quota {
        StorageState::Full
    } else {
        StorageState::Ok
    }
}

/// Describes all storage problems and their remedies.
fn storage_alarms(replica: &ReplicaStatus) -> Vec<String> {
    let mut alarms = Vec::new();
    if let Some(damage) = &replica.damage {
        alarms.push(format!(
            "{damage}, and no reachable member has an intact copy: start the members that are down. Otherwise, overwrite or delete a single lost key and run `kvctl compact`; for a range of keys, or if writes have stopped, restore a backup or run `kv-server recover --accept-loss`"
        ));
    }
    if !replica.is_whole {
        let lost = "this node has lost data and is recovering it from the others";
        alarms.push(match replica.quarantine {
            Some(Quarantine::Until(had)) => {
                format!("{lost}: the log is back up to {} of {had}", replica.durable_index)
            }
            Some(Quarantine::ROLLED_BACK) => "this node was restored from an outdated copy, and waits for all other voters: start those that are down, and if one exits again, see \"A node stays stopped\" in docs/emergencies.md".to_owned(),
            Some(Quarantine::After(_)) => format!("{lost}; only the leader knows how much"),
            None => lost.to_owned(),
        });
    }
    if let Some(space) = replica.space {
        alarms.push(format!(
            "the disk is full, with {:.1} MiB free; writes are refused until {:.1} MiB are free (`storage.reserve` plus a margin): \
             free disk space, delete keys and discard their history (`kvctl compact`), or lower the reserve",
            space.free as f64 / f64::from(1 << 20), space.needed as f64 / f64::from(1 << 20)
        ));
    }
    if replica.is_stalled {
        alarms.push("the disk is stalled: writing or applying the log does not finish".to_owned());
    }
    alarms
}
