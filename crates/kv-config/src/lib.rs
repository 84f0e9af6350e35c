//! The settings of a node, and their defaults.
//!
//! This crate is internal: only the items that `kv-server` re-exports are stable.

pub mod auth;
mod jwt;
pub mod listen;
pub mod members;
pub mod operations;
mod platform;
pub mod policies;
pub mod server;
pub mod settings;
pub mod sizing;
pub mod tls;

pub use platform::memory_limit;
