//! Queues, clocks and the lifecycle of a node.

pub(crate) mod consensus_queue;
#[cfg(test)]
mod consensus_queue_tests;
pub(crate) mod inbox;
#[cfg(test)]
mod inbox_tests;
pub(crate) mod lifecycle;
pub(crate) mod process;
pub(crate) mod sync;
