//! Runs the nodes as child processes, and ensures that none is left behind.
//!
//! ```text
//!   Children ──Action──► task of node 1 ─owns─► Child ──exit──► ChildExit ──► receiver
//!            ──Action──► task of node 2 …
//! ```
//!
//! Invariants
//! 1. Only the task that waits for a child signals it, so a reaped and reused PID is never signalled.
//! 2. A child never outlives this process. It is stopped on shutdown, killed when its task is dropped, and exits when
//!    its standard input closes if this process is killed.
//! 3. Each child has its own process group, so Ctrl-C reaches only this process, which stops the children gracefully.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::Write as _,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use raft_core::NodeId;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader},
    process::{Child, Command},
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use super::layout::{Layout, NodePlan};
use crate::cli::output;

/// The time that a child gets to stop gracefully before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The time allowed for SIGSTOP to take effect.
const FREEZE_LIMIT: Duration = Duration::from_secs(2);
/// The interval for polling whether it has. The only notification would be a process-wide SIGCHLD.
const FREEZE_POLL: Duration = Duration::from_millis(1);

/// The exit of a child process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChildExit {
    pub(crate) node: NodeId,
    pub(crate) status: ExitStatus,
}

/// A request to the task that owns a child.
#[derive(Debug)]
enum Action {
    /// Sends a signal, and replies with the result.
    Signal(Signal, oneshot::Sender<Result<(), String>>),
    /// Sends SIGSTOP, and replies once the process has stopped.
    Freeze(oneshot::Sender<Result<(), String>>),
    /// Closes standard input, then sends SIGCONT and SIGTERM.
    Stop,
    /// Sends SIGKILL.
    Kill,
}

#[derive(Debug)]
struct Running {
    actions: mpsc::Sender<Action>,
    task: JoinHandle<()>,
}

/// The children of this process.
#[derive(Debug)]
pub(crate) struct Children {
    layout: Arc<Layout>,
    verbose: bool,
    running: BTreeMap<NodeId, Running>,
    exits: mpsc::Sender<ChildExit>,
}

impl Children {
    /// Creates an empty set. The receiver gets every exit, including requested ones.
    pub(crate) fn new(layout: Arc<Layout>, verbose: bool) -> (Self, mpsc::Receiver<ChildExit>) {
        // Leave spare capacity, so that no task blocks while the receiver is busy stopping other children.
        let (exits, receiver) = mpsc::channel(layout.nodes.len() * 4);
        (Self { layout, verbose, running: BTreeMap::new(), exits }, receiver)
    }

    /// Starts a node and returns its PID.
    ///
    /// # Errors
    /// Fails if the node is already running, or its directory, log file or process cannot be created.
    pub(crate) fn start(&mut self, node: NodeId) -> Result<u32, String> {
        let plan = self.plan(node)?.clone();
        if self.running.get(&node).is_some_and(|running| !running.task.is_finished()) {
            return Err(format!("node {node} is already running"));
        }
        let directory = plan.directory.display();
        fs::create_dir_all(&plan.directory)
            .map_err(|error| format!("cannot create directory {directory}: {error}"))?;
        let log_file = plan.log_file();
        let log = OpenOptions::new()
            .append(true)
            .create(true)
            .open(&log_file)
            .map_err(|error| format!("cannot open {}: {error}", log_file.display()))?;
        let child = self.spawn(&plan, &log)?;
        let pid = child.id().unwrap_or_default();
        let (actions, receiver) = mpsc::channel(4);
        let exits = self.exits.clone();
        let task =
            tokio::spawn(supervise(node, child, receiver, exits, self.verbose.then_some(log)));
        self.running.insert(node, Running { actions, task });
        Ok(pid)
    }

    fn spawn(&self, plan: &NodePlan, log: &File) -> Result<Child, String> {
        let program = self.layout.program();
        let failed = |error| format!("cannot start {}: {error}", program.display());
        let (out, err) = if self.verbose {
            (Stdio::null(), Stdio::piped())
        } else {
            (Stdio::null(), Stdio::from(log.try_clone().map_err(failed)?))
        };
        Command::new(program)
            .args(self.layout.arguments(plan))
            .arg("--exit-on-stdin-close")
            .stdin(Stdio::piped())
            .stdout(out)
            .stderr(err)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub(crate) async fn kill(&mut self, node: NodeId) -> Result<(), String> {
        let running =
            self.running.remove(&node).ok_or_else(|| format!("node {node} is not running"))?;
        // A closed channel means that the child has already exited.
        drop(running.actions.send(Action::Kill).await);
        running.task.await.map_err(|error| format!("waiting for node {node}: {error}"))
    }

    /// Sends SIGSTOP to a node and waits until it has stopped.
    ///
    /// # Errors
    /// Fails if the node is not running or does not stop.
    pub(crate) async fn freeze(&self, node: NodeId) -> Result<(), String> {
        self.request(node, Action::Freeze).await
    }

    /// Resumes a node with SIGCONT.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub(crate) async fn thaw(&self, node: NodeId) -> Result<(), String> {
        self.request(node, |reply| Action::Signal(Signal::CONT, reply)).await
    }

