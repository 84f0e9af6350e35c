//! `kv-server dev`: runs a local cluster with one process per node.
//!
//! A terminal gets sentences. Otherwise, standard output has a stable format for scripts:
//!
//! ```text
//! node: id=1 pid=4711 endpoint=127.0.0.1:3331 restart: COMMAND   for each node, at startup
//! leader: node=2 term=1                                   for each new leader term
//! ready: leader=2 endpoints=127.0.0.1:3331,…              once, when all nodes agree on a leader
//! down: node=2 restart: COMMAND                           when a child exits and can be restarted
//! ```
//!
//! Exits are reported immediately. Leaders are discovered by polling every node: every 10 ms while the leader is
//! unknown, and every 100 ms otherwise. A leader change without an exit is thus seen within 100 ms plus one request.
//!
//! Nodes are never restarted, and only child processes are signalled. A node that is started manually with the
//! printed command is monitored like the others, and outlives this process.

mod children;
mod demo;
mod failover;
mod layout;
mod watch;

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf, absolute},
    sync::Arc,
    time::Duration,
};

use clap::{ArgMatches, parser::ValueSource};
use kv_replica::refuse_etcd_directory;
use kv_types::NodeStatus;
use lsm_store::vfs::RealVfs;
use raft_core::NodeId;
use tokio::{
    runtime,
    sync::{mpsc, watch as signal},
};

use self::{
    children::{ChildExit, Children},
    failover::Fault,
    layout::{Layout, NodePlan},
    watch::{Event, Watch},
};
use super::{exit, output, signals::StopSignals};

/// The polling interval while the leader is unknown.
const POLL_UNSETTLED: Duration = Duration::from_millis(10);
/// The polling interval while the cluster is stable.
const POLL_SETTLED: Duration = Duration::from_millis(100);
/// The default client port of the first node.
pub(super) const BASE_PORT: u16 = 3331;
/// The default data directory.
const DEFAULT_DIRECTORY: &str = "kv-data";
/// The smallest cluster that tolerates one failure.
const DEMO_NODES_MIN: u16 = 3;
/// The number of log lines shown for a node that exits before the cluster is ready.
const LOG_TAIL_LINES: usize = 5;
/// The text that a node logs if its directory belongs to a cluster with different members.
const OTHER_CLUSTER: &str = "belongs to cluster";

/// The text that a node logs if it was removed from its cluster.
const REMOVED: &str = "this node was removed from the cluster";
/// The number of other port ranges that a demo tries, and the distance between them.
const PORT_RETRIES_MAX: u16 = 20;
const PORT_STRIDE: u16 = 1_010;

/// Runs `kv-server dev`.
pub(super) fn run(matches: &ArgMatches) -> exit::Code {
    let count = matches.get_one::<u16>("nodes").copied().unwrap_or_default();
    let base_port = matches.get_one::<u16>("base-port").copied().unwrap_or_default();
    let verbose = matches.get_flag("verbose");
    let demo = matches.get_flag("demo");
    let failover = matches.get_one::<u32>("failover").copied();
    let fault = if matches.get_flag("freeze") { Fault::Freeze } else { Fault::Kill };
    let kills = demo || failover.is_some();
    if kills && count < DEMO_NODES_MIN {
        let what = if demo { "the demo" } else { "the measurement" };
        output::narrate(&format!(
            "error: {what} kills a node, so it needs at least {DEMO_NODES_MIN} nodes, not {count}"
        ));
        return exit::USAGE;
    }
    let given = matches.get_one::<String>("data-dir").map(PathBuf::from);
    // Keep the temporary directory until all nodes have stopped.
    let (directory, _temporary) = match (given, kills) {
        (Some(directory), _) => (directory, None),
        (None, false) => (PathBuf::from(DEFAULT_DIRECTORY), None),
        (None, true) => match tempfile::Builder::new().prefix("kv-demo-").tempdir() {
            Ok(temporary) => (temporary.path().to_owned(), Some(temporary)),
            Err(error) => return refuse(&format!("cannot create a temporary directory: {error}")),
        },
    };
    // If the default ports are taken, a demo tries others. An explicit port is never changed.
    let may_change_ports =
        kills && matches.value_source("base-port") == Some(ValueSource::DefaultValue);
    let retries = if may_change_ports { PORT_RETRIES_MAX } else { 0 };
    let elsewhere =
        (1..=retries).map(|step| plan(&directory, count, base_port + step * PORT_STRIDE));
    let here = plan(&directory, count, base_port);
    let planned = here.or_else(|taken| elsewhere.flatten().next().ok_or(taken));
    let planned = planned.and_then(|mut layout| {
        if matches.get_flag("tls") {
            // Derive the path from a node directory, which is absolute.
            let data = layout.nodes.first().and_then(|node| node.directory.parent());
            let certificates = data.unwrap_or(&directory).join("certs");
            layout.secure(certificates).map_err(|error| (exit::REFUSED, error.to_string()))?;
        }
        Ok(layout)
    });
    let layout = match planned {
        Ok(layout) => Arc::new(layout),
        Err((code, message)) => {
            output::narrate(&format!("error: {message}"));
            return code;
        }
    };
    // One thread is enough, and it ensures that children are spawned from a long-lived thread.
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return refuse(&format!("cannot start the runtime: {error}")),
    };
    runtime.block_on(async {
        match StopSignals::listen() {
            Err(error) => refuse(&format!("cannot listen for signals: {error}")),
            Ok(signals) if demo => demo::run(layout, verbose, signals).await,
            Ok(signals) => match failover {
                Some(times) => failover::run(layout, verbose, fault, times, signals).await,
                None => follow(layout, verbose, signals).await,
            },
        }
    })
}

