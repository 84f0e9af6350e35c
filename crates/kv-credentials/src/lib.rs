//! The formats of password hashes and of bearer tokens.
//!
//! This crate is internal, and its API may change in any release.

pub mod jwt;
pub mod refusal;
pub mod secrets;
pub mod tokens;
