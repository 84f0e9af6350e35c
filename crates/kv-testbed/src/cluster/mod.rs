//! [`Cluster`]: the nodes of a test, and the faults that it can inflict on them.

mod setup;

use std::{
    cell::{Cell, LazyCell, Ref, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    fs,
    sync::Arc,
    time::Duration,
};

use etcd_wire::client::Channel;
use futures::{FutureExt as _, future::join_all};
use kv_client::{Client, ClientBuilder, Revision};
use kv_net::{Connector, Io, tls::TlsConnector};
use kv_node::parts::NodeParts;
use kv_runtime::simulation::Process;
use kv_server::{
    ServerFailure,
    config::{OperationsConfig, ServerConfig},
};
use kv_state::level::Level;
use lsm_store::vfs::CrashPolicy;
use raft_core::{NodeId, NodeInfo};
use tokio::time::{Instant, sleep, timeout};

pub use self::setup::{Setup, run, run_on};
use crate::{
    disk::Disk,
    files::Files,
    network::{CLIENTS, Network, client_addr, peer_addr},
    node::{Exit, Node},
};

/// The virtual time after which a test gives up waiting.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(10);

/// Waits until `condition` holds.
///
/// # Panics
/// If that takes longer than [`TIMEOUT`].
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(POLL).await;
        }
    };
    assert!(timeout(TIMEOUT, polling).await.is_ok(), "{what}: not within {TIMEOUT:?}");
}

/// Repeats `attempt` until it succeeds.
///
/// # Panics
/// With its last error, if that takes longer than [`TIMEOUT`].
pub async fn eventually<T, E: Debug>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match timeout(2 * TIMEOUT, attempt()).await.expect("an attempt ends") {
            Ok(value) => return value,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "after {TIMEOUT:?}: {error:?}"),
        }
        sleep(POLL).await;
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
    files: LazyCell<Files>,
}

#[derive(Clone)]
struct Machine {
    host: u64,
    disk: Disk,
    /// The cluster id of a node that is not a founder.
    join: Option<u128>,
    priority: u8,
    is_next_release: bool,
}

impl Cluster {
    async fn start(setup: Setup) -> Self {
        let network = Network::default();
        let connector = Arc::new(network.attach(CLIENTS));
        let (machines, running, exits) = Default::default();
        let cluster = Self {
            setup,
            network,
            connector,
            machines,
            running,
            exits,
            files: LazyCell::new(Files::new),
        };
        let founders = (1..=cluster.setup.founders).map(|id| cluster.add(id, None));
        if cluster.setup.is_named {
            // None starts before it has found the others.
            join_all(founders).await;
        } else {
            for founder in founders {
                founder.await;
            }
        }
        cluster
    }

    async fn formed(&self) {
        let is_ready = |id: &u64| {
            let parts = self.parts(*id);
            parts.consensus.role().leader.is_some()
                && parts.state.applied().level >= Level::BASELINE
        };
        until("the cluster forms", async || self.ids().iter().all(is_ready)).await;
    }

    /// Lets all threads end, so that their memory is freed.
    async fn end(self) {
        self.running.take().values().for_each(Node::kill);
        timeout(TIMEOUT, join_all(self.exits.take())).await.expect("killed nodes exit");
    }

    async fn add(&self, id: u64, join: Option<u128>) {
        let is_next_release = self.setup.is_mixed && id > 1;
        let machine = Machine { host: id, disk: Disk::new(), join, priority: 0, is_next_release };
        self.machines.borrow_mut().insert(id, machine);
        self.restart(id).await;
    }

    /// Starts a node that has been added to the membership, or that has a name and adds itself.
    pub async fn join(&self, id: u64) {
        let cluster = self.parts(self.ids()[0]).local.hello.cluster;
        self.add(id, cluster.map(|it| it.0)).await;
    }

    /// Starts a node that has stopped.
    pub async fn restart(&self, id: u64) {
        let machine = self.machines.borrow()[&id].clone();
        let node = self.launch(id, machine).await;
        assert!(self.running.borrow_mut().insert(id, node).is_none(), "node {id} was running");
    }

    /// Restarts the nodes that a takeover has stopped, as `kv-server run` does.
    pub async fn resume(&self) {
        let resume = async |id: u64| {
            assert!(
                self.exit(id).await.is_err_and(|it| it.is_mended_by_restart()),
                "node {id} has failed"
            );
            self.restart(id).await;
        };
        let stopped =
            self.ids().into_iter().filter(|id| self.parts(*id).local.lifecycle.is_restarting());
        join_all(stopped.map(resume)).await;
    }

