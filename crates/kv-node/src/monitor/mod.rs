//! [`Monitor`]: the status of a node, and the background tasks that check it.

pub(crate) mod addresses;
pub(crate) mod description;
pub(crate) mod divergence;
pub(crate) mod etcd_metrics;
pub(crate) mod exposition;
pub(crate) mod health;
pub(crate) mod inspection;
pub(crate) mod publish;
pub(crate) mod removal;
pub(crate) mod sampler;
pub(crate) mod status;
pub(crate) mod summary;

use std::sync::Arc;

use kv_state::StateReader;
use parking_lot::Mutex;

use crate::{
    auth::Auth,
    base::{local::LocalNode, memory::MemoryBudget},
    cluster::{ClusterHandle, tls::NodeTls},
    dispatch::dispatcher::Dispatcher,
    driver::capacity::Capacity,
    handle::{ConsensusHandle, work::Replica},
    read::{gate::ReadGate, watchers::Watchers},
    telemetry::Telemetry,
};

/// Read access to every layer below the service, for reports about the node as a whole.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) gate: Arc<ReadGate>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) state: StateReader,
    pub(crate) tls: Option<Arc<NodeTls>>,
    /// The last status that consensus reported.
    pub(crate) last_status: Mutex<Replica>,
}
