//! [`Refusal`]: a request that exceeds the limit of its user.

use std::time::Duration;

use kv_types::Resource;

/// A limit that refuses a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// What is limited.
    pub resource: Resource,
    /// The limit.
    pub max: u64,
    /// The usage without the request.
    pub used: u64,
    /// The time after which it may pass; zero if waiting does not help.
    pub retry_after: Duration,
}
