//! [`LocalNode`]: the identity, settings and clock of this node.

use std::{path::PathBuf, sync::Arc, time::Duration};

use kv_config::{members::MembersConfig, operations::LiveOperations};
use kv_state::{level::Level, limits::Limits};
use lsm_store::vfs::Vfs;
use raft_core::{LogIndex, NodeId};
use raft_rpc::Hello;

use super::{client_gate::ClientGate, clock::Clock, etcd_origin::EtcdOrigin, lifecycle::Lifecycle};

/// The identity, settings and clock of this node, available to every layer.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    /// The handshake, without the purpose and the feature levels.
    pub(crate) hello: Hello,
    pub(crate) limits: Limits,
    /// The node's name and URLs, with the ports that it listens on.
    pub(crate) members: MembersConfig,
    pub(crate) etcd_origin: EtcdOrigin,
    /// The settings that can be reloaded.
    pub(crate) settings: LiveOperations,
    /// The settings that should be the same on all nodes, as text.
    pub(crate) comparable: Vec<(String, String)>,
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) disk_stall: Duration,
    /// The newest feature level that this release applies.
    pub(crate) newest_level: Level,
    /// Whether the node started with an empty directory and did not join an existing cluster.
    pub(crate) may_bootstrap: bool,
    /// The last log index at startup.
    pub(crate) log_end: LogIndex,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) data_dir: PathBuf,
    pub(crate) client_gate: ClientGate,
    pub(crate) clock: Clock,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

impl LocalNode {
    /// Returns the id as it appears on the wire.
    pub(crate) const fn node(&self) -> u64 {
        self.id.get()
    }

    /// Returns the feature level that a new cluster is raised to.
    pub(crate) fn first_level(&self) -> Level {
        let first = Level::new(self.settings.load().first_level).unwrap_or_default();
        first.min(self.newest_level)
    }
}
