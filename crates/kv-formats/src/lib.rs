//! The formats of values and files that `kvctl`, the backup and the web console share.
//!
//! This crate is internal, and its API may change in any release.

pub mod diff;
pub mod jsonl;
pub mod kubernetes;
pub mod yaml;
