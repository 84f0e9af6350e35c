//! [`Monitor`]: the status of a node, and the background tasks that check it.

pub(crate) mod addresses;
mod backups;
pub(crate) mod baseline;
pub mod description;
pub(crate) mod detour;
mod diagnostics;
pub(crate) mod divergence;
pub mod etcd_metrics;
pub mod exposition;
pub mod health;
pub(crate) mod holders;
mod incidents;
pub mod inspection;
mod key_count;
mod latency_metrics;
pub mod limits;
pub(crate) mod priority;
mod protection;
pub(crate) mod publish;
pub(crate) mod relocation;
mod remedies;
pub(crate) mod removal;
pub(crate) mod sampler;
pub(crate) mod speed;
pub(crate) mod status;
pub mod summary;
pub mod survey;
mod timeline;
mod user_usage;

use std::sync::{Arc, atomic::AtomicBool};

use kv_replica::ReplicaStatus;
use kv_state::StateReader;
use kv_telemetry::Telemetry;
use parking_lot::Mutex;
use raft_core::Term;

use crate::{
    auth::Auth,
    base::{holds::HistoryHolds, local::LocalNode, memory::MemoryBudget},
    clients::Clients,
    cluster::{
        ClusterHandle,
        tls::{NodeTls, listener::Listener},
    },
    dispatch::dispatcher::Dispatcher,
    driver::capacity::Capacity,
    handle::{ConsensusHandle, replica::Replica},
    parts::NodeParts,
    read::{gate::ReadGate, watchers::Watchers},
};

/// Reports about the node as a whole. Only this folder can reach the other layers through it.
#[derive(Debug)]
pub struct Monitor {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    cluster: Arc<ClusterHandle>,
    telemetry: Arc<Telemetry>,
    auth: Arc<Auth>,
    clients: Arc<Clients>,
    gate: Arc<ReadGate>,
    watchers: Arc<Watchers>,
    holds: Arc<HistoryHolds>,
    capacity: Arc<Capacity>,
    memory: Arc<MemoryBudget>,
    dispatcher: Arc<Dispatcher>,
    state: StateReader,
    tls: Option<Arc<NodeTls>>,
    pub(crate) listeners: Vec<Listener>,
    key_count: key_count::KeyCount,
    /// Whether this node has a priority, and is ready to take over.
    is_contender: AtomicBool,
    /// The last status that consensus reported.
    last_status: Mutex<Replica>,
}

impl Monitor {
    pub(crate) fn new(parts: &NodeParts, listeners: Vec<Listener>, status: ReplicaStatus) -> Self {
        Self {
            local: Arc::clone(&parts.local),
            consensus: Arc::clone(&parts.consensus),
            cluster: Arc::clone(&parts.cluster),
            telemetry: Arc::clone(&parts.telemetry),
            auth: Arc::clone(&parts.auth),
            clients: Arc::clone(&parts.clients),
            gate: Arc::clone(&parts.gate),
            watchers: Arc::clone(&parts.watchers),
            holds: Arc::clone(&parts.holds),
            capacity: Arc::clone(&parts.capacity),
            memory: Arc::clone(&parts.memory),
            dispatcher: Arc::clone(&parts.dispatcher),
            state: parts.state.clone(),
            tls: parts.tls.clone(),
            listeners,
            key_count: key_count::KeyCount::default(),
            is_contender: AtomicBool::new(false),
            last_status: Mutex::new(Replica {
                status,
                peers: Vec::new(),
                leases: 0,
                commits: Default::default(),
            }),
        }
    }

    /// Returns the term in the last status.
    pub(crate) fn last_term(&self) -> Term {
        self.last_status.lock().status.term
    }
}
