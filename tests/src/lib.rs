//! The harness for whole-cluster tests.

pub mod cluster;
pub mod history;
pub mod linearizability;
pub mod model;
pub mod mount;
pub mod process;
pub mod releases;
pub mod sim;
pub mod workload;

/// Compiles the Rust example in the repository's README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
