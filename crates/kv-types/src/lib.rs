//! The data model of the store: requests, responses and errors.
//!
//! The order of enum variants and fields is the wire format, which `raft-rpc/PROTOCOL.md` describes. This crate has no
//! transport, so the state machine can use it without depending on an async runtime.
//!
//! This crate is internal, and its API may change in any release.

#![deny(clippy::indexing_slicing)]

mod access;
mod admin;
mod alarm;
mod backup;
pub mod calls;
mod change_log;
pub mod decode_budget;
mod fault;
mod growing;
pub mod health;
mod ids;
mod inspection;
mod kv;
mod limit;
mod lock_key;
mod manage;
mod name;
mod ordered;
mod outcome;
mod overload;
mod redacted;
mod repair;
pub mod reported_settings;
pub mod revert;
pub mod revision_clock;
pub mod revocation;
pub mod shared_bytes;
mod snapshot;
mod space;
pub mod takeover;
mod threshold;
mod timeline;
mod tls_report;
mod transaction;
pub mod ttl;
pub mod units;
mod value;
mod version;

pub use access::*;
pub use admin::*;
pub use alarm::*;
pub use backup::*;
pub use change_log::*;
pub use fault::*;
pub use growing::Growing;
pub use ids::{LeaseId, Revision};
pub use inspection::*;
pub use kv::*;
pub use limit::*;
pub use lock_key::*;
pub use manage::*;
pub use name::show_name;
pub use ordered::*;
pub use outcome::*;
pub use overload::Overload;
pub use redacted::Redacted;
pub use repair::*;
pub use snapshot::*;
pub use space::*;
pub use threshold::Threshold;
pub use timeline::*;
pub use tls_report::*;
pub use transaction::*;
pub use value::ValueError;
pub use version::*;