fn refuse(message: &str) -> exit::Code {
    output::narrate(&format!("error: {message}"));
    exit::REFUSED
}

/// Builds the layout, and runs every check that is possible before a node starts.
fn plan(directory: &Path, count: u16, base_port: u16) -> Result<Layout, (exit::Code, String)> {
    let refused = |message| (exit::REFUSED, message);
    let program = env::current_exe()
        .map_err(|error| refused(format!("cannot find the path of this program: {error}")))?;
    let directory = absolute(directory).map_err(|error| {
        refused(format!("cannot make {} absolute: {error}", directory.display()))
    })?;
    let layout = Layout::new(&program, &directory, count, base_port)
        .map_err(|message| (exit::USAGE, message))?;
    if !layout.nodes.iter().any(|node| node.directory.exists()) {
        refuse_etcd_directory(&RealVfs, &directory).map_err(|error| refused(error.to_string()))?;
    }
    layout.check_ports().map_err(refused)?;
    Ok(layout)
}

/// Starts the nodes and reports their events until a stop signal arrives.
async fn follow(layout: Arc<Layout>, verbose: bool, mut signals: StopSignals) -> exit::Code {
    let (mut children, mut exits) = Children::new(Arc::clone(&layout), verbose);
    let is_terminal = io::stdout().is_terminal();
    let mut listed = Vec::new();
    let mut logs = BTreeMap::new();
    for node in &layout.nodes {
        logs.insert(node.id, LogTail::of(node));
        match children.start(node.id) {
            // On a terminal, the long restart command is only printed when the node dies.
            Ok(pid) if is_terminal => {
                listed.push(format!("node {} listens on {}, PID {pid}", node.id, node.client));
            }
            Ok(pid) => listed.push(format!(
                "node: id={} pid={pid} endpoint={} restart: {}",
                node.id,
                node.client,
                layout.restart_command(node)
            )),
            Err(message) => {
                children.stop_all().await;
                return refuse(&message);
            }
        }
    }
    for line in &listed {
        output::out(line);
    }
    let mut watch = Watch::new(layout.nodes.iter().map(|node| node.id), layout.endpoints());
    let (interval, interval_rx) = signal::channel(POLL_UNSETTLED);
    let mut responses = poll_all(&layout, &interval_rx);
    let stop = loop {
        tokio::select! {
            name = signals.next() => break name,
            Some(exited) = exits.recv() => {
                watch.died(exited.node);
                let log = logs.get(&exited.node).filter(|_| !watch.is_ready());
                report_exit(&layout, exited, log, is_terminal);
            }
            Some((node, status)) = responses.recv() => {
                for event in watch.observe(node, status.as_ref()) {
                    if is_terminal {
                        output::out(&sentence(&event, &layout));
                    } else {
                        report(&event);
                    }
                }
            }
        }
        let wanted = if watch.is_unsettled() { POLL_UNSETTLED } else { POLL_SETTLED };
        interval.send_if_modified(|interval| std::mem::replace(interval, wanted) != wanted);
    };
    output::narrate(&format!("{stop}: stopping the nodes"));
    children.stop_all().await;
    for node in watch.started_manually() {
        output::narrate(&format!("node {node} was started by hand and keeps running"));
    }
    exit::DONE
}

