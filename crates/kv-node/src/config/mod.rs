//! The settings of a node.

pub mod listen;
pub mod operations;
pub mod server;
pub mod tls;
