//! Queues, clocks and the lifecycle of a node.

pub(crate) mod account;
pub(crate) mod client_gate;
pub(crate) mod clock;
pub(crate) mod driver_queue;
#[cfg(test)]
mod driver_queue_tests;
pub(crate) mod etcd_origin;
pub(crate) mod fair_queue;
pub(crate) mod inbox;
#[cfg(test)]
mod inbox_tests;
pub mod lifecycle;
pub(crate) mod local;
pub(crate) mod memory;
pub(crate) mod offload;
pub(crate) mod read_request;
pub(crate) mod sync;
