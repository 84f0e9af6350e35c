//! A cluster of real processes on loopback, each with its own data directory, for the integration tests.
//!
//! Nothing here sleeps for a fixed time: every wait polls the nodes for a condition, with a generous timeout. The
//! number of concurrent clusters is limited, so that CPU contention does not cause spurious elections. When a test
//! fails, the tail of each node's log is printed.

mod command_line;
mod images;
mod operator;
mod ports;

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use kv_client::Client;
use kv_server::cli::{probe::Probe, scenario::Nodes};
use kv_types::{NodeStatus, Role};
use raft_core::NodeId;
use tempfile::TempDir;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::MissedTickBehavior,
};

use self::ports::{PEER_PORT_OFFSET, PORTS_MAX};
pub use self::{command_line::Mode, ports::free_ports};
use crate::process::{self, Process, Programs, wait_for};

/// Node 1.
pub const N1: NodeId = node(1);
/// Node 2.
pub const N2: NodeId = node(2);
/// Node 3.
pub const N3: NodeId = node(3);
/// Node 4.
pub const N4: NodeId = node(4);
/// Node 5.
pub const N5: NodeId = node(5);

/// The timeout for any wait. It expires only if something is broken.
pub const WAIT_LIMIT: Duration = Duration::from_secs(30);
/// The number of log lines per node that a failed test prints.
const LOG_TAIL_LINES: usize = 40;

/// Limits the number of concurrent clusters. Clusters are mostly idle, so it takes twelve to saturate two cores.
static CLUSTER_SLOTS: Semaphore = Semaphore::const_new(12);

/// A node's port and files, and its process while it runs.
#[derive(Debug)]
struct Node {
    client_port: u16,
    directory: PathBuf,
    log: PathBuf,
    /// The length of the log at the last start.
    log_start: usize,
    process: Option<Process>,
    probe: Probe,
    /// The id of the cluster that the node joined, or `None` for an initial member.
    joined: Option<String>,
}

/// A cluster of node processes.
///
/// A node is addressed by the id of its machine, which also gives it its name. Without `--id`, the cluster may know it by another.
#[derive(Debug)]
pub struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    programs: Programs,
    base_port: u16,
    mode: Mode,
    /// The number of nodes that the command lines list as initial members.
    listed: usize,
    extra_arguments: Vec<String>,
    client_flags: String,
    directory: TempDir,
    _permit: SemaphorePermit<'static>,
}

/// A leader and its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lead {
    /// The leader's id.
    pub node: NodeId,
    /// The leader's term.
    pub term: u64,
}

/// Returns the [`NodeId`] for `id`.
///
/// # Panics
/// If `id` is 0.
#[must_use]
pub const fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Polls `condition` until it succeeds.
///
/// # Errors
/// Its last error, after `limit`.
pub async fn wait_until<T>(
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    // The nodes would otherwise spend their time on status requests.
    let mut ticks = tokio::time::interval(Duration::from_millis(25));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let paced = async || {
        ticks.tick().await;
        condition().await
    };
    kv_server::cli::probe::wait_until(limit, paced).await
}

impl Cluster {
    /// Prepares nodes 1 to `count` in a temporary directory and on free ports, without starting them.
    pub async fn new(programs: Programs, count: u16) -> Self {
        let permit = CLUSTER_SLOTS.acquire().await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let base_port = free_ports(PORTS_MAX);
        let nodes = (0..count)
            .map(|at| {
                let id = node(u64::from(at) + 1);
                let client_port = base_port + at;
                let node = Node {
                    client_port,
                    directory: directory.path().join(format!("node-{id:02}", id = id.get())),
                    log: directory.path().join(format!("log-{id:02}", id = id.get())),
                    log_start: 0,
                    process: None,
                    probe: Probe::new(format!("127.0.0.1:{client_port}")),
                    joined: None,
                };
                (id, node)
            })
            .collect();
        Self {
            nodes,
            programs,
            base_port,
            mode: Mode::Numbered,
            listed: usize::MAX,
            extra_arguments: Vec::new(),
            client_flags: String::new(),
            directory,
            _permit: permit,
        }
    }

    /// Like [`new`](Self::new), in `mode`. Only the first `listed` nodes are initial members.
    pub async fn in_mode(programs: Programs, mode: Mode, count: u16, listed: usize) -> Self {
        let mut cluster = Self::new(programs, count).await;
        (cluster.mode, cluster.listed) = (mode, listed);
        cluster
    }

