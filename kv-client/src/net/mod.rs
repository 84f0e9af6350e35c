//! The way of a call to a node and back: routing, connections, retries and sessions.

pub(crate) mod addresses;
pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod connection;
pub(crate) mod credentials;
pub(crate) mod endpoints;
pub(crate) mod incompatible;
pub(crate) mod job;
pub(crate) mod retry;
pub(crate) mod sendable;
pub(crate) mod session;
pub(crate) mod transport;