    async fn request(
        &self,
        node: NodeId,
        request: impl FnOnce(oneshot::Sender<Result<(), String>>) -> Action,
    ) -> Result<(), String> {
        let gone = || format!("node {node} is not running");
        let running = self.running.get(&node).ok_or_else(gone)?;
        let (reply, receiver) = oneshot::channel();
        running.actions.send(request(reply)).await.map_err(|_closed| gone())?;
        receiver.await.map_err(|_closed| gone())?
    }

    /// Stops all children and waits for them to exit. Kills any that outlast the grace period.
    pub(crate) async fn stop_all(&mut self) {
        let running = std::mem::take(&mut self.running);
        for child in running.values() {
            drop(child.actions.send(Action::Stop).await);
        }
        let deadline = tokio::time::Instant::now() + STOP_GRACE;
        for (node, mut child) in running {
            if tokio::time::timeout_at(deadline, &mut child.task).await.is_err() {
                output::narrate(&format!("node {node} did not stop in time, killing it"));
                drop(child.actions.send(Action::Kill).await);
                drop(child.task.await);
            }
        }
    }

    fn plan(&self, node: NodeId) -> Result<&NodePlan, String> {
        let found = self.layout.nodes.iter().find(|plan| plan.id == node);
        found.ok_or_else(|| format!("there is no node {node}"))
    }
}

/// Owns a child until it exits.
async fn supervise(
    node: NodeId,
    mut child: Child,
    mut actions: mpsc::Receiver<Action>,
    exits: mpsc::Sender<ChildExit>,
    log: Option<File>,
) {
    let copying =
        log.zip(child.stderr.take()).map(|(log, stderr)| tokio::spawn(copy_log(node, stderr, log)));
    // Holding the handle keeps the child's standard input open.
    let mut stdin = child.stdin.take();
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            Some(request) = actions.recv() => match request {
                Action::Signal(signal, reply) => drop(reply.send(send(&child, signal))),
                Action::Freeze(reply) => {
                    let frozen = match send(&child, Signal::STOP) {
                        Ok(()) => until_stopped(&child).await,
                        Err(error) => Err(error),
                    };
                    drop(reply.send(frozen));
                }
                Action::Stop => {
                    drop(stdin.take());
                    // Ignore errors: the child may have just exited.
                    drop(send(&child, Signal::CONT));
                    drop(send(&child, Signal::TERM));
                }
                Action::Kill => drop(send(&child, Signal::KILL)),
            },
        }
    };
    if let Some(copying) = copying {
        drop(copying.await);
    }
    if let Ok(status) = status
        && exits.send(ChildExit { node, status }).await.is_err()
    {
        // The receiver is dropped during shutdown.
        tracing::debug!(%node, %status, "a node has ended");
    }
}

fn pid(child: &Child) -> Result<Pid, String> {
    child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw)
        .ok_or_else(|| "the process has exited".to_owned())
}

fn send(child: &Child, signal: Signal) -> Result<(), String> {
    kill_process(pid(child)?, signal).map_err(|error| format!("cannot signal the process: {error}"))
}

/// Waits until SIGSTOP has stopped all threads of the process.
async fn until_stopped(child: &Child) -> Result<(), String> {
    let pid = pid(child)?;
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let deadline = tokio::time::Instant::now() + FREEZE_LIMIT;
    while tokio::time::Instant::now() < deadline {
        match waitid(WaitId::Pid(pid), options) {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => tokio::time::sleep(FREEZE_POLL).await,
            Err(error) => return Err(format!("waiting for SIGSTOP to take effect: {error}")),
        }
    }
    Err("the process still runs after SIGSTOP".to_owned())
}

/// Copies the log of a node to its file and, prefixed with the node id, to standard error.
async fn copy_log(node: NodeId, stderr: impl AsyncRead + Unpin, mut log: File) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        drop(writeln!(log, "{line}"));
        output::narrate(&format!("node {node} | {line}"));
    }
}
