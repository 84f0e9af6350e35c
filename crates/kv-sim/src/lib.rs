//! A deterministic simulation of whole clusters, and the checkers that it shares with the tests of real processes.
//!
//! This crate is internal, and used only by tests.

pub mod history;
pub mod linearizability;
pub mod model;
pub mod sim;
pub mod workload;