    /// Starts a cluster and waits until all nodes follow one leader.
    pub async fn started(programs: Programs, count: u16) -> Self {
        let mut cluster = Self::new(programs, count).await;
        cluster.start_all();
        cluster.wait_for_agreement().await;
        cluster
    }

    /// Starts a cluster with a longer election timeout, for tests that assert that the leader does not change. The
    /// default is too short for that on a busy machine.
    pub async fn started_calm(programs: Programs, count: u16) -> Self {
        let mut cluster = Self::new(programs, count).await;
        cluster.set_extra_arguments(&["--raft-election", "1s", "--raft-election-jitter", "500ms"]);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        cluster
    }

    /// Sets additional arguments for nodes started from now on. `{node}` is replaced with the node's id.
    pub fn set_extra_arguments(&mut self, arguments: &[&str]) {
        self.extra_arguments = arguments.iter().map(ToString::to_string).collect();
    }

    /// Sets flags for every later run of `kvctl`.
    pub fn set_client_flags(&mut self, flags: &str) {
        flags.clone_into(&mut self.client_flags);
    }

    /// Gives a node the ports that the machine `place` has at first, from its next start on. There are 16 places.
    pub fn move_to(&mut self, id: NodeId, place: u16) {
        assert!((1..=PORTS_MAX).contains(&place), "there is no place {place}");
        let node = self.nodes.get_mut(&id).unwrap();
        node.client_port = self.base_port + place - 1;
        node.probe = Probe::new(format!("127.0.0.1:{}", node.client_port));
    }

    /// Sets the binaries for nodes and commands started from now on.
    pub fn set_programs(&mut self, programs: &Programs) {
        self.programs.clone_from(programs);
    }

