//! A whole cluster within a test.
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
//! Real nodes, over loopback and temporary directories, on ports that the system chose. Tests that have a runtime of their
//! own use [`TestCluster::start`].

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
use kv_state::level::Level;
use parking_lot::Mutex;
use raft_rpc::{Connector, Io, TcpConnector};
use tempfile::TempDir;
use tokio::{io::copy_bidirectional, runtime::Builder, sync::watch, time::timeout};

use crate::{
    embed::{Node, NodeBuilder},
    server::{Listeners, ServerFailure, StartError},
};

/// How long a client of the cluster tries: over an election on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// What a test returns: `?` works for every error.
pub type TestResult = Result<(), Box<dyn Error>>;

/// Runs a test with a client of a new cluster of one node, which ends with it.
///
/// # Panics
/// With the error that the test returns, or that keeps the node from starting.
pub fn run(test: impl AsyncFnOnce(Client) -> TestResult) {
    run_on(1, async |cluster| test(cluster.client()).await);
}

/// Runs a test with a new cluster of this many nodes, which ends with the test.
///
/// # Panics
/// With the error that the test returns, or that keeps a node from starting.
pub fn run_on(nodes: u64, test: impl AsyncFnOnce(&mut TestCluster) -> TestResult) {
    run_at_level(nodes, Level::NEWEST.get(), test);
}

/// The same with a cluster as older releases founded it, or with an upgrade to be finished.
///
/// # Panics
/// As [`run_on`].
pub fn run_at_level(
    nodes: u64,
    first_level: u16,
    test: impl AsyncFnOnce(&mut TestCluster) -> TestResult,
) {
    // A test may block in place: that needs another thread for what goes on meanwhile.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let result = runtime.expect("a runtime starts").block_on(async {
        let mut cluster = TestCluster::start_at_level(nodes, first_level).await?;
        test(&mut cluster).await
    });
    result.expect("the test succeeds");
}

/// Nodes that found a cluster, with ids from 1 on.
#[derive(Debug)]
pub struct TestCluster {
    nodes: BTreeMap<u64, Node>,
    addresses: BTreeMap<u64, (SocketAddr, SocketAddr)>,
    links: Links,
    dir: TempDir,
    first_level: u16,
}

impl TestCluster {
    /// Starts this many nodes, and waits until one leads, the others follow, and the cluster has its level.
    ///
    /// # Errors
    /// Those of a node that does not start; `Threads` if there is no directory or port, or no leader.
    pub async fn start(size: u64) -> Result<Self, StartError> {
        Self::start_at_level(size, Level::NEWEST.get()).await
    }

    /// The same of a cluster as older releases founded it, or with an upgrade to be finished.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_at_level(size: u64, first_level: u16) -> Result<Self, StartError> {
        let failed = |source| StartError::Threads { source };
        let bind = || TcpListener::bind("127.0.0.1:0");
        let (mut sockets, mut addresses) = (Vec::new(), BTreeMap::new());
        for id in 1..=size {
            let (client, peer) = (bind().map_err(failed)?, bind().map_err(failed)?);
            let at = |socket: &TcpListener| socket.local_addr().map_err(failed);
            addresses.insert(id, (at(&client)?, at(&peer)?));
            sockets.push((id, Listeners { client, peer }));
        }
        let dir = TempDir::new().map_err(failed)?;
        let (nodes, links) = (BTreeMap::new(), Links::new(&addresses));
        let mut cluster = Self { nodes, addresses, links, dir, first_level };
        for (id, sockets) in sockets {
            cluster.start_node(id, Some(sockets)).await?;
        }
        // Whoever answers a read has been heard by the leader.
        let read = |node: &Node| node.client().get("-").timeout(PATIENCE).into_future();
        let answers = try_join_all(cluster.nodes.values().map(read)).await;
        answers.map_err(|error| failed(io::Error::other(error)))?;
        let level = Level::new(first_level).unwrap_or_default();
        let founded = join_all(cluster.nodes.values().map(|node| node.wait_for_level(level)));
        let late = |_elapsed| failed(io::Error::other(format!("it does not reach level {level}")));
        timeout(PATIENCE, founded).await.map_err(late)?;
        Ok(cluster)
    }

    fn describe(&self, id: u64) -> Option<NodeBuilder> {
        let dir = self.dir.path().join(format!("node-{id:02}"));
        let builder = Node::builder(id, dir).ok()?;
        let mut builder = builder.operate(|operations| operations.first_level = self.first_level);
        for (id, (client, peer)) in &self.addresses {
            builder = builder.member(*id, &peer.to_string(), &client.to_string()).ok()?;
        }
        Some(builder)
    }

    async fn start_node(&mut self, id: u64, sockets: Option<Listeners>) -> Result<(), StartError> {
        let unknown = || io::Error::new(io::ErrorKind::NotFound, "there is no such node");
        let builder = self.describe(id).ok_or_else(|| StartError::Threads { source: unknown() })?;
        let connector = Arc::new(LinkConnector { from: id, links: self.links.clone() });
        let node = builder.start_with(sockets, connector).await?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// A client of all nodes.
    ///
    /// # Panics
    /// If the cluster has no nodes.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::builder()
            .endpoints(self.endpoints())
            .timeout(PATIENCE)
            .connect_lazily()
            .expect("a cluster has at least one node")
    }

    /// Where clients reach the nodes, by id.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.addresses.values().map(|(client, _peer)| client.to_string()).collect()
    }

    /// A node that runs.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Ends a node as a process that is killed.
    pub async fn kill(&mut self, id: u64) {
        if let Some(node) = self.nodes.remove(&id) {
            node.kill().await;
        }
    }

    /// Ends a node in order.
    ///
    /// # Errors
    /// Why it had ended by itself.
    pub async fn stop(&mut self, id: u64) -> Result<(), ServerFailure> {
        match self.nodes.remove(&id) {
            Some(node) => node.shutdown().await,
            None => Ok(()),
        }
    }

    /// Starts a node that has ended.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn restart(&mut self, id: u64) -> Result<(), StartError> {
        self.start_node(id, None).await
    }

    /// These nodes and the others do not hear each other from now on. Clients reach all of them.
    pub fn partition(&self, nodes: &[u64]) {
        self.links.cut.send_replace(nodes.iter().copied().collect());
    }

    /// All nodes hear each other again.
    pub fn heal(&self) {
        self.partition(&[]);
    }
}

impl Drop for TestCluster {
    /// Ends the nodes like killed processes, and waits: only then can their directory be removed.
    fn drop(&mut self) {
        self.nodes.values().for_each(Node::kill_at_once);
        // That they were killed is known.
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

/// Dials peers of one node, and breaks connections that go over a cut.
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
            drop(tokio::spawn(async move {
                tokio::select! {
                    // Both ends see that the connection is over.
                    _over = copy_bidirectional(&mut relay, &mut far) => {}
                    _cut = cut.wait_for(is_cut) => {}
                }
            }));
            Ok(Box::new(near) as Io)
        })
    }
}
