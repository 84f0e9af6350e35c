//! Reads, merges and validates the configuration of a node.
//!
//! ```text
//!   flags ─┐
//!   KV_… ──┼─► layers (text by setting, with its origin) ─► resolve ─► ServerConfig, LogConfig,
//!   TOML ──┘                                                OperationsConfig; or every error
//! ```
//!
//! * `server`, `operations`, `log`: the plain structs that a node starts from, and their defaults.
//! * [`cluster`]: the member list, `1=PEER/CLIENT,2=…`.
//! * `members`: named members, `NAME=URL,…`.
//! * [`setting`]: the settings table, from which flags, variables and file keys are derived.
//! * [`file`](mod@file): the TOML file. An unknown key is an error that suggests the nearest known one.
//! * [`variables`]: the environment. Only an exact name is a setting.
//! * `given`: raw values and their origins.
//! * `resolve`: precedence, and constraints between settings.
//! * `configure`: all of this, for a program.
//!
//! Invariants
//! 1. Each setting's flag, variable and key are defined only in [`setting::SETTINGS`].
//! 2. Reading a configuration never stops at the first error.
//! 3. Nothing here reads the process's environment or the clock; the binary passes them in.

pub mod cluster;
#[cfg(feature = "program")]
pub mod configure;
pub mod file;
mod given;
mod listeners;
mod log;
mod members;
mod resolve;
pub mod setting;
mod tls;
pub mod variables;

pub use crate::{
    listen::{ListenAddress, ListenConfig, ListenSocket, Scheme},
    members::{AfterRemoval, ClusterState, MembersConfig},
    operations::{OperationsConfig, TlsConfig},
    server::{RaftSettings, ServerConfig},
    tls::PeerVerify,
};
pub use given::{ConfigError, Given, Origin};
pub use kv_replica::{HistoryConfig, StorageSettings};
pub use log::{DEFAULT_LOG_FILTER, HEADER_TARGET, LogConfig, LogFormat};
pub use resolve::needing_restart;
pub use resolve::{Missing, Resolved, from_variables, resolve, resolve_all};

pub use kv_state::limits::Limits;
