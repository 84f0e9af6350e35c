//! [`Cluster`]: the nodes of a test, and the faults that it can inflict on them.

use std::{
    cell::{Ref, RefCell},
    collections::BTreeMap,
    error::Error,
    sync::Arc,
    time::Duration,
};

use etcd_wire::client::Channel;
use futures::future::{LocalBoxFuture, join_all};
use kv_client_core::{Client, ClientBuilder};
use kv_net::{Connector, Io};
use kv_node::parts::NodeParts;
use kv_runtime::simulation::{self, Process};
use kv_server::{
    ServerFailure,
    config::{OperationsConfig, ServerConfig},
};
use lsm_store::vfs::CrashPolicy;
use raft_core::{NodeId, NodeInfo};
use tokio::time::{sleep, timeout};

use crate::{
    disk::Disk,
    network::{CLIENTS, Network, client_addr, peer_addr},
    node::{Exit, Node},
};

/// The virtual time after which a test gives up waiting.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until `condition` holds.
///
/// # Panics
/// If that takes longer than [`TIMEOUT`].
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(TIMEOUT, polling).await.is_ok(), "{what}: not within {TIMEOUT:?}");
}

/// Runs `test` with a client of a single node, and panics if it fails.
pub fn run(test: impl AsyncFnOnce(Client) -> Result<(), Box<dyn Error>>) {
    run_on(1, async |cluster| test(cluster.client()).await);
}

/// Runs `test` with a cluster of `nodes` nodes, and panics if it fails.
pub fn run_on(nodes: u64, test: impl AsyncFnOnce(&Cluster) -> Result<(), Box<dyn Error>>) {
    Setup::nodes(nodes).run(test).expect("the test succeeds");
}

/// The description of a cluster. Its nodes have the default settings, including the timeouts.
pub struct Setup {
    founders: u64,
    seed: u64,
    configure: Box<dyn Fn(&mut ServerConfig)>,
    operations: OperationsConfig,
}

impl Setup {
    /// Describes a cluster with the ids 1 to `count`. `KV_SEED` selects another schedule.
    #[must_use]
    pub fn nodes(count: u64) -> Self {
        let seed =
            std::env::var("KV_SEED").map_or(0, |seed| seed.parse().expect("KV_SEED is a number"));
        let mut operations = OperationsConfig::default();
        operations.admin_socket = None;
        Self { founders: count, seed, configure: Box::new(|_| {}), operations }
    }

    /// Sets the seed of the schedule, and of all entropy.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Changes the configuration of each node.
    #[must_use]
    pub fn configure(self, configure: impl Fn(&mut ServerConfig) + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Changes the operational settings of each node.
    #[must_use]
    pub fn operate(mut self, operate: impl FnOnce(&mut OperationsConfig)) -> Self {
        operate(&mut self.operations);
        self
    }

    /// Runs `test` once every node follows a leader and has reached its feature level.
    pub fn run<T>(self, test: impl AsyncFnOnce(&Cluster) -> T) -> T {
        self.run_from_start(async |cluster| {
            cluster.formed().await;
            test(cluster).await
        })
    }

    /// Runs `test` as soon as the nodes have started.
    pub fn run_from_start<T>(self, test: impl AsyncFnOnce(&Cluster) -> T) -> T {
        let mut output = None;
        self.simulate(Box::new(|cluster| {
            Box::pin(async {
                output = Some(test(&cluster).await);
                cluster
            })
        }));
        output.expect("the test has run")
    }

    /// Not generic, so that the runtime is compiled once for all tests.
    fn simulate<'a>(self, test: Box<dyn FnOnce(Cluster) -> LocalBoxFuture<'a, Cluster> + 'a>) {
        let _log = crate::log::print();
        simulation::run(self.seed, async { test(Cluster::start(self).await).await.end().await });
    }
}

