//! [`PeerProcesses`]: detects two processes that run as the same node.
//!
//! Two processes with copies of one data directory would both vote, so the second is refused while the first sends
//! messages. A restarted node is not mistaken for a copy, because the connections of its old process are closed or
//! silent. If the old process resumes, the new one is disconnected, and refused when it reconnects.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// Messages of a process that has ended may still arrive for this long.
const IN_FLIGHT: Duration = Duration::from_millis(100);
/// A process that is silent for this long is presumed dead. Must be shorter than the handshake timeout of the dialler.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// The processes that send messages to this node.
#[derive(Debug, Default)]
pub(crate) struct PeerProcesses {
    /// The latest process of each node.
    last: Mutex<BTreeMap<NodeId, Process>>,
}

/// The random start id of a process, and the time of its last message. The channel closes with the connection.
type Process = (u64, watch::Receiver<Instant>);

/// The process that ran as a node before another one was admitted.
#[derive(Debug)]
pub(crate) struct Predecessor(Option<Process>);

/// The connection of a peer process.
#[derive(Clone, Debug)]
pub(crate) struct ProcessConnection(Arc<watch::Sender<Instant>>);

impl PeerProcesses {
    /// Registers the process `start` of `node` as connected, until the returned connection is dropped.
    pub(crate) fn connected(&self, node: NodeId, start: u64) -> (ProcessConnection, Predecessor) {
        let (heard, when) = watch::channel(Instant::now());
        let before = self.last.lock().insert(node, (start, when));
        let before = before.filter(|(other, _)| *other != start);
        (ProcessConnection(Arc::new(heard)), Predecessor(before))
    }

    /// Completes if the predecessor sends a message again, and reinstates it as the latest process of `node`.
    pub(crate) async fn predecessor_resumed(&self, node: NodeId, predecessor: Predecessor) {
        let Predecessor(Some((start, mut heard))) = predecessor else { return pending().await };
        let since = Instant::now() + IN_FLIGHT;
        if heard.wait_for(|at| *at > since).await.is_err() {
            return pending().await;
        }
        self.last.lock().insert(node, (start, heard));
    }

    /// Returns whether a process other than `start` runs as `node`. Waits up to [`SILENCE_MAX`] to find out.
    pub(crate) async fn is_duplicate(&self, node: NodeId, start: u64) -> bool {
        let last = self.last.lock().get(&node).cloned();
        let Some((_, mut heard)) = last.filter(|(other, _)| *other != start) else { return false };
        let since = Instant::now() + IN_FLIGHT;
        let again = timeout(SILENCE_MAX, heard.wait_for(|at| *at > since)).await;
        again.is_ok_and(|heard| heard.is_ok())
    }
}

impl ProcessConnection {
    /// Records the arrival of a message.
    pub(crate) fn on_message(&self) {
        self.0.send_replace(Instant::now());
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
        let (first, _) = processes.connected(node, 1);
        assert!(!processes.is_duplicate(node, 1).await, "it connects once more");
        tokio::select! {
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
        let (first, _) = processes.connected(node, 1);
        assert!(!processes.is_duplicate(node, 2).await, "the first process is paused");
        let (_second, predecessor) = processes.connected(node, 2);
        assert!(!processes.is_duplicate(node, 2).await, "it connects once more");
        tokio::select! {
            () = processes.predecessor_resumed(node, predecessor) => {}
            () = speak(&first) => {}
        }
        tokio::select! {
            another = processes.is_duplicate(node, 2) => assert!(another, "both run"),
            () = speak(&first) => {}
        }
    }
}
