#![doc = include_str!("../README.md")]
#![cfg(feature = "server")]
#![cfg_attr(
    not(all(feature = "cli", feature = "etcd")),
    expect(dead_code, reason = "serve only the command line, or etcd's clients")
)]

#[cfg(feature = "cli")]
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "it runs real processes")]
pub mod cli;
pub mod config;
#[cfg(feature = "embed")]
#[expect(clippy::disallowed_methods, reason = "it runs on real threads")]
mod embed;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;

#[cfg(feature = "embed")]
pub use embed::{BuildError, Node, NodeBuilder};
#[doc(inline)]
pub use lsm_store::small_file::SmallFileError;
pub use server::{Host, Listeners, Server, ServerFailure, StartError, StopHandle};
