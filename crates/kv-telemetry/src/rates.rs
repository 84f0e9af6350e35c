//! The load of the last second, as the web console shows it.

use serde::{Deserialize, Serialize};

use crate::{latency::Latency, load::TopLoad};

/// The request rates and latencies of the last second.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    /// The number of successful writes by the clients of this node.
    pub writes: u64,
    /// The number of their writes that were valid, but failed.
    pub failed_writes: u64,
    /// The number of successful reads by the clients of this node.
    pub reads: u64,
    /// The median request latency, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the request latency, in milliseconds.
    pub p99_ms: f64,
    /// The 99th percentile of the time to append and sync, in milliseconds.
    pub log_write_p99_ms: f64,
    /// The client with most of the requests, and its share from 0 to 1.
    pub busiest: Option<(String, f64)>,
    /// The seconds until the disk is full, extrapolated from the last hour.
    pub disk_full_in_s: Option<u64>,
    /// The parts of the latency, and the round-trip times.
    pub latency: Latency,
    /// The users and key prefixes with the most load.
    pub load: TopLoad,
}
