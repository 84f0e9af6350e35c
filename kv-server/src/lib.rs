#![doc = include_str!("../README.md")]
#![cfg_attr(
    not(all(feature = "cli", feature = "etcd")),
    expect(dead_code, unused_imports, reason = "serve only the command line, or etcd's clients")
)]

#[cfg(feature = "cli")]
pub mod cli;
pub mod config;
mod damage;
#[cfg(feature = "embed")]
mod embed;
mod files;
pub mod identity;
mod jobs;
pub mod level;
pub mod limits;
pub mod raft_log;
pub mod replica;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod require;
pub mod server;
mod small_file;
pub mod snapshot;
pub mod state_machine;
#[cfg(feature = "testing")]
pub mod testing;
mod validation;

#[cfg(feature = "embed")]
pub use embed::{BuildError, Node, NodeBuilder};
pub use server::{Listeners, Server, ServerFailure, StartError, StopHandle};
pub use small_file::SmallFileError;