    /// Returns the ids of all nodes.
    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the ids of all nodes but one.
    #[must_use]
    pub fn others(&self, than: NodeId) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|id| *id != than).collect()
    }

    /// Returns a node's client address.
    #[must_use]
    pub fn endpoint(&self, id: NodeId) -> String {
        format!("127.0.0.1:{}", self.nodes[&id].client_port)
    }

    /// Returns a node's peer address.
    #[must_use]
    pub fn peer_address(&self, id: NodeId) -> String {
        format!("127.0.0.1:{}", self.nodes[&id].client_port + PEER_PORT_OFFSET)
    }

    /// Returns a node's data directory.
    #[must_use]
    pub fn directory(&self, id: NodeId) -> &Path {
        &self.nodes[&id].directory
    }

    /// Returns the cluster's temporary directory, which tests can use for their own files.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the binaries under test.
    #[must_use]
    pub fn programs(&self) -> &Programs {
        &self.programs
    }

    /// Starts a node, without waiting for it.
    ///
    /// # Panics
    /// If the node is already running.
    pub fn start(&mut self, id: NodeId) {
        self.start_with(id, "");
    }

    /// Like [`start`](Self::start), with more flags.
    pub fn start_with(&mut self, id: NodeId, flags: &str) {
        let mut arguments = self.arguments(id);
        arguments.extend(flags.split_whitespace().map(str::to_owned));
        self.start_as(id, &self.programs.node.clone(), &arguments);
    }

    /// Like [`start`](Self::start), with only its data directory added to `line`.
    pub fn start_line(&mut self, id: NodeId, line: &str) {
        let words =
            line.split_whitespace().chain(["--data-dir", self.directory(id).to_str().unwrap()]);
        let arguments = Vec::from_iter(words.map(str::to_owned));
        self.start_as(id, &self.programs.node.clone(), &arguments);
    }

    /// Starts a node with another command line, without waiting for it.
    ///
    /// # Panics
    /// If the node is already running.
    pub fn start_as(&mut self, id: NodeId, program: &Path, arguments: &[String]) {
        let node = self.nodes.get_mut(&id).unwrap();
        assert!(node.process.is_none(), "node {id} is already running");
        node.log_start = fs::read(&node.log).unwrap_or_default().len();
        let process = Process::start(program, arguments, &node.log, Stdio::null());
        node.process = Some(process);
    }

    /// Starts a new member with the command that `kvctl members add` printed, but with its data in this cluster's
    /// directory.
    ///
    /// # Panics
    /// If `command` is not such a command.
    pub fn join(&mut self, command: &[String]) -> NodeId {
        let value = |flag: &str| {
            let at = command.iter().position(|argument| argument == flag);
            command[at.unwrap_or_else(|| panic!("no {flag} in {command:?}")) + 1].clone()
        };
        assert_eq!(command[..2], ["kv-server", "run"], "{command:?}");
        let id = node(value("--id").parse().unwrap());
        let client_port = value("--listen-client").rsplit_once(':').unwrap().1.parse().unwrap();
        let added = Node {
            client_port,
            directory: self.root().join(value("--data-dir")),
            log: self.root().join(format!("log-{id:02}", id = id.get())),
            log_start: 0,
            process: None,
            probe: Probe::new(format!("127.0.0.1:{client_port}")),
            joined: Some(value("--cluster-id")),
        };
        assert!(self.nodes.insert(id, added).is_none(), "node {id} already exists");
        let (ours, theirs) = (self.arguments(id), command);
        assert!(
            theirs[2..].iter().all(|it| ours.contains(it) || it.starts_with("node-")),
            "{ours:?}"
        );
        self.start(id);
        id
    }

    /// Forgets a node, so that its id is free for a recovered one.
    pub fn forget(&mut self, id: NodeId) {
        self.nodes.remove(&id);
    }

    /// Starts every node that is not running.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            if self.nodes[&id].process.is_none() {
                self.start(id);
            }
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, id: NodeId) {
        self.take_process(id).kill();
    }

    /// Kills every node that is running.
    pub fn kill_all(&mut self) {
        self.running().into_iter().for_each(|id| self.kill(id));
    }

    /// Kills a node, and deletes its data directory.
    pub fn wipe(&mut self, id: NodeId) {
        self.kill(id);
        fs::remove_dir_all(self.directory(id)).unwrap();
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn freeze(&self, id: NodeId) {
        self.process(id).freeze();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self, id: NodeId) {
        self.process(id).thaw();
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn stop(&mut self, id: NodeId) -> Option<i32> {
        let process = self.take_process(id);
        process.terminate();
        process.wait().code()
    }

    /// Waits for a node to exit on its own, and returns its exit code.
    pub fn wait_for_exit(&mut self, id: NodeId) -> Option<i32> {
        self.take_process(id).wait().code()
    }

    /// Returns a node's log, across restarts.
    #[must_use]
    pub fn log(&self, id: NodeId) -> String {
        String::from_utf8_lossy(&fs::read(&self.nodes[&id].log).unwrap_or_default()).into_owned()
    }

    /// Waits until a node has logged `part` since its last start.
    pub fn wait_for_log(&self, id: NodeId, part: &str) {
        let node = &self.nodes[&id];
        wait_for(&format!("{part:?} in the log of node {id}"), || {
            let log = fs::read(&node.log).unwrap();
            String::from_utf8_lossy(&log[node.log_start..]).contains(part).then_some(())
        });
    }

    /// Returns the process of a running node.
    #[must_use]
    pub fn process(&self, id: NodeId) -> &Process {
        self.nodes[&id].process.as_ref().unwrap_or_else(|| panic!("node {id} is not running"))
    }

    fn take_process(&mut self, id: NodeId) -> Process {
        let process = self.nodes.get_mut(&id).unwrap().process.take();
        process.unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Requests a node's status.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn status(&mut self, id: NodeId) -> Result<NodeStatus, String> {
        self.nodes.get_mut(&id).unwrap().probe.status().await
    }

    /// Returns the status of a running node.
    ///
    /// # Panics
    /// If the node does not respond.
    pub async fn status_of(&mut self, id: NodeId) -> NodeStatus {
        // A single request times out after half a second, which a busy machine can exceed.
        self.wait_for_status(id, "responds", |_| true).await
    }

    /// Waits until a node's status satisfies `condition`.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_status(
        &mut self,
        id: NodeId,
        what: &str,
        condition: impl Fn(&NodeStatus) -> bool,
    ) -> NodeStatus {
        let found = wait_until(WAIT_LIMIT, async || {
            let status = self.status(id).await?;
            if condition(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        });
        match found.await {
            Ok(status) => status,
            Err(last) => panic!("node {id}: {what}: {last}"),
        }
    }

    /// Waits until a node in `among` is the leader in a term above `term`.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_leader_above(&mut self, term: u64, among: &[NodeId]) -> Lead {
        let found = wait_until(WAIT_LIMIT, async || {
            let mut seen = String::new();
            for id in among {
                match self.status(*id).await {
                    Ok(status) if status.role == Role::Leader && status.term > term => {
                        return Ok(Lead { node: *id, term: status.term });
                    }
                    Ok(status) => {
                        write!(seen, "{id}: {:?} {}; ", status.role, status.term).unwrap()
                    }
                    Err(error) => write!(seen, "{id}: {error}; ").unwrap(),
                }
            }
            Err(seen)
        });
        match found.await {
            Ok(lead) => lead,
            Err(last) => panic!("no leader above term {term} among {among:?}: {last}"),
        }
    }

    /// Waits until all running nodes follow the same leader, and returns that leader.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_agreement(&mut self) -> Lead {
        let running: Vec<NodeId> = self.running();
        let found = wait_until(WAIT_LIMIT, async || {
            let mut statuses = Vec::new();
            for id in &running {
                statuses.push(self.status(*id).await?);
            }
            let leader = statuses.iter().find(|status| status.role == Role::Leader);
            let lead = leader.map(|status| (status.id, status.term));
            match lead {
                Some((id, term))
                    if statuses.iter().all(|s| s.term == term && s.leader == Some(id)) =>
                {
                    Ok(Lead { node: node(id), term })
                }
                _ => Err(statuses
                    .iter()
                    .map(|s| format!("{}: {:?} {} follows {:?}; ", s.id, s.role, s.term, s.leader))
                    .collect()),
            }
        });
        match found.await {
            Ok(lead) => lead,
            Err(last) => panic!("no agreement among {running:?}: {last}"),
        }
    }

    /// Waits until all running nodes have the same applied index, state hash and revision.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_equal_states(&mut self) -> NodeStatus {
        let running: Vec<NodeId> = self.running();
        let found = wait_until(WAIT_LIMIT, async || {
            let mut statuses = Vec::new();
            for id in &running {
                statuses.push(self.status(*id).await?);
            }
            let state = |s: &NodeStatus| (s.applied_index, s.state_hash.clone(), s.revision);
            let first = state(&statuses[0]);
            if statuses.iter().all(|status| state(status) == first) {
                Ok(statuses.swap_remove(0))
            } else {
                Err(format!("{:?}", statuses.iter().map(state).collect::<Vec<_>>()))
            }
        });
        match found.await {
            Ok(status) => status,
            Err(last) => panic!("the states of {running:?} differ: {last}"),
        }
    }

    fn running(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.process.is_some()).map(|(id, _)| *id).collect()
    }

    /// Connects a client to a single node.
    ///
    /// # Panics
    /// If the node does not respond.
    pub async fn client_of(&self, id: NodeId) -> Client {
        Client::connect([self.endpoint(id)]).await.unwrap()
    }

    /// Connects a client to all nodes.
    ///
    /// # Panics
    /// If no node responds.
    pub async fn client(&self) -> Client {
        Client::connect(self.ids().into_iter().map(|id| self.endpoint(id))).await.unwrap()
    }

    /// Returns the endpoints of `ids` in the format of `--endpoints`.
    #[must_use]
    pub fn endpoints(&self, ids: &[NodeId]) -> String {
        let endpoints: Vec<String> = ids.iter().map(|id| self.endpoint(*id)).collect();
        endpoints.join(",")
    }

    /// Runs `kvctl` against the nodes `ids`. This blocks, so do not call it on a single-threaded runtime whose other
    /// tasks must make progress.
    #[must_use]
    pub fn kvctl(&self, ids: &[NodeId], arguments: &[&str]) -> Output {
        let endpoints = self.endpoints(ids);
        let mut all = vec!["--endpoints", &endpoints];
        all.extend(self.client_flags.split_whitespace().chain(arguments.iter().copied()));
        process::run(&self.programs.kvctl, &all)
    }
}

impl Nodes for Cluster {
    fn endpoints(&self) -> BTreeMap<NodeId, String> {
        self.nodes.keys().map(|id| (*id, self.endpoint(*id))).collect()
    }

    fn start(&mut self, id: NodeId) -> Result<(), String> {
        Self::start(self, id);
        Ok(())
    }

    async fn kill(&mut self, id: NodeId) -> Result<(), String> {
        Self::kill(self, id);
        Ok(())
    }

    async fn freeze(&mut self, id: NodeId) -> Result<(), String> {
        Self::freeze(self, id);
        Ok(())
    }

    async fn thaw(&mut self, id: NodeId) -> Result<(), String> {
        Self::thaw(self, id);
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for id in self.nodes.keys() {
            let log = self.log(*id);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- log tail of node {id}");
            for line in lines.iter().skip(lines.len().saturating_sub(LOG_TAIL_LINES)) {
                eprintln!("{line}");
            }
        }
    }
}
