//! [`LocalNode`]: the identity, settings and clock of this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use kv_config::{members::MembersConfig, operations::LiveOperations};
use kv_replica::takeover::Record;
use kv_state::{level::Level, limits::Limits};
use kv_telemetry::jobs::FailingJobs;
use lsm_store::vfs::Vfs;
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId, NodeInfo};
use raft_rpc::Hello;

use super::{
    client_gate::ClientGate, clock::Clock, etcd_origin::EtcdOrigin, events::EventLog,
    lifecycle::Lifecycle,
};

/// The identity, settings and clock of this node, available to every layer.
#[derive(Debug)]
pub struct LocalNode {
    /// The id of the node.
    pub id: NodeId,
    /// The handshake, without the purpose and the feature levels.
    pub hello: Hello,
    /// The limits on requests.
    pub limits: Limits,
    /// `limits.connections`.
    pub(crate) connections_max: usize,
    /// The node's name and URLs, with the ports that it listens on.
    pub(crate) members: MembersConfig,
    /// The members in `node.cluster`, if `node.cluster-id` marks it as a list of current addresses.
    pub(crate) listed: BTreeMap<NodeId, NodeInfo>,
    /// The configured peer address, if the membership had another one at startup, and the node does not publish it itself.
    pub(crate) destination: Option<String>,
    /// The address of the peer listener.
    pub(crate) peer_addr: SocketAddr,
    /// The etcd cluster that this one has replaced, if any.
    pub etcd_origin: EtcdOrigin,
    /// The settings that can be reloaded.
    pub settings: LiveOperations,
    /// The settings that should be the same on all nodes, as text.
    pub(crate) comparable: Vec<(String, String)>,
    pub(crate) heartbeat: Duration,
    /// The shortest election timeout.
    pub election_timeout: Duration,
    pub(crate) disk_stall: Duration,
    /// The newest feature level that this release applies.
    pub(crate) newest_level: Level,
    /// Whether the node started with an empty directory or with etcd's, and did not join an existing cluster.
    pub may_bootstrap: bool,
    /// The last log index at startup.
    pub log_end: LogIndex,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) data_dir: PathBuf,
    /// The timeline for `kvctl events`.
    pub events: EventLog,
    /// The background jobs that have failed.
    pub jobs: Arc<FailingJobs>,
    /// While the node may be a clone, the addresses that have confirmed its cluster token. See [`crate::discovery::token_guard`].
    pub(crate) token_witnesses: Mutex<Option<BTreeSet<String>>>,
    /// The takeovers that the node knew of at startup.
    pub takeovers: Record,
    /// Keeps clients out during an import.
    pub client_gate: ClientGate,
    /// The monotonic clock.
    pub clock: Clock,
    /// Whether the node runs, stops or has failed.
    pub lifecycle: Arc<Lifecycle>,
}

impl LocalNode {
    /// Lists the copies of the data that a defragmentation leaves alone. Blocks.
    ///
    /// # Errors
    /// The data directory cannot be listed.
    pub fn other_copies(&self) -> std::io::Result<Vec<PathBuf>> {
        kv_replica::other_copies(&*self.vfs, &self.data_dir)
    }

    /// Returns the id as it appears on the wire.
    pub const fn node(&self) -> NodeId {
        self.id
    }

    /// Returns the peer address that the settings give this node.
    pub(crate) fn configured_address(&self) -> Option<String> {
        let listed = self.listed.get(&self.id).map(|info| info.peer_addr.clone());
        listed.or_else(|| kv_replica::main_address(self.members.peer_urls()).ok())
    }
}
