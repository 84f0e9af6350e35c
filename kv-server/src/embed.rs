//! A node embedded in another program.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use kv_server::Node;
//!
//! let node = Node::builder(1, "data/node-1")?
//!     .member(1, "10.0.0.1:4331", "10.0.0.1:3331")?
//!     .member(2, "10.0.0.2:4331", "10.0.0.2:3331")?
//!     .member(3, "10.0.0.3:4331", "10.0.0.3:3331")?
//!     .operate(|it| it.insecure = true) // on a trusted network; otherwise set `it.tls`
//!     .start()
//!     .await?;
//! let kv = node.client();
//! kv.put("key", "value").await?;
//! node.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A node installs no logger, signal handler or panic hook, so several nodes can run in one process. A node that fails
//! stops without affecting the process, and [`Node::stopped`] returns the reason.

use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, time::Duration};

use kv_client::Client;
use raft_core::{NodeId, NodeInfo};
use tokio::sync::watch;

use crate::{
    config::{OperationsConfig, ServerConfig},
    server::{Host, Listeners, Server, ServerFailure, StartError, StopHandle},
};

/// An invalid argument to a [`NodeBuilder`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BuildError {
    /// The node id is 0.
    #[error("a node's id is 1 or more")]
    Id,
    /// An address is invalid.
    #[error("invalid address {address:?}: expected IP:PORT, such as 127.0.0.1:3331")]
    Address {
        /// The invalid address.
        address: String,
    },
}

/// A builder for a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    config: ServerConfig,
    operations: OperationsConfig,
}

/// A node running in this process. Dropping it starts a graceful shutdown in the background.
pub struct Node {
    id: u64,
    client: Client,
    stop: StopHandle,
    ended: watch::Receiver<Option<Result<(), ServerFailure>>>,
    client_addr: SocketAddr,
}

impl Node {
    /// Returns a builder for the node `id`. Add all [members](NodeBuilder::member), including this node.
    ///
    /// # Errors
    /// Returns [`BuildError::Id`] if `id` is 0.
    pub fn builder(id: u64, data_dir: impl Into<PathBuf>) -> Result<NodeBuilder, BuildError> {
        let id = NodeId::new(id).ok_or(BuildError::Id)?;
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let members = BTreeMap::new();
        let config = ServerConfig::new(id, data_dir.into(), any_port, any_port, members);
        Ok(NodeBuilder { config, operations: OperationsConfig::default() })
    }

    /// Returns the id of the node.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Returns a client that sends its requests to this node in process.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the address that clients connect to.
    #[must_use]
    pub const fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Waits until the node has stopped, for any reason.
    ///
    /// # Errors
    /// Returns the failure that stopped the node.
    pub async fn stopped(&self) -> Result<(), ServerFailure> {
        let mut ended = self.ended.clone();
        // The node's thread always publishes a result before it drops the sender.
        let ended = ended.wait_for(Option::is_some).await.map(|ended| ended.clone());
        ended.ok().flatten().unwrap_or(Ok(()))
    }

    /// Transfers leadership, flushes all data to disk, and stops the node.
    ///
    /// # Errors
    /// Returns the failure if the node had already failed, or fails during shutdown.
    pub async fn shutdown(self) -> Result<(), ServerFailure> {
        self.stop.stop();
        self.stopped().await
    }

    /// Stops the node like a killed process, without transferring leadership or flushing. Intended for tests.
    pub async fn kill(self) {
        self.kill_at_once();
        // The error only says that the node was killed.
        let _killed = self.stopped().await.is_err();
    }

    /// Kills the node without waiting for it to stop.
    pub(crate) fn kill_at_once(&self) {
        self.stop.kill();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.stop();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).finish_non_exhaustive()
    }
}

impl NodeBuilder {
    /// Adds an initial member with its peer and client addresses. Every node needs the same members, and listens on
    /// the addresses of its own entry.
    ///
    /// # Errors
    /// Fails if `id` is 0, or an address of this node is not `IP:PORT`.
    pub fn member(
        mut self,
        id: u64,
        peer_addr: &str,
        client_addr: &str,
    ) -> Result<Self, BuildError> {
        let id = NodeId::new(id).ok_or(BuildError::Id)?;
        let parse = |address: &str| {
            address.parse().map_err(|_error| BuildError::Address { address: address.to_owned() })
        };
        if id == self.config.node_id {
            self.config.listen_peer = parse(peer_addr)?;
            self.config.listen_client = parse(client_addr)?;
        }
        let (peer_addr, client_addr) = (peer_addr.to_owned(), client_addr.to_owned());
        let info = NodeInfo { peer_addr, client_addr, storage_id: None };
        self.config.initial_cluster.insert(id, info);
        Ok(self)
    }

    /// Modifies the [`ServerConfig`].
    #[must_use]
    pub fn configure(mut self, change: impl FnOnce(&mut ServerConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Modifies the [`OperationsConfig`], which covers TLS and logging among others.
    #[must_use]
    pub fn operate(mut self, change: impl FnOnce(&mut OperationsConfig)) -> Self {
        change(&mut self.operations);
        self
    }

    /// Starts the node.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the node cannot start.
    pub async fn start(self) -> Result<Node, StartError> {
        self.start_with(None, Host::default()).await
    }

    /// Starts the node on `listeners`, if given, and on `host`.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn start_with(
        self,
        listeners: Option<Listeners>,
        host: Host,
    ) -> Result<Node, StartError> {
        let Self { config, operations } = self;
        let id = config.node_id.get();
        let (result_tx, ended) = watch::channel(None);
        let (started, starting) = tokio::sync::oneshot::channel();
        // Use a dedicated thread: startup and shutdown block, and the node may outlive the caller's runtime.
        let thread = std::thread::Builder::new().name("kv-node".to_owned());
        let spawned = thread.spawn(move || {
            let listeners = listeners.map_or_else(|| Listeners::bind(&config), Ok);
            let server =
                listeners.and_then(|sockets| Server::start_on(&config, &operations, sockets, host));
            match server {
                Err(error) => drop(started.send(Err(error))),
                Ok(server) => {
                    let handles = (server.stop_handle(), server.in_process(), server.client_addr());
                    // The caller may have dropped the future.
                    if started.send(Ok(handles)).is_err() {
                        server.stop_handle().stop();
                    }
                    result_tx.send_replace(Some(server.wait()));
                }
            }
        });
        spawned.map_err(|source| StartError::Threads { source })?;
        let gone = || StartError::Threads { source: std::io::Error::other("it panicked") };
        let (stop, in_process, client_addr) = starting.await.map_err(|_error| gone())??;
        let client = Client::builder()
            .endpoints([client_addr.to_string()])
            .connector(in_process)
            .timeout(Duration::from_secs(5))
            .connect_lazily()
            .map_err(|error| StartError::Threads { source: std::io::Error::other(error) })?;
        Ok(Node { id, client, stop, ended, client_addr })
    }
}
