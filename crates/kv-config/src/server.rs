//! [`ServerConfig`]: the core settings of a node, and their defaults.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use kv_replica::{HistoryConfig, StorageSettings};
use kv_state::limits::{KEY_BYTES_MAX, Limits, TRANSACTION_BYTES_MAX};
use raft_core::{NodeId, NodeInfo};
use raft_rpc::{client_frame_limit, peer_frame_limit};

use super::sizing::Sizing;

const MIB: usize = 1 << 20;

/// The configuration that a node starts with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerConfig {
    /// The node's id. It is nonzero, unique in the cluster, and never reused for another machine.
    pub node_id: NodeId,
    /// The directory for all persistent state. It is created if missing, and locked while the node runs.
    pub data_dir: PathBuf,
    /// The listen address for clients. Port 0 selects a free port.
    pub listen_client: SocketAddr,
    /// The listen address for peers. Port 0 selects a free port.
    pub listen_peer: SocketAddr,
    /// The initial members, including this node. The list must be the same on all of them, because the cluster id is
    /// its hash. With `join`, it is empty, or holds the new addresses of members that have moved.
    pub initial_cluster: BTreeMap<NodeId, NodeInfo>,
    /// The id of the cluster to join, if the node is not an initial member. The node waits for the leader to contact
    /// it, which happens once it has been added.
    pub join: Option<u128>,
    /// Timeouts and flow control of consensus.
    pub raft: RaftSettings,
    /// Limits on the size and number of requests.
    pub limits: Limits,
    /// The retention of history.
    pub history: HistoryConfig,
    /// Memory and file sizes of the log and the store.
    pub storage: StorageSettings,
    /// The number of network threads, at least 1.
    pub network_threads: usize,
}

impl ServerConfig {
    /// Creates a configuration with default settings.
    #[must_use]
    pub fn new(
        node_id: NodeId,
        data_dir: PathBuf,
        listen_client: SocketAddr,
        listen_peer: SocketAddr,
        initial_cluster: BTreeMap<NodeId, NodeInfo>,
    ) -> Self {
        Self {
            node_id,
            data_dir,
            listen_client,
            listen_peer,
            initial_cluster,
            join: None,
            raft: RaftSettings::default(),
            limits: Limits::default(),
            history: HistoryConfig::default(),
            storage: StorageSettings::default(),
            network_threads: Sizing::REFERENCE.network_threads(),
        }
    }

    /// Creates a default configuration for a node that joins a cluster, with the id that it was assigned when it was
    /// added.
    #[must_use]
    pub fn joining(
        node_id: NodeId,
        data_dir: PathBuf,
        listen_client: SocketAddr,
        listen_peer: SocketAddr,
        cluster_id: u128,
    ) -> Self {
        let members = BTreeMap::new();
        let defaults = Self::new(node_id, data_dir, listen_client, listen_peer, members);
        Self { join: Some(cluster_id), ..defaults }
    }
}

/// Timeouts and flow control of consensus. The timeouts must be of the same order of magnitude on all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftSettings {
    /// The interval of the leader's heartbeats to idle followers.
    pub heartbeat: Duration,
    /// The minimum election timeout, and the interval of the leader's quorum check.
    pub election: Duration,
    /// The maximum random delay of an election at startup or after a failed one, which makes split votes rare.
    pub election_jitter: Duration,
    /// A leader whose log write takes longer stops its heartbeats, so that another node takes over.
    pub disk_stall: Duration,
    /// Whether the leader serves reads without a quorum round while it holds a lease. This relies on clocks: see
    /// [`raft_core::Config::leases`].
    pub lease_reads: bool,
    /// The maximum bytes of entries in one message. A larger entry is sent alone.
    pub append_bytes_max: usize,
    /// The maximum number of messages in flight to one peer.
    pub inflight_messages_max: usize,
    /// The maximum bytes in flight to one peer.
    pub inflight_bytes_max: usize,
    /// The maximum bytes of unapplied entries. Further proposals are rejected as overloaded.
    pub uncommitted_bytes_max: usize,
    /// The maximum bytes of entries in one batch for the state machine.
    pub apply_bytes_max: usize,
    /// The maximum number of reads that wait for leadership to be confirmed.
    pub waiting_reads_max: usize,
}

impl Default for RaftSettings {
    /// Returns settings that suit a local network.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(300),
            election_jitter: Duration::from_millis(300),
            disk_stall: Duration::from_secs(1),
            lease_reads: false,
            append_bytes_max: MIB,
            inflight_messages_max: 64,
            inflight_bytes_max: 8 * MIB,
            uncommitted_bytes_max: 64 * MIB,
            apply_bytes_max: 4 * MIB,
            waiting_reads_max: 16_384,
        }
    }
}

/// An upper bound on the size of a write without its key and values.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// The maximum frame sizes for sending and receiving, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// The limit on the client port, and for forwarded requests.
    pub client: usize,
    /// The limit between nodes.
    pub peer: usize,
}

impl FrameLimits {
    /// Returns frame sizes that fit the largest request that `config` permits.
    #[must_use]
    pub fn of(config: &ServerConfig) -> Self {
        let largest_request = (2 * config.limits.value_bytes + KEY_BYTES_MAX)
            .max(TRANSACTION_BYTES_MAX)
            + REQUEST_OVERHEAD_BYTES;
        Self {
            client: client_frame_limit(largest_request),
            peer: peer_frame_limit(largest_request.max(config.raft.append_bytes_max)),
        }
    }
}
