//! A cluster of etcd nodes on loopback, with etcd's defaults.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_wire::{client::Channel, messages::StatusResponse};
use kv_server::cli::probe::wait_until;
use lsm_store::bench::Outcome;
use tempfile::TempDir;
use tests::cluster::free_ports;
use tests::process::Process;

use crate::connection::{Connection, call};

/// The offset of a peer port from its client port. `free_ports` checks both.
const PEER_PORT_OFFSET: u16 = 1000;
const START_MAX: Duration = Duration::from_secs(30);

/// The etcd nodes, which are killed on drop.
pub(crate) struct Etcd {
    nodes: Vec<Process>,
    endpoints: Vec<String>,
    _directory: TempDir,
}

impl Etcd {
    /// Returns the version of the `etcd` in `PATH`.
    ///
    /// # Errors
    /// If `etcd` cannot be run.
    pub(crate) fn version() -> Outcome<String> {
        let output = Command::new("etcd").arg("--version").output().map_err(|error| {
            format!("cannot run etcd: {error}; Debian has it in the package etcd-server")
        })?;
        let text = String::from_utf8(output.stdout)?;
        let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        Ok(version.ok_or("etcd --version names no version")?.to_owned())
    }

    /// Starts `count` nodes, and waits until they have a leader.
    pub(crate) async fn start(count: u16) -> Outcome<Self> {
        let directory = tempfile::Builder::new().prefix("etcd-").tempdir()?;
        let base = free_ports(count);
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peer = |port: u16| url(port + PEER_PORT_OFFSET);
        let ports = base..base + count;
        let members: Vec<String> =
            ports.clone().map(|port| format!("node-{port}={}", peer(port))).collect();
        let start = |port: u16| {
            let name = format!("node-{port}");
            let data = directory.path().join(&name).display().to_string();
            let arguments = [
                ("--name", name.clone()),
                ("--data-dir", data),
                ("--listen-client-urls", url(port)),
                ("--advertise-client-urls", url(port)),
                ("--listen-peer-urls", peer(port)),
                ("--initial-advertise-peer-urls", peer(port)),
                ("--initial-cluster", members.join(",")),
                // The default of 2 GiB would end a long run.
                ("--quota-backend-bytes", (8_u64 << 30).to_string()),
            ];
            let arguments: Vec<String> =
                arguments.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
            let log = directory.path().join(format!("log-{port}"));
            Process::start(Path::new("etcd"), &arguments, &log, Stdio::null())
        };
        let nodes = ports.clone().map(start).collect();
        let cluster = Self { nodes, endpoints: ports.map(url).collect(), _directory: directory };
        cluster.leader().await?;
        Ok(cluster)
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// Connects to the leader, because other nodes would only forward the requests.
    pub(crate) async fn connect(&self, count: usize) -> Outcome<Vec<Connection>> {
        connect(&self.leader().await?.0, count).await
    }

    /// Returns the leader's endpoint and process id.
    pub(crate) async fn leader(&self) -> Outcome<(String, u32)> {
        let found = wait_until(START_MAX, async || {
            for (endpoint, node) in self.endpoints.iter().zip(&self.nodes) {
                if is_leader(endpoint).await.map_err(|error| error.to_string())? {
                    return Ok((endpoint.clone(), node.id()));
                }
            }
            Err("no leader".to_owned())
        });
        found.await.map_err(|error| {
            let log = self.nodes.first().map(Process::log).unwrap_or_default();
            let last = log.lines().last().unwrap_or_default();
            format!("etcd does not start: {error}; last log line of the first node: {last}").into()
        })
    }
}

/// Opens `count` etcd protocol connections to a node of either store.
pub(crate) async fn connect(endpoint: &str, count: usize) -> Outcome<Vec<Connection>> {
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(Connection::Etcd(client(endpoint).await?));
    }
    Ok(connections)
}

/// Connects to either store over the etcd protocol.
pub(crate) async fn client(endpoint: &str) -> Outcome<Channel> {
    let address = endpoint.trim_prefix("http://");
    Ok(Channel::connect(address).await?)
}

async fn is_leader(endpoint: &str) -> Outcome<bool> {
    let etcd = client(endpoint).await?;
    let status: StatusResponse = call(&etcd, "etcdserverpb.Maintenance/Status", &()).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}
