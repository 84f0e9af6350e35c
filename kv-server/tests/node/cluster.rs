//! A cluster of in-process nodes on loopback and real directories, for the tests that need real sockets or threads.
//!
//! Ephemeral ports are bound before the nodes start, so tests can run in parallel. Waits poll until a deadline instead
//! of sleeping.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kv_server::{Listeners, Server, config::ServerConfig, testing::Ports};
use lsm_store::vfs::{RealVfs, Vfs};
use raft_core::{NodeId, NodeInfo};
use raft_rpc::{
    Condition, ConnectOptions, Connection, Connector, Consistency, GetRequest, KvClient,
    NodeStatus, Request, Response, TcpConnector, TimedRequest, WireError, WriteOperation,
    WriteRequest, connect_client, context_for,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub(crate) type Outcome = Result<Response, WireError>;

/// A timeout generous enough for a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A stale read of any age.
pub(crate) const STALE: Consistency = Consistency::Stale { max_age_ms: None };

/// The nodes of a cluster, and a runtime for their clients.
pub(crate) struct Cluster {
    nodes: BTreeMap<u64, Server>,
    /// The initial members.
    initial_members: BTreeMap<NodeId, NodeInfo>,
    pub(crate) addresses: BTreeMap<u64, (SocketAddr, SocketAddr)>,
    adjust: fn(&mut ServerConfig),
    vfs: Arc<dyn Vfs>,
    pub(crate) runtime: Runtime,
    dir: TempDir,
    _ports: Ports,
}

impl Cluster {
    pub(crate) fn start(size: u64) -> Self {
        Self::start_with(size, |_config| {})
    }

    pub(crate) fn start_with(size: u64, adjust: fn(&mut ServerConfig)) -> Self {
        Self::start_on(size, Arc::new(RealVfs), adjust)
    }

    pub(crate) fn start_on(size: u64, vfs: Arc<dyn Vfs>, adjust: fn(&mut ServerConfig)) -> Self {
        let dir = TempDir::new().expect("a directory");
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let mut ports = Ports::default();
        let mut bind = || ports.bind().expect("a free port");
        let sockets: BTreeMap<u64, Listeners> =
            (1..=size).map(|id| (id, Listeners { client: bind(), peer: bind() })).collect();
        let addresses = sockets
            .iter()
            .map(|(id, sockets)| {
                let client = sockets.client.local_addr().expect("bound");
                (*id, (client, sockets.peer.local_addr().expect("bound")))
            })
            .collect();
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            initial_members: initial_members(&addresses),
            addresses,
            adjust,
            vfs,
            runtime,
            dir,
            _ports: ports,
        };
        for (id, sockets) in sockets {
            cluster.start_node(id, sockets);
        }
        cluster
    }

    fn config(&self, id: u64) -> ServerConfig {
        let (client, peer) = self.addresses[&id];
        let data_dir = self.dir.path().join(format!("node-{id:02}"));
        let mut config =
            ServerConfig::new(node(id), data_dir, client, peer, self.initial_members.clone());
        if self.initial_members.len() > 1 {
            // Tests rely on the leader that they found, and a busy machine can stall it for the default timeout.
            config.raft.election = Duration::from_secs(2);
        }
        (self.adjust)(&mut config);
        config
    }

    fn start_node(&mut self, id: u64, sockets: Listeners) {
        let config = self.config(id);
        let server =
            Server::start_on(&config, sockets, Arc::new(TcpConnector), Arc::clone(&self.vfs));
        self.nodes.insert(id, server.expect("the node starts"));
    }

    pub(crate) fn restart(&mut self, id: u64) {
        let sockets = Listeners::bind(&self.config(id)).expect("the ports are free again");
        self.start_node(id, sockets);
    }

    /// Starts a second instance of node `id` on other ports, from a copy of its data directory.
    pub(crate) fn start_copy(&mut self, id: u64) -> Server {
        self.stop(id);
        let original = self.config(id);
        let copy = self.dir.path().join("copy");
        copy_directory(&original.data_dir, &copy);
        self.restart(id);
        // The instance that connects to the leader first counts as the original.
        let read = get("key", Consistency::Linearizable);
        until("the original is back", || self.one(&self.client(id), read.clone()).is_ok());
        let any = || "127.0.0.1:0".parse().expect("an address");
        let config =
            ServerConfig { data_dir: copy, listen_client: any(), listen_peer: any(), ..original };
        Server::start(&config).expect("the copy starts")
    }

    /// Takes ownership of a running node.
    pub(crate) fn take(&mut self, id: u64) -> Server {
        self.nodes.remove(&id).expect("it runs")
    }

    pub(crate) fn stop(&mut self, id: u64) {
        self.take(id).stop().expect("a graceful shutdown");
    }

    pub(crate) fn client(&self, id: u64) -> KvClient {
        self.client_through(&TcpConnector, id)
    }

    pub(crate) fn client_through(&self, connector: &dyn Connector, id: u64) -> KvClient {
        let address = self.addresses[&id].0.to_string();
        self.runtime.block_on(async {
            let options = ConnectOptions { connect_timeout: TIMEOUT, ..ConnectOptions::default() };
            let connected = connect_client(connector, &address, None, &options).await;
            let Connection { client, dispatch, .. } = connected.expect("the node answers");
            drop(tokio::spawn(dispatch));
            client
        })
    }

    /// Sends the requests as one batch, each with `timeout`.
    pub(crate) fn batch(
        &self,
        client: &KvClient,
        requests: Vec<Request>,
        timeout: Duration,
    ) -> Vec<Outcome> {
        let timeout_ms = u32::try_from(timeout.as_millis()).expect("short");
        let batch =
            requests.into_iter().map(|request| TimedRequest { timeout_ms, request }).collect();
        self.runtime
            .block_on(client.execute(context_for(timeout + TIMEOUT), batch))
            .expect("the connection is open")
    }

    pub(crate) fn one(&self, client: &KvClient, request: Request) -> Outcome {
        let mut responses = self.batch(client, vec![request], TIMEOUT);
        assert_eq!(responses.len(), 1, "one answer to one request");
        responses.remove(0)
    }

    pub(crate) fn status(&self, client: &KvClient) -> NodeStatus {
        self.runtime.block_on(client.status(context_for(TIMEOUT))).expect("the connection is open")
    }

    /// Waits until node `id` knows a leader other than `not`, and returns it.
    pub(crate) fn leader(&self, id: u64, not: Option<u64>) -> u64 {
        let client = self.client(id);
        let mut found = None;
        until("a leader", || {
            found = self.status(&client).leader.filter(|leader| Some(*leader) != not);
            found.is_some()
        });
        found.expect("found")
    }
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).expect("made");
    for entry in fs::read_dir(from).expect("listed") {
        let path = entry.expect("listed").path();
        let to = to.join(path.file_name().expect("it has a name"));
        match path.is_dir() {
            true => copy_directory(&path, &to),
            false => drop(fs::copy(&path, &to).expect("copied")),
        }
    }
}

