//! What a node is told: the plain structs behind every setting, with their defaults.
//!
//! Taken by the server, the tests and whoever embeds a node.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use kv_replica::{HistoryConfig, StorageSettings};
use kv_state::limits::{KEY_BYTES_MAX, Limits, TRANSACTION_BYTES_MAX};
use raft_core::{NodeId, NodeInfo};
use raft_rpc::{client_frame_limit, peer_frame_limit};

const MIB: usize = 1 << 20;

/// Threads that serve the network. No handler waits for a disk, so one serves 100,000 requests a second; a
/// second one costs each request a wake-up more and pays on machines with many cores and connections.
pub const NETWORK_THREADS: usize = 1;

/// Everything a node needs to know to start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerConfig {
    /// The node's id: unique in the cluster, never 0, never given to a second machine.
    pub node_id: NodeId,
    /// The directory that holds everything the node keeps. Made if missing; locked while the node runs.
    pub data_dir: PathBuf,
    /// Where clients connect. Port 0 lets the system choose.
    pub listen_client: SocketAddr,
    /// Where peers connect. Port 0 lets the system choose.
    pub listen_peer: SocketAddr,
    /// The members the cluster was founded with, this node included; the same list on every one of them.
    /// The cluster id is a hash of it. Empty for a node that joins.
    pub initial_cluster: BTreeMap<NodeId, NodeInfo>,
    /// The id of the cluster to join, for a node that is no founding member. It waits for the cluster's
    /// leader, which knows of it once it was added.
    pub join: Option<u128>,
    /// Timing and windows of consensus.
    pub raft: RaftSettings,
    /// What is refused for its size or number.
    pub limits: Limits,
    /// How much history can be read.
    pub history: HistoryConfig,
    /// Memory and file sizes of the log and the store.
    pub storage: StorageSettings,
    /// Threads that serve the network, at least 1.
    pub network_threads: usize,
}

impl ServerConfig {
    /// A configuration with defaults for everything that has one.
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
            network_threads: NETWORK_THREADS,
        }
    }

    /// The same for a node that joins a cluster, under the id it was given when it was added.
    #[must_use]
    pub fn joining(
        node_id: NodeId,
        data_dir: PathBuf,
        listen_client: SocketAddr,
        listen_peer: SocketAddr,
        cluster_id: u128,
    ) -> Self {
        let members = BTreeMap::new();
        let founding = Self::new(node_id, data_dir, listen_client, listen_peer, members);
        Self { join: Some(cluster_id), ..founding }
    }
}

/// Timing and windows of consensus. The timing must be the same order of magnitude on all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftSettings {
    /// How often a leader shows itself to idle followers.
    pub heartbeat: Duration,
    /// The least time without a leader before a node tries to elect one; also the interval of the
    /// leader's quorum check.
    pub election: Duration,
    /// The most that is added to `election` at random, so that two nodes rarely try at once.
    pub election_jitter: Duration,
    /// A leader whose log write takes longer stops its heartbeats, so that another node takes over.
    pub disk_stall: Duration,
    /// A leader answers reads without contacting the others, as long as these have promised to elect no other one.
    /// Relies on clocks: see [`raft_core::Config::leases`].
    pub lease_reads: bool,
    /// Most bytes of entries in one message; a single larger entry still travels, alone.
    pub append_bytes_max: usize,
    /// Most messages under way to one peer.
    pub inflight_messages_max: usize,
    /// Most bytes under way to one peer.
    pub inflight_bytes_max: usize,
    /// Most bytes of entries above the applied index; then proposals are answered "overloaded".
    pub uncommitted_bytes_max: usize,
    /// Most bytes of entries handed to the state machine at once.
    pub apply_bytes_max: usize,
    /// Most reads that wait for confirmation of leadership.
    pub waiting_reads_max: usize,
}

impl Default for RaftSettings {
    /// For a local network.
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

/// Bytes of a write besides its key and values, rounded up.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// The largest frames that are sent and taken, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// On the client port, and for forwarded requests.
    pub client: usize,
    /// Between nodes.
    pub(crate) peer: usize,
}

impl FrameLimits {
    /// Enough for the largest request that the limits permit.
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
