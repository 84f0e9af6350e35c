//! The address problems that this node has detected, or that its peers have announced.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::Instant;

/// An announcement expires unless it is repeated, since its sender may have stopped.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(4);

/// Address problems of this node and its peers. Each is a description, a colon, and the remedy.
#[derive(Debug, Default)]
pub struct Addresses {
    was_reached: AtomicBool,
    problem: Mutex<Option<String>>,
    client_hint: Mutex<Option<String>>,
    announced: Mutex<BTreeMap<NodeId, (Instant, String)>>,
}

impl Addresses {
    /// Records that a peer has connected to this node.
    pub fn mark_reached(&self) {
        self.was_reached.store(true, Ordering::Relaxed);
    }

    /// Returns whether a peer has ever connected to this node.
    pub fn was_reached(&self) -> bool {
        self.was_reached.load(Ordering::Relaxed)
    }

    /// Sets the explanation that [`Self::problem`] returns.
    pub fn set_problem(&self, problem: Option<String>) {
        *self.problem.lock() = problem;
    }

    /// Sets the hint for clients, and returns the previous one.
    pub fn replace_client_hint(&self, hint: Option<String>) -> Option<String> {
        std::mem::replace(&mut *self.client_hint.lock(), hint)
    }

    /// Explains why peers cannot connect to this node.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone().filter(|_| !self.was_reached.load(Ordering::Relaxed))
    }

    /// Explains why clients may be unable to connect to this node.
    pub fn client_hint(&self) -> Option<String> {
        self.client_hint.lock().clone()
    }

    /// Records that a peer has reported a problem with its own address.
    pub fn record_announcement(&self, peer: NodeId, problem: String) {
        let mut announced = self.announced.lock();
        announced.retain(|_peer, (at, _problem)| at.elapsed() < ANNOUNCEMENT_TTL);
        announced.insert(peer, (Instant::now(), problem));
    }

    /// Returns the problem that a peer has recently reported.
    pub fn announced_by(&self, peer: NodeId) -> Option<String> {
        let (at, problem) = self.announced.lock().get(&peer)?.clone();
        (at.elapsed() < ANNOUNCEMENT_TTL).then_some(problem)
    }
}