/// A running cluster. Its methods panic where a test would unwrap their result.
pub struct Cluster {
    setup: Setup,
    network: Network,
    connector: Arc<dyn Connector>,
    machines: RefCell<BTreeMap<u64, Machine>>,
    running: RefCell<BTreeMap<u64, Node>>,
    exits: RefCell<Vec<Exit>>,
}

#[derive(Clone)]
struct Machine {
    host: u64,
    disk: Disk,
    /// The cluster id of a node that is not a founder.
    join: Option<u128>,
}

impl Cluster {
    async fn start(setup: Setup) -> Self {
        let network = Network::default();
        let connector = Arc::new(network.attach(CLIENTS));
        let (machines, running, exits) = Default::default();
        let cluster = Self { setup, network, connector, machines, running, exits };
        for id in 1..=cluster.setup.founders {
            cluster.add(id, None).await;
        }
        cluster
    }

    async fn formed(&self) {
        let level = self.setup.operations.first_level;
        let is_ready = |id: &u64| {
            let parts = self.parts(*id);
            parts.consensus.role().leader.is_some() && parts.state.applied().level.get() >= level
        };
        until("the cluster forms", async || self.ids().iter().all(is_ready)).await;
    }

    /// Lets all threads end, so that their memory is freed.
    async fn end(self) {
        self.running.take().values().for_each(Node::kill);
        timeout(TIMEOUT, join_all(self.exits.take())).await.expect("killed nodes exit");
    }

    async fn add(&self, id: u64, join: Option<u128>) {
        self.machines.borrow_mut().insert(id, Machine { host: id, disk: Disk::new(), join });
        self.restart(id).await;
    }

    /// Starts a node that has been added to the membership.
    pub async fn join(&self, id: u64) {
        let cluster = self.parts(self.ids()[0]).local.hello.cluster;
        self.add(id, cluster.map(|it| it.0)).await;
    }

    /// Starts a node that has stopped.
    pub async fn restart(&self, id: u64) {
        let Machine { host, disk, join } = self.machines.borrow()[&id].clone();
        let node_id = |id| NodeId::new(id).expect("ids start at 1");
        let founders = (1..=self.setup.founders).filter(|_| join.is_none()).map(|id| {
            let (peer_addr, client_addr) = (peer_addr(id).to_string(), client_addr(id).to_string());
            (node_id(id), NodeInfo { peer_addr, client_addr, storage_id: None })
        });
        let mut config = ServerConfig::new(
            node_id(id),
            "/simulated".into(),
            client_addr(host),
            peer_addr(host),
            founders.collect(),
        );
        config.join = join;
        // Segments are filled with zeros, which takes memory here.
        config.storage.log_segment_bytes = 1 << 20;
        (self.setup.configure)(&mut config);
        let node =
            Node::start(config, self.setup.operations.clone(), self.network.attach(host), disk)
                .await;
        self.exits.borrow_mut().push(node.exit.clone());
        assert!(self.running.borrow_mut().insert(id, node).is_none(), "node {id} was running");
    }

    /// Starts a node that has stopped on another host.
    pub async fn restart_on(&self, id: u64, host: u64) {
        self.machines.borrow_mut().entry(id).and_modify(|it| it.host = host);
        self.restart(id).await;
    }

    /// Stops a node gracefully.
    pub async fn stop(&self, id: u64) {
        self.try_stop(id).await.unwrap_or_else(|failure| panic!("node {id} has failed: {failure}"));
    }

    /// Like [`stop`](Self::stop), for a node that may have failed.
    pub async fn try_stop(&self, id: u64) -> Result<(), ServerFailure> {
        self.process(id).enter(|| self.node(id).handle.stop());
        self.exit(id).await
    }

    /// Waits until a node has stopped, and returns its failure.
    pub async fn exit(&self, id: u64) -> Result<(), ServerFailure> {
        let exit = self.node(id).exit.clone();
        let result =
            timeout(TIMEOUT, exit).await.unwrap_or_else(|_| panic!("node {id} does not exit"));
        self.remove(id, None);
        result
    }

