//! An in-process cluster for tests.
//!
//! ```
//! use kv_server::testing;
//!
//! // A test of a program that needs a store.
//! testing::run(async |kv| {
//!     kv.put("key", "value").await?;
//!     assert!(kv.get("key").await?.is_some());
//!     Ok(())
//! });
//!
//! // A test of what it does when a node dies.
//! testing::run_on(3, async |cluster| {
//!     let kv = cluster.client();
//!     kv.put("key", "value").await?;
//!     cluster.kill(1).await;
//!     assert!(kv.get("key").await?.is_some());
//!     cluster.restart(1).await?;
//!     Ok(())
//! });
//! ```
//!
//! The nodes are real, and use temporary directories and ephemeral loopback ports. Tests that have their own runtime
//! use [`TestCluster::start`].

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use futures::{
    executor::block_on,
    future::{BoxFuture, join_all, try_join_all},
};
use kv_client::Client;
use kv_net::{Connector, Io, TcpConnector};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{io::copy_bidirectional, net::TcpSocket, runtime::Builder, sync::watch};

use crate::{
    embed::{Node, NodeBuilder},
    server::{Host, Listeners, ServerFailure, StartError},
};

/// The client timeout, long enough for an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Longer than the default, for which a machine that runs many tests can stall a node. The leader would count that node as down.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a test, which lets `?` propagate any error.
pub type TestResult = Result<(), Box<dyn Error>>;

/// Runs `test` with a client of a new single-node cluster, then stops the cluster.
///
/// # Panics
/// Panics if the node does not start or the test returns an error.
pub fn run(test: impl AsyncFnOnce(Client) -> TestResult) {
    run_on(1, async |cluster| test(cluster.client()).await);
}

/// Runs `test` with a new cluster of `nodes` nodes, then stops the cluster.
///
/// # Panics
/// Panics if a node does not start or the test returns an error.
pub fn run_on(nodes: u64, test: impl AsyncFnOnce(&mut TestCluster) -> TestResult) {
    run_cluster(TestCluster::start(nodes), test);
}

/// Like [`run_on`], with the nodes of [`TestCluster::start_before_upgrade`].
///
/// # Panics
/// See [`run_on`].
pub fn run_before_upgrade(nodes: u64, test: impl AsyncFnOnce(&mut TestCluster) -> TestResult) {
    run_cluster(TestCluster::start_before_upgrade(nodes), test);
}

fn run_cluster(
    start: impl Future<Output = Result<TestCluster, StartError>>,
    test: impl AsyncFnOnce(&mut TestCluster) -> TestResult,
) {
    // A worker thread keeps background tasks running while the test blocks.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let result =
        runtime.expect("a runtime starts").block_on(async { test(&mut start.await?).await });
    result.expect("the test succeeds");
}

/// A cluster of in-process nodes, with ids starting at 1.
#[derive(Debug)]
pub struct TestCluster {
    nodes: BTreeMap<u64, Node>,
    addresses: BTreeMap<u64, (SocketAddr, SocketAddr)>,
    links: Links,
    dir: TempDir,
    is_next_release: bool,
    _ports: Ports,
}

/// Ephemeral ports that stay reserved while their listeners are closed, so that a node can restart on them.
#[derive(Debug, Default)]
pub struct Ports(Vec<TcpSocket>);

impl Ports {
    /// Listens on a new port.
    ///
    /// # Errors
    /// Fails if there is none.
    pub fn bind(&mut self) -> io::Result<TcpListener> {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        // Linux gives the port of a bound socket to no other as an ephemeral one, but lets a listener share it.
        let holder = TcpSocket::new_v4()?;
        holder.set_reuseaddr(true)?;
        holder.bind(any)?;
        let listener = TcpListener::bind(holder.local_addr()?).or_else(|_| TcpListener::bind(any));
        self.0.push(holder);
        listener
    }
}

impl TestCluster {
    /// Starts `size` nodes, and waits until all follow a leader.
    ///
    /// # Errors
    /// Fails if a node does not start. Returns [`StartError::Threads`] if there is no directory, port or leader.
    pub async fn start(size: u64) -> Result<Self, StartError> {
        Self::start_as(size, false).await
    }

