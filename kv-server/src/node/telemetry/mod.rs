//! Metrics, logs and alarms.

pub(crate) mod advice;
pub(crate) mod alarms;
pub(crate) mod audit;
pub(crate) mod divergence;
pub(crate) mod metrics;
pub(crate) mod plaintext;
pub(crate) mod slow_requests;