    /// Keeps [resuming](Self::resume) nodes until `work` has completed, which must not stop or start any.
    pub async fn supervise<T>(&self, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let supervisor = async {
            while !is_done.get() {
                sleep(POLL).await;
                self.resume().await;
            }
        };
        tokio::join!(work.inspect(|_| is_done.set(true)), supervisor).0
    }

    /// Runs a second instance of a node on another host, from an image of its disk, until it exits.
    pub async fn run_copy(&self, id: u64, host: u64, disk: Disk) -> Result<(), ServerFailure> {
        let machine = Machine { host, disk, ..self.machines.borrow()[&id] };
        timeout(TIMEOUT, self.launch(id, machine).await.exit).await.expect("the copy exits")
    }

    async fn launch(&self, id: u64, machine: Machine) -> Node {
        let Machine { host, disk, join, priority, is_next_release } = machine;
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
        let mut operations = self.setup.operations.borrow().clone();
        operations.priority = priority;
        if self.setup.is_named {
            let entry = |id: u64| (id.to_string(), vec![format!("http://{}", peer_addr(id))]);
            operations.members.name = id.to_string();
            operations.members.peers = (1..=self.setup.founders).chain([id]).map(entry).collect();
        }
        operations.audit_file = self.setup.is_audited.then(|| self.files.audit_log(id));
        if let Some(tls) = &mut operations.tls {
            self.files.certify(config.node_id, tls);
        }
        let process = Process::create();
        self.setup.log.follow(id, process.clone());
        let node = Node::start(
            process,
            config,
            operations,
            self.network.attach(host),
            disk,
            is_next_release,
        )
        .await;
        assert_eq!(node.parts.local.node().get(), id, "the node has discovered another id");
        self.exits.borrow_mut().push(node.exit.clone());
        node
    }

    /// Changes the operational settings of the nodes that start from now on.
    pub fn operate(&self, operate: impl FnOnce(&mut OperationsConfig)) {
        operate(&mut self.setup.operations.borrow_mut());
    }

    /// Sets `node.priority` of a running node, as a reload does.
    pub fn set_priority(&self, id: u64, priority: u8) {
        self.machines.borrow_mut().entry(id).and_modify(|it| it.priority = priority);
        let settings = &self.parts(id).local.settings;
        let mut reloaded = OperationsConfig::clone(&settings.load());
        reloaded.priority = priority;
        settings.store(Arc::new(reloaded));
    }

    /// Gives a node that has stopped an empty disk.
    pub fn wipe(&self, id: u64) {
        self.machines.borrow_mut().entry(id).and_modify(|it| it.disk = Disk::new());
    }

    /// Gives a node that has stopped the disk from an [image](Disk::image).
    pub fn restore(&self, id: u64, image: Disk) {
        self.machines.borrow_mut().entry(id).and_modify(|it| it.disk = image);
    }

    /// Lets a node pose as the next release from its next start on. Returns whether it already did.
    pub fn upgrade(&self, id: u64) -> bool {
        let mut machines = self.machines.borrow_mut();
        std::mem::replace(&mut machines.get_mut(&id).expect("it exists").is_next_release, true)
    }

    /// Kills all nodes at once, and starts them again.
    pub async fn crash_all(&self) {
        let ids = self.ids();
        ids.iter().for_each(|id| self.kill(*id));
        join_all(ids.iter().map(|id| self.restart(*id))).await;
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

    /// Waits until all running nodes have the same state, and returns its revision.
    pub async fn converged(&self) -> Revision {
        let states = || {
            let applied = self.ids().into_iter().map(|id| self.parts(id).state.applied());
            BTreeSet::from_iter(applied.map(|it| (it.revision, it.index, it.state_hash)))
        };
        until("equal states", async || states().len() == 1).await;
        states().first().expect("nothing has run since").0
    }

    /// Returns the log of a node, across restarts.
    #[must_use]
    pub fn log(&self, id: u64) -> String {
        self.setup.log.of(id)
    }

    /// Returns the audit log of a node.
    #[must_use]
    pub fn audit_log(&self, id: u64) -> String {
        fs::read_to_string(self.files.audit_log(id)).expect("the setup has audit logs")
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

    /// Like [`connector`](Self::connector), with TLS, and with a certificate if there is a `user`.
    #[must_use]
    pub fn tls_connector(&self, user: Option<&str>) -> TlsConnector {
        self.files.connector(user, Arc::clone(&self.connector))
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
