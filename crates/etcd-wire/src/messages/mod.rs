//! The messages of etcd's v3 API. Names, field numbers and types follow etcd, whose documentation defines them.
//! Requests or responses of different methods share a struct if they have the same fields.

#![expect(missing_docs, reason = "etcd documents them")]

#[macro_use]
mod declare;

mod auth;
mod cluster;
mod enums;
mod kv;
mod lease;
mod status;
mod watch;

pub use auth::*;
pub use cluster::*;
pub use enums::*;
pub use kv::*;
pub use lease::*;
pub use status::*;
pub use watch::*;