    /// Kills the process of a node.
    pub fn kill(&self, id: u64) {
        self.remove(id, None).kill();
    }

    /// Kills a node, and loses what it has not synced according to `policy`.
    pub fn cut_power(&self, id: u64, policy: CrashPolicy) {
        self.remove(id, Some(policy)).kill();
    }

    fn remove(&self, id: u64, policy: Option<CrashPolicy>) -> Node {
        self.machines.borrow_mut().entry(id).and_modify(|it| it.disk = it.disk.after_crash(policy));
        self.running.borrow_mut().remove(&id).expect("the node is running")
    }

    /// Separates `nodes` from the other nodes. Clients can still reach all.
    pub fn partition(&self, nodes: &[u64]) {
        let machines = self.machines.borrow();
        for inside in nodes.iter().map(|id| machines[id].host) {
            for (_, outside) in machines.iter().filter(|(id, _)| !nodes.contains(id)) {
                self.network.cut(inside, outside.host);
                self.network.cut(outside.host, inside);
            }
        }
    }

    /// Returns the network.
    #[must_use]
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the disk of a node. Its files are replaced by a copy whenever the node stops.
    #[must_use]
    pub fn disk(&self, id: u64) -> Disk {
        self.machines.borrow()[&id].disk.clone()
    }

    /// Returns the process of a running node.
    #[must_use]
    pub fn process(&self, id: u64) -> Process {
        self.node(id).process.clone()
    }

    /// Returns the components of a running node.
    #[must_use]
    pub fn parts(&self, id: u64) -> Arc<NodeParts> {
        Arc::clone(&self.node(id).parts)
    }

    fn node(&self, id: u64) -> Ref<'_, Node> {
        Ref::map(self.running.borrow(), |running| running.get(&id).expect("the node is running"))
    }

    /// Returns the ids of the running nodes.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.running.borrow().keys().copied().collect()
    }

    /// Waits until all running nodes follow one of them, and returns its id.
    pub async fn leader(&self) -> u64 {
        let follows =
            |id: u64, leader: u64| self.parts(id).consensus.role().leader == NodeId::new(leader);
        let agreed = || {
            self.ids().into_iter().find(|leader| self.ids().iter().all(|id| follows(*id, *leader)))
        };
        until("a leader", async || agreed().is_some()).await;
        agreed().expect("nothing has run since")
    }

    /// Returns the client address of a node.
    #[must_use]
    pub fn endpoint(&self, id: u64) -> String {
        client_addr(self.machines.borrow()[&id].host).to_string()
    }

    /// Returns the clients' access to the network.
    #[must_use]
    pub const fn connector(&self) -> &Arc<dyn Connector> {
        &self.connector
    }

    /// Returns a builder for a client of these nodes.
    pub fn client_builder(&self, ids: &[u64]) -> ClientBuilder {
        let builder = Client::builder().endpoints(ids.iter().map(|id| self.endpoint(*id)));
        builder.connector(Arc::clone(&self.connector)).timeout(TIMEOUT)
    }

    /// Returns a client of all running nodes.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client_builder(&self.ids()).connect_lazily().expect("a node is running")
    }

    /// Returns a client that uses only one node.
    #[must_use]
    pub fn client_of(&self, id: u64) -> Client {
        self.client_builder(&[id]).discover(false).connect_lazily().expect("the address is valid")
    }

    /// Connects to the client port of a node.
    pub async fn dial(&self, id: u64) -> Io {
        self.connector.connect(&self.endpoint(id)).await.expect("the node listens")
    }

    /// Connects to a node with etcd's gRPC protocol.
    pub async fn etcd(&self, id: u64) -> Channel {
        Channel::over(self.dial(id).await).await.expect("the node speaks HTTP/2")
    }
}
