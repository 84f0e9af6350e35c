//! [`PeerProcesses`]: which process runs as each node.
//!
//! Two processes with copies of one data directory would both vote as the same node. So the later one is refused as long as
//! the first one sends messages. A restarted node is not taken for a copy: the connections of its old process have
//! ended, or are silent. Should that one speak again, the later one has to connect once more, and is refused then.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// Messages of a process that has ended may still arrive for this long.
const IN_FLIGHT: Duration = Duration::from_millis(100);
/// A process that sends nothing for this long has ended. Shorter than the time that the dialling node waits for an answer.
const SILENCE_MAX: Duration = Duration::from_millis(800);

/// The processes that send messages to this node.
#[derive(Debug, Default)]
pub(crate) struct PeerProcesses {
    /// The last one of each node.
    last: Mutex<BTreeMap<NodeId, Process>>,
}

/// The random number of its start, and when its last message came; an error means that its connection has ended.
type Process = (u64, watch::Receiver<Instant>);

/// The process that ran as a node before another one was admitted.
#[derive(Debug)]
pub(crate) struct Predecessor(Option<Process>);

/// A connection from such a process.
#[derive(Clone, Debug)]
pub(crate) struct ProcessConnection(Arc<watch::Sender<Instant>>);

impl PeerProcesses {
    /// The process of `node` with the start number `start` is connected until the result is dropped.
    pub(crate) fn connected(&self, node: NodeId, start: u64) -> (ProcessConnection, Predecessor) {
        let (heard, when) = watch::channel(Instant::now());
        let before = self.last.lock().insert(node, (start, when));
        let before = before.filter(|(other, _)| *other != start);
        (ProcessConnection(Arc::new(heard)), Predecessor(before))
    }

    /// Done if the predecessor of a process that runs as `node` is heard again, which is the last one then.
    pub(crate) async fn speaks_again(&self, node: NodeId, predecessor: Predecessor) {
        let Predecessor(Some((start, mut heard))) = predecessor else { return pending().await };
        let since = Instant::now() + IN_FLIGHT;
        if heard.wait_for(|at| *at > since).await.is_err() {
            return pending().await;
        }
        self.last.lock().insert(node, (start, heard));
    }

    /// Whether a process other than `start` runs as `node`. Waits until that is certain.
    pub(crate) async fn another_runs(&self, node: NodeId, start: u64) -> bool {
        let last = self.last.lock().get(&node).cloned();
        let Some((_, mut heard)) = last.filter(|(other, _)| *other != start) else { return false };
        let since = Instant::now() + IN_FLIGHT;
        let again = timeout(SILENCE_MAX, heard.wait_for(|at| *at > since)).await;
        again.is_ok_and(|heard| heard.is_ok())
    }
}

impl ProcessConnection {
    /// A message has arrived.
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
    async fn a_copy_is_noticed_while_the_original_runs_and_a_restart_is_no_copy() {
        let (processes, node) = (PeerProcesses::default(), NodeId::new(3).unwrap());
        assert!(!processes.another_runs(node, 1).await, "no process does");
        let (first, _) = processes.connected(node, 1);
        assert!(!processes.another_runs(node, 1).await, "it connects once more");
        tokio::select! {
            another = processes.another_runs(node, 2) => assert!(another, "both run"),
            () = speak(&first) => {}
        }
        assert!(!processes.another_runs(node, 2).await, "the machine went down: it is silent");
        let ending = async {
            first.on_message();
            drop(first);
        };
        let (another, ()) = tokio::join!(processes.another_runs(node, 2), ending);
        assert!(!another, "the process ended");
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_only_stood_still_is_no_predecessor_any_more_when_it_speaks() {
        let (processes, node) = (PeerProcesses::default(), NodeId::new(3).unwrap());
        let (first, _) = processes.connected(node, 1);
        assert!(!processes.another_runs(node, 2).await, "it stands still");
        let (_second, predecessor) = processes.connected(node, 2);
        assert!(!processes.another_runs(node, 2).await, "it connects once more");
        tokio::select! {
            () = processes.speaks_again(node, predecessor) => {}
            () = speak(&first) => {}
        }
        tokio::select! {
            another = processes.another_runs(node, 2) => assert!(another, "both run"),
            () = speak(&first) => {}
        }
    }
}
