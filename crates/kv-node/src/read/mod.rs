//! Reads and waiting watches.

pub(crate) mod gate;
pub(crate) mod queues;
pub(crate) mod reader;
pub(crate) mod watchers;
