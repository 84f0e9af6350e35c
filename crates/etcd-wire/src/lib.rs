//! etcd's v3 messages and database files.
//!
//! * [`messages`]: the protobuf messages, with their JSON mapping; [`framed`] adds the gRPC prefix.
//! * [`bolt`] reads and writes the files of `etcdctl snapshot`, and [`records`] the rows in them.
//! * [`backend`] reads the history, leases and users of such a file, and [`member`] a data directory.
//! * `export` writes such a file.
//! * [`auth`] converts users and roles to and from etcd's.
//! * `client` calls a running etcd, and `metrics` reads its gauges.
//!
//! This crate is internal, and its API may change in any release. `raft-rpc` re-exports the stable items.

#![deny(clippy::indexing_slicing)]

pub mod auth;
pub mod backend;
pub mod bolt;
#[cfg(feature = "client")]
pub mod client;
pub mod export;
pub mod fence;
mod frame;
mod json;
pub mod member;
pub mod messages;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod records;

pub use frame::{PREFIX_BYTES, Prefix, append_frame, framed};

pub use self::json::first_message;