    /// Like [`start`](Self::start), but the nodes support one more feature level, as they do when an upgrade has
    /// yet to be finished.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn start_before_upgrade(size: u64) -> Result<Self, StartError> {
        Self::start_as(size, true).await
    }

    async fn start_as(size: u64, is_next_release: bool) -> Result<Self, StartError> {
        let failed = |source| StartError::Threads { source };
        let mut ports = Ports::default();
        let (mut sockets, mut addresses) = (Vec::new(), BTreeMap::new());
        for id in 1..=size {
            let (client, peer) = (ports.bind().map_err(failed)?, ports.bind().map_err(failed)?);
            let at = |socket: &TcpListener| socket.local_addr().map_err(failed);
            addresses.insert(id, (at(&client)?, at(&peer)?));
            sockets.push((id, Listeners { client, peer }));
        }
        let dir = TempDir::new().map_err(failed)?;
        let (nodes, links) = (BTreeMap::new(), Links::new(&addresses));
        let mut cluster = Self { nodes, addresses, links, dir, is_next_release, _ports: ports };
        for (id, sockets) in sockets {
            cluster.start_node(id, Some(sockets)).await?;
        }
        // A node that serves a linearizable read is in contact with the leader.
        let read = |node: &Node| node.client().get("-").timeout(TIMEOUT).into_future();
        let responses = try_join_all(cluster.nodes.values().map(read)).await;
        responses.map_err(|error| failed(io::Error::other(error)))?;
        Ok(cluster)
    }

    fn node_builder(&self, id: u64) -> Option<NodeBuilder> {
        let dir = self.dir.path().join(format!("node-{id:02}"));
        let mut builder = Node::builder(id, dir).ok()?;
        if self.addresses.len() > 1 {
            builder = builder.configure(|config| config.raft.election = ELECTION_TIMEOUT);
        }
        for (id, (client, peer)) in &self.addresses {
            builder = builder.member(*id, &peer.to_string(), &client.to_string()).ok()?;
        }
        Some(builder)
    }

    async fn start_node(&mut self, id: u64, sockets: Option<Listeners>) -> Result<(), StartError> {
        let unknown = || io::Error::new(io::ErrorKind::NotFound, "there is no such node");
        let builder =
            self.node_builder(id).ok_or_else(|| StartError::Threads { source: unknown() })?;
        let connector = Arc::new(LinkConnector { from: id, links: self.links.clone() });
        let host = Host { connector, is_next_release: self.is_next_release, ..Host::default() };
        let node = builder.start_with(sockets, host).await?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Returns a client for all nodes.
    ///
    /// # Panics
    /// Panics if the cluster has no nodes.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::builder()
            .endpoints(self.endpoints())
            .timeout(TIMEOUT)
            .connect_lazily()
            .expect("a cluster has at least one node")
    }

    /// Returns the client addresses, in id order.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.addresses.values().map(|(client, _peer)| client.to_string()).collect()
    }

    /// Returns the node `id`, if it is running.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Stops a node abruptly, like a killed process.
    pub async fn kill(&mut self, id: u64) {
        if let Some(node) = self.nodes.remove(&id) {
            node.kill().await;
        }
    }

    /// Shuts a node down gracefully.
    ///
    /// # Errors
    /// Returns the failure if the node had already failed, or fails during shutdown.
    pub async fn stop(&mut self, id: u64) -> Result<(), ServerFailure> {
        match self.nodes.remove(&id) {
            Some(node) => node.shutdown().await,
            None => Ok(()),
        }
    }

    /// Restarts a stopped node.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the node cannot start.
    pub async fn restart(&mut self, id: u64) -> Result<(), StartError> {
        self.start_node(id, None).await
    }

    /// Partitions `nodes` from the other nodes. Clients can still reach every node.
    pub fn partition(&self, nodes: &[u64]) {
        self.links.cut.send_replace(nodes.iter().copied().collect());
    }

    /// Removes the partition.
    pub fn heal(&self) {
        self.partition(&[]);
    }
}

impl Drop for TestCluster {
    /// Kills the nodes and waits for them, so that their directory can be removed.
    fn drop(&mut self) {
        self.nodes.values().for_each(Node::kill_at_once);
        // The errors only say that the nodes were killed.
        #[expect(clippy::disallowed_methods, reason = "these nodes run in real time")]
        drop(block_on(join_all(self.nodes.values().map(Node::stopped))));
    }
}

/// The links between the nodes.
#[derive(Clone, Debug)]
struct Links {
    /// One side of a partition.
    cut: Arc<watch::Sender<BTreeSet<u64>>>,
    by_address: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Links {
    fn new(addresses: &BTreeMap<u64, (SocketAddr, SocketAddr)>) -> Self {
        let ids = addresses.iter().map(|(id, (_client, peer))| (peer.to_string(), *id));
        let by_address = Arc::new(Mutex::new(ids.collect()));
        Self { cut: Arc::new(watch::Sender::new(BTreeSet::new())), by_address }
    }
}

/// A connector for one node that breaks connections across a partition.
#[derive(Debug)]
struct LinkConnector {
    from: u64,
    links: Links,
}

impl Connector for LinkConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let from = self.from;
        let to = self.links.by_address.lock().get(address).copied().unwrap_or(from);
        let is_cut = move |cut: &BTreeSet<u64>| cut.contains(&from) != cut.contains(&to);
        let mut cut = self.links.cut.subscribe();
        let dial = TcpConnector.connect(address);
        Box::pin(async move {
            if is_cut(&cut.borrow_and_update()) {
                return Err(io::Error::new(io::ErrorKind::HostUnreachable, "the link is cut"));
            }
            let mut far = dial.await?;
            let (near, mut relay) = tokio::io::duplex(64 << 10);
            drop(kv_runtime::spawn(async move {
                tokio::select! {
                    // Dropping the streams closes both ends.
                    _over = copy_bidirectional(&mut relay, &mut far) => {}
                    _cut = cut.wait_for(is_cut) => {}
                }
            }));
            Ok(Box::new(near) as Io)
        })
    }
}
