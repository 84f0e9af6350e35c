//! The messages of etcd's protocol, version 3: names, numbers and types are etcd's, whose documentation says what they
//! mean. Requests and answers of several methods that have the same fields are one struct.

#![expect(missing_docs, reason = "they are etcd's")]

mod auth;
mod cluster;
mod kv;
mod lease;
mod watch;

pub use auth::*;
pub use cluster::*;
pub use kv::*;
pub use lease::*;
pub use watch::*;
