//! Queues, clocks and the lifecycle of a node.

pub mod account;
pub mod body_memory;
pub(crate) mod claimed_dir;
pub mod client_gate;
pub mod clock;
pub(crate) mod driver_queue;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "they race real threads")]
mod driver_queue_tests;
pub(crate) mod etcd_origin;
pub mod events;
pub(crate) mod fair_queue;
pub mod holds;
pub(crate) mod inbox;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "they race real threads")]
mod inbox_tests;
pub mod lifecycle;
pub mod local;
pub mod memory;
pub mod offload;
pub mod presence;
pub mod read_request;
pub(crate) mod sync;
