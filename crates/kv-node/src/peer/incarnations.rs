//! [`PeerProcesses`]: detects two processes that run as the same node.
//!
//! Two processes with copies of one data directory would both vote, so the second is refused while the first sends
//! messages. A restarted node is not mistaken for a copy, because the connections of its old process are closed or
//! silent. If the old process resumes, the new one is disconnected, and refused when it reconnects.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Messages of a process that has ended may still arrive for this long.
const IN_FLIGHT: Duration = Duration::from_millis(100);
/// A process that is silent for this long is presumed dead. Must be shorter than the handshake timeout of the dialler.
const SILENCE_MAX: Duration = Duration::from_millis(800);
/// The time that a process gets even if it has long been silent, since this node may be the one that was paused.
const WAIT_MIN: Duration = Duration::from_millis(250);

/// The processes that send messages to this node.
#[derive(Debug, Default)]
pub(crate) struct PeerProcesses {
    /// The latest process of each node, as long as it is connected.
    last: Mutex<BTreeMap<NodeId, Weak<Process>>>,
}

#[derive(Debug)]
struct Process {
    /// The random start id.
    start: u64,
    /// The time of its last message.
    heard: watch::Sender<Instant>,
    /// The process that ran as the node before this one was admitted.
    predecessor: Weak<Self>,
}

/// A connection of a peer process. A process has several for a moment if it dials more than one address.
#[derive(Clone, Debug)]
pub(crate) struct ProcessConnection(Arc<Process>);

impl PeerProcesses {
    fn latest(&self, node: NodeId) -> Option<Arc<Process>> {
        self.last.lock().get(&node)?.upgrade()
    }

    /// Registers the process `start` of `node` as connected, until all its connections are dropped.
    pub(crate) fn connected(&self, node: NodeId, start: u64) -> ProcessConnection {
        let mut last = self.last.lock();
        let latest = last.entry(node).or_default();
        let process = latest.upgrade().filter(|it| it.start == start).unwrap_or_else(|| {
            let heard = watch::Sender::new(Instant::now());
            Arc::new(Process { start, heard, predecessor: Weak::clone(latest) })
        });
        *latest = Arc::downgrade(&process);
        ProcessConnection(process)
    }

    /// Records a sign of life that has arrived outside of the process's link.
    pub(crate) fn heard(&self, node: NodeId, start: Option<u64>) {
        let latest = self.latest(node);
        let predecessor = latest.as_ref().and_then(|it| it.predecessor.upgrade());
        for process in latest.into_iter().chain(predecessor).filter(|it| Some(it.start) == start) {
            process.heard.send_replace(Instant::now());
        }
    }

    /// Returns whether a process of `node` is connected, and has recently sent a message.
    pub(crate) fn is_active(&self, node: NodeId) -> bool {
        self.latest(node).is_some_and(|it| it.heard.borrow().elapsed() < SILENCE_MAX)
    }

    /// Completes if the predecessor of `process` sends a message again, and reinstates it as the latest process of `node`.
    pub(crate) async fn predecessor_resumed(&self, node: NodeId, process: &ProcessConnection) {
        let predecessor = &process.0.predecessor;
        let Some(mut heard) = predecessor.upgrade().map(|it| it.heard.subscribe()) else {
            return pending().await;
        };
        let since = Instant::now() + IN_FLIGHT;
        if heard.wait_for(|at| *at > since).await.is_err() {
            return pending().await;
        }
        self.last.lock().insert(node, Weak::clone(predecessor));
    }

    /// Returns whether a process other than `start` runs as `node`. Waits up to [`SILENCE_MAX`] to find out.
    pub(crate) async fn is_duplicate(&self, node: NodeId, start: u64) -> bool {
        let other = self.latest(node).filter(|it| it.start != start);
        let Some(mut heard) = other.map(|it| it.heard.subscribe()) else { return false };
        let now = Instant::now();
        loop {
            let last = *heard.borrow_and_update();
            if last > now + IN_FLIGHT {
                return true;
            }
            let deadline = (last + SILENCE_MAX).clamp(now + WAIT_MIN, now + SILENCE_MAX);
            if !matches!(timeout_at(deadline, heard.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
    }
}

impl ProcessConnection {
    /// Records the arrival of a message.
    pub(crate) fn on_message(&self) {
        self.0.heard.send_replace(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn speak(connection: &ProcessConnection) {
        loop {
            tokio::time::sleep(Duration::from_millis(90)).await;
            connection.on_message();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn detects_duplicate_but_not_restart() {
        let (processes, node) = (PeerProcesses::default(), NodeId::new(3).unwrap());
        assert!(!processes.is_duplicate(node, 1).await, "no process does");
        let first = processes.connected(node, 1);
        assert!(!processes.is_duplicate(node, 1).await, "it connects once more");
        // A second connection that ends at once must not hide the first.
        drop(processes.connected(node, 1));
        kv_runtime::select! {
            another = processes.is_duplicate(node, 2) => assert!(another, "both run"),
            () = speak(&first) => {}
        }
        assert!(!processes.is_duplicate(node, 2).await, "the machine went down: it is silent");
        let ending = async {
            first.on_message();
            drop(first);
        };
        let (another, ()) = tokio::join!(processes.is_duplicate(node, 2), ending);
        assert!(!another, "the process ended");
    }

    #[tokio::test(start_paused = true)]
    async fn resumed_process_displaces_successor() {
        let (processes, node) = (PeerProcesses::default(), NodeId::new(3).unwrap());
        let first = processes.connected(node, 1);
        assert!(!processes.is_duplicate(node, 2).await, "the first process is paused");
        let second = processes.connected(node, 2);
        assert!(!processes.is_duplicate(node, 2).await, "it connects once more");
        kv_runtime::select! {
            () = processes.predecessor_resumed(node, &second) => {}
            () = speak(&first) => {}
        }
        kv_runtime::select! {
            another = processes.is_duplicate(node, 2) => assert!(another, "both run"),
            () = speak(&first) => {}
        }
    }
}
