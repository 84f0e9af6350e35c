//! [`Telemetry`]: metrics, logs and alarms.

pub(crate) mod addresses;
pub(crate) mod advice;
pub(crate) mod alarms;
pub(crate) mod audit;
pub(crate) mod divergence;
pub mod metrics;
pub mod plaintext;
pub(crate) mod progress;
pub mod rates;
pub mod refusals;
pub(crate) mod slow_requests;

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use raft_core::LogIndex;

use self::{
    addresses::Addresses, alarms::Alarms, audit::Audit, divergence::StateChecks, metrics::Metrics,
    plaintext::PlainText, progress::Progress, rates::Rates, refusals::RefusedLog,
    slow_requests::SlowRequests,
};
use crate::base::local::LocalNode;

/// Everything that a node records about itself.
#[derive(Debug)]
pub struct Telemetry {
    /// Counters and histograms.
    pub metrics: Arc<Metrics>,
    /// The connections that were refused.
    pub refusals: RefusedLog,
    /// The clients and peers that connect without TLS.
    pub plaintext: Arc<PlainText>,
    pub(crate) audit: Audit,
    pub(crate) slow_requests: SlowRequests,
    pub(crate) alarms: Mutex<Alarms>,
    pub(crate) advice: ArcSwap<Vec<String>>,
    pub(crate) rates: ArcSwap<Rates>,
    pub(crate) addresses: Addresses,
    pub(crate) divergence: Mutex<StateChecks>,
    pub(crate) progress: Mutex<Progress>,
}

impl Telemetry {
    /// Creates the telemetry of a node that has applied its log up to `applied`.
    pub(crate) fn new(local: &LocalNode, audit: Audit, applied: LogIndex) -> Self {
        Self {
            metrics: Arc::default(),
            refusals: RefusedLog::default(),
            plaintext: Arc::default(),
            audit,
            slow_requests: SlowRequests::new(Arc::clone(&local.settings)),
            alarms: Mutex::default(),
            advice: ArcSwap::default(),
            rates: ArcSwap::default(),
            addresses: Addresses::default(),
            divergence: Mutex::new(StateChecks::new(local.id, applied)),
            progress: Mutex::default(),
        }
    }
}
