//! Real nodes and clients in virtual time.
//!
//! [`Setup::run`] gives a test a [`Cluster`] of the servers that users run, on a simulated [`Network`] and simulated [`Disk`]s.
//! Everything shares one thread, so the load of the machine cannot affect the test, and waiting costs little. [`search`] draws
//! clusters, clients and faults from a seed.
//!
//! This crate is internal, and used only by tests.

mod cluster;
mod disk;
mod files;
mod log;
mod network;
mod node;
pub mod search;
mod stream;

pub use cluster::{Cluster, Setup, TIMEOUT, eventually, run, run_on, until};
pub use disk::{Calls, Disk, Stall};
pub use network::{Links, Network, client_addr, peer_addr};