/// Formats an event for a terminal.
fn sentence(event: &Event, layout: &Layout) -> String {
    match event {
        Event::Leader { node, .. } => format!("node {node} is the leader"),
        Event::Ready { endpoints, .. } => {
            let count = layout.nodes.len();
            let directory = layout.nodes.first().and_then(|node| node.directory.parent());
            let directory = directory.unwrap_or(Path::new(".")).display();
            // kvctl uses the default ports without a flag.
            let usual = layout.nodes.first().is_some_and(|node| node.client.port() == BASE_PORT);
            let mut option =
                if usual { String::new() } else { format!(" --endpoints {endpoints}") };
            let authority = layout.authority();
            if let Some(authority) = &authority {
                option += &format!(" --tls-ca {}", authority.display());
            }
            let scheme = if authority.is_some() { "https" } else { "http" };
            let page = layout.nodes.first().map(|node| node.client.to_string()).unwrap_or_default();
            format!(
                "{count} nodes are ready. Try: kvctl{option} status\n\
                 Web console: {scheme}://{page}/\n\
                 Ctrl-C stops the cluster. Data and logs are in {directory}"
            )
        }
        Event::Back { node } => format!("node {node} answers again"),
        Event::Gone { node } => format!("node {node} no longer answers"),
    }
}

fn report(event: &Event) {
    if let Some(line) = event.line() {
        output::out(&line);
        return;
    }
    match event {
        Event::Back { node } => output::narrate(&format!("node {node} answers again")),
        Event::Gone { node } => output::narrate(&format!("node {node} no longer answers")),
        Event::Leader { .. } | Event::Ready { .. } => {}
    }
}

/// Reports the exit of a node. `log` is given before the cluster is ready, so that the reason for a failed start is
/// printed too.
fn report_exit(layout: &Layout, exited: ChildExit, log: Option<&LogTail>, is_terminal: bool) {
    let Some(node) = layout.nodes.iter().find(|node| node.id == exited.node) else { return };
    let lines = log.map(LogTail::tail).unwrap_or_default();
    if lines.iter().any(|line| line.contains(REMOVED)) {
        let (id, directory) = (node.id, node.directory.display());
        output::narrate(&format!(
            "node {id} was removed from the cluster; {directory} is no longer needed"
        ));
        return;
    }
    output::narrate(&format!("node {}: {}", node.id, exited.status));
    for line in &lines {
        output::narrate(&format!("node {} | {line}", node.id));
    }
    if lines.iter().any(|line| line.contains(OTHER_CLUSTER)) {
        output::narrate(
            "the data was written with another --nodes or --base-port: use the same ones, or another --data-dir",
        );
    }
    let command = layout.restart_command(node);
    output::out(&if is_terminal {
        format!("to start node {} again: {command}", node.id)
    } else {
        format!("down: node={} restart: {command}", node.id)
    });
}

/// The part of a node's log file that was written since this start.
#[derive(Debug)]
struct LogTail {
    file: PathBuf,
    from: u64,
}

impl LogTail {
    /// Records the current end of the file. Call it before the node starts.
    fn of(node: &NodePlan) -> Self {
        let file = node.log_file();
        let from = fs::metadata(&file).map_or(0, |metadata| metadata.len());
        Self { file, from }
    }

    /// Returns the last lines, or none if the file cannot be read.
    fn tail(&self) -> Vec<String> {
        let text = fs::read(&self.file).unwrap_or_default();
        let from = usize::try_from(self.from).unwrap_or(usize::MAX);
        let text = String::from_utf8_lossy(text.get(from..).unwrap_or_default());
        let lines: Vec<&str> = text.lines().collect();
        let skipped = lines.len().saturating_sub(LOG_TAIL_LINES);
        lines.iter().skip(skipped).map(ToString::to_string).collect()
    }
}

/// Polls the status of every node at the current `interval`.
fn poll_all(
    layout: &Layout,
    interval: &signal::Receiver<Duration>,
) -> mpsc::Receiver<(NodeId, Option<NodeStatus>)> {
    // Buffer one response per node; beyond that, the pollers wait.
    let (responses, receiver) = mpsc::channel(layout.nodes.len());
    for node in &layout.nodes {
        let mut probe = layout.probe(node);
        let (id, responses, mut interval) = (node.id, responses.clone(), interval.clone());
        tokio::spawn(async move {
            loop {
                let status = probe.status().await.ok();
                if responses.send((id, status)).await.is_err() {
                    return;
                }
                let pause = *interval.borrow_and_update();
                // Wake early if the interval changes, as it does when the leader exits.
                drop(tokio::time::timeout(pause, interval.changed()).await);
            }
        });
    }
    receiver
}
