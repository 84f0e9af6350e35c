//! Derives the configuration of the replica from that of the node.

use std::{sync::Arc, time::Duration};

use kv_config::server::ServerConfig;
use kv_replica::{ReplicaConfig, StorageConfig};
use kv_state::{identity, level::Level};
use raft_core::{Compaction, Leases, Membership, MembershipError};

/// The time that a leader waits for new entries to carry the commit index, before sending it separately. It exceeds the
/// round trip of a client that writes continuously, yet adds little staleness to follower reads.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// Returns the replica configuration for `config`.
pub(crate) fn replica_config(config: &ServerConfig) -> Result<ReplicaConfig, MembershipError> {
    let (cluster_id, initial_membership) = match config.join {
        Some(cluster_id) => (cluster_id, Membership::unknown()),
        None => {
            let initial = Membership::of_voters(config.initial_cluster.clone())?;
            (identity::cluster_id(&initial), initial)
        }
    };
    let (raft, storage) = (&config.raft, StorageConfig::from(&config.storage));
    Ok(ReplicaConfig {
        node_id: config.node_id,
        cluster_id,
        initial_membership,
        raft: raft_core::Config {
            heartbeat: raft.heartbeat,
            election_min: raft.election,
            election_jitter: raft.election_jitter,
            persist_stall: raft.disk_stall,
            leases: raft.lease_reads.then(Leases::default),
            commit_delay: COMMIT_DELAY,
            max_append_bytes: raft.append_bytes_max,
            max_inflight_messages: raft.inflight_messages_max,
            max_inflight_bytes: raft.inflight_bytes_max,
            max_unapplied_bytes: raft.uncommitted_bytes_max,
            max_apply_bytes: raft.apply_bytes_max,
            max_waiting_reads: raft.waiting_reads_max,
            // A follower that keeps up is never further behind than its window, and is served without reading the log.
            max_tail_bytes: storage.recent_writes_bytes().max(raft.inflight_bytes_max),
            quarantine: true,
            compaction: Some(Compaction {
                trailing_entries: config.storage.log_trailing_entries as u64,
                trailing_bytes: config.storage.log_trailing_bytes,
                lag_bytes_max: config.storage.log_lag_bytes,
            }),
            ..raft_core::Config::default()
        },
        limits: config.limits.clone(),
        history: config.history,
        newest_level: Level::NEWEST,
        progress: Arc::default(),
        storage,
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use raft_core::NodeId;

    use super::*;

    #[test]
    fn lease_reads_setting_reaches_consensus() {
        let (any, node) = (SocketAddr::from(([127, 0, 0, 1], 0)), NodeId::new(1).unwrap());
        let mut config = ServerConfig::joining(node, "data".into(), any, any, 1);
        assert_eq!(replica_config(&config).unwrap().raft.leases, None, "off unless asked for");
        config.raft.lease_reads = true;
        assert_eq!(replica_config(&config).unwrap().raft.leases, Some(Leases::default()));
    }
}
