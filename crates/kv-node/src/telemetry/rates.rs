//! The load of the last second, as the web console shows it.

use serde::{Deserialize, Serialize};

/// What happened within the last second.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    /// Requests of clients that are connected to this node.
    pub writes: u64,
    pub(crate) reads: u64,
    /// How long they took, in milliseconds.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) log_write_p99_ms: f64,
    /// The client with most of the requests, and its share from 0 to 1.
    pub(crate) busiest: Option<(String, f64)>,
    /// When the disk will be full if it fills as in the last hour, in seconds.
    pub(crate) disk_full_in_s: Option<u64>,
}
