//! [`NodeParts`]: the components below the services, while a node is assembled.

use std::sync::Arc;

use kv_state::StateReader;
use kv_telemetry::Telemetry;

use crate::{
    auth::Auth,
    base::{holds::HistoryHolds, local::LocalNode, memory::MemoryBudget},
    clients::Clients,
    cluster::{ClusterHandle, tls::NodeTls},
    dispatch::dispatcher::Dispatcher,
    driver::capacity::Capacity,
    handle::ConsensusHandle,
    read::{gate::ReadGate, watchers::Watchers},
};

/// The components of a node. Constructors take the ones that they need, so nothing reaches another layer through this.
#[derive(Debug)]
#[expect(missing_docs, reason = "the type of each field describes it")]
pub struct NodeParts {
    pub local: Arc<LocalNode>,
    pub consensus: Arc<ConsensusHandle>,
    pub cluster: Arc<ClusterHandle>,
    pub telemetry: Arc<Telemetry>,
    pub auth: Arc<Auth>,
    pub clients: Arc<Clients>,
    pub gate: Arc<ReadGate>,
    pub watchers: Arc<Watchers>,
    pub holds: Arc<HistoryHolds>,
    pub capacity: Arc<Capacity>,
    pub memory: Arc<MemoryBudget>,
    pub dispatcher: Arc<Dispatcher>,
    pub state: StateReader,
    pub tls: Option<Arc<NodeTls>>,
}
