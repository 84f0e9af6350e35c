//! The settings of a node.

pub mod operations;
pub mod server;
