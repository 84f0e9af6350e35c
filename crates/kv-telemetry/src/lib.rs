//! [`Telemetry`]: a node's metrics, logs and alarms.
//!
//! This crate is internal: only the items that `kv-server` re-exports are stable.

pub mod addresses;
pub mod advice;
pub mod alarms;
pub mod audit;
pub mod certified;
pub mod divergence;
pub mod holds;
pub mod jobs;
pub mod latency;
pub mod load;
pub mod metrics;
pub mod plaintext;
pub mod progress;
pub mod rates;
pub mod recent;
pub mod refusals;
pub mod slow_requests;

use std::sync::Arc;

use arc_swap::ArcSwap;
use kv_config::operations::LiveOperations;
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId};

use self::{
    addresses::Addresses, alarms::Alarms, audit::Audit, certified::Certified,
    divergence::StateChecks, load::Load, metrics::Metrics, plaintext::PlainText,
    progress::Progress, rates::Rates, refusals::RefusedLog, slow_requests::SlowRequests,
};

/// Everything that a node records about itself.
#[derive(Debug)]
pub struct Telemetry {
    /// Counters and histograms.
    pub metrics: Arc<Metrics>,
    /// The connections that were refused.
    pub refusals: RefusedLog,
    /// The clients and peers that connect without TLS.
    pub plaintext: Arc<PlainText>,
    /// The clients that present a certificate.
    pub certified: Arc<Certified>,
    /// The reason why the last reload of the settings was refused.
    pub refused_reload: Mutex<Option<String>>,
    /// The audit log.
    pub audit: Audit,
    /// The slow request log.
    pub slow_requests: SlowRequests,
    /// The load by user and by key prefix.
    pub load: Load,
    /// The active alarms.
    pub alarms: Mutex<Alarms>,
    /// The latest advice for `kvctl doctor`.
    pub advice: ArcSwap<Vec<String>>,
    /// The latest request rates.
    pub rates: ArcSwap<Rates>,
    /// The addresses that cannot be reached.
    pub addresses: Addresses,
    /// The comparisons of the state with the other nodes.
    pub divergence: Mutex<StateChecks>,
    /// The replication progress of the members.
    pub progress: Mutex<Progress>,
}

impl Telemetry {
    /// Creates the telemetry of a node that has applied its log up to `applied`.
    pub fn new(id: NodeId, settings: LiveOperations, audit: Audit, applied: LogIndex) -> Self {
        Self {
            metrics: Arc::default(),
            refusals: RefusedLog::default(),
            plaintext: Arc::default(),
            certified: Arc::default(),
            refused_reload: Mutex::default(),
            audit,
            slow_requests: SlowRequests::new(settings),
            load: Load::default(),
            alarms: Mutex::default(),
            advice: ArcSwap::default(),
            rates: ArcSwap::default(),
            addresses: Addresses::default(),
            divergence: Mutex::new(StateChecks::new(id, applied)),
            progress: Mutex::default(),
        }
    }
}
