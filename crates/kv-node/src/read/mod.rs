//! Reads and waiting watches.

pub mod gate;
pub(crate) mod queues;
pub(crate) mod reader;
pub mod watchers;
