//! What etcd's clients and servers say to each other, and its database files.
//!
//! * [`messages`]: those of its protocol, version 3, also in JSON
//! * [`client`]: asks an etcd over gRPC · [`framed`]: a message as gRPC sends it
//! * [`bolt`]: reads and makes the files that `etcdctl snapshot` saves and restores · [`records`]: what is in them
//! * [`auth`]: converts users and roles to and from etcd's

pub mod auth;
pub mod bolt;
pub mod client;
mod frame;
mod json;
pub mod messages;
pub mod records;

pub use frame::{PREFIX_BYTES, framed};
