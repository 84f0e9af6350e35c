//! The settings of a node.

pub(crate) mod operations;
pub(crate) mod server;
