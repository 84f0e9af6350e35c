//! The public API of release 0.3.0. If this stops compiling, so does a user's program: fix the crate, not these files.
//!
//! Each module here stands for a public module. Its first `use` names every item, and the macros pin the signatures, fields
//! and variants that `api_0_1` does not. Signatures that mention a type of tarpc or prost are left out, as are hidden items.
//! Some types grew until 0.5.0, and are matched with a wildcard here; the test `api` keeps them as they were in that release.

#![expect(dead_code, unused_imports, reason = "it is compiled, not run")]
#![expect(unreachable_patterns, reason = "enums that may grow are matched with a wildcard")]
#![allow(clippy::all, reason = "released signatures cannot follow new lints")]

mod client;
mod core;
mod etcd;
mod rpc;
mod server;
mod store;