fn initial_members(
    addresses: &BTreeMap<u64, (SocketAddr, SocketAddr)>,
) -> BTreeMap<NodeId, NodeInfo> {
    let info = |(id, (client, peer)): (&u64, &(SocketAddr, SocketAddr))| {
        let (peer_addr, client_addr) = (peer.to_string(), client.to_string());
        (node(*id), NodeInfo { peer_addr, client_addr, storage_id: None })
    };
    addresses.iter().map(info).collect()
}

pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        std::thread::yield_now();
    }
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("not zero")
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Request {
    Request::Write(WriteRequest {
        tag: None,
        operation: WriteOperation::Put {
            key: key.into(),
            value: value.into(),
            condition: Condition::Always,
            return_previous: false,
        },
    })
}

pub(crate) fn get(key: &'static str, consistency: Consistency) -> Request {
    Request::Get(GetRequest { key: key.into(), revision: None, consistency })
}

/// Returns the revision of a successful write.
pub(crate) fn revision(outcome: Outcome) -> u64 {
    let Ok(Response::Written { revision, .. }) = outcome else {
        unreachable!("expected a revision: {outcome:?}")
    };
    revision
}

/// Returns the value from a successful read.
pub(crate) fn value(outcome: Outcome) -> Option<Bytes> {
    let Ok(Response::Value { found, .. }) = outcome else {
        unreachable!("expected a value: {outcome:?}")
    };
    found.map(|found| found.value)
}
