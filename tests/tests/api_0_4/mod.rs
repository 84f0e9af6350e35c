//! The public API that release 0.4.0 added. If this stops compiling, so does a user's program: fix the crate, not these files.
//!
//! The layout and the exceptions are those of `api_0_3`, except that the first `use` of a module names only its new items.
//! Methods of generic types are pinned by name.

#![expect(dead_code, unused_imports, reason = "it is compiled, not run")]
#![expect(unreachable_patterns, reason = "enums that may grow are matched with a wildcard")]
#![allow(
    clippy::all,
    unused_qualifications,
    reason = "released signatures cannot follow new lints"
)]

mod client;
mod core;
mod rpc;
mod server;
mod store;
