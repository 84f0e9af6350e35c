//! [`NodeParts`]: the components below the services, while a node is assembled.

use std::sync::Arc;

use kv_state::StateReader;
use kv_telemetry::Telemetry;

use crate::{
    auth::Auth,
    base::{local::LocalNode, memory::MemoryBudget},
    cluster::{ClusterHandle, tls::NodeTls},
    dispatch::dispatcher::Dispatcher,
    driver::capacity::Capacity,
    handle::ConsensusHandle,
    read::{gate::ReadGate, watchers::Watchers},
};

/// The components of a node. Constructors take the ones that they need, so nothing reaches another layer through this.
#[derive(Debug)]
pub(crate) struct NodeParts {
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
}
