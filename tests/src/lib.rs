//! The harness for whole-cluster tests.

pub mod cluster;
pub mod keys;
pub mod mount;
pub mod process;
pub mod releases;

/// Compiles the Rust example in the repository's README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
