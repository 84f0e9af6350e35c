//! The settings of a node.

pub mod auth;
mod jwt;
pub mod listen;
pub mod members;
pub mod operations;
pub mod policies;
pub mod server;
pub mod sizing;
pub mod tls;
