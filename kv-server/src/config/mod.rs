//! Configuration: what a node is told from outside, and how it is read, merged and checked.
//!
//! ```text
//!   flags ─┐
//!   KV_… ──┼─► layers (text by setting, with its origin) ─► resolve ─► ServerConfig, LogConfig,
//!   TOML ──┘                                                OperationsConfig; or every error
//! ```
//!
//! * `server`, `operations`, `log`: the plain structs that a node starts from, with the defaults.
//! * [`units`]: durations and sizes as text; a duration always has a unit.
//! * [`cluster`]: the list of members, `1=PEER/CLIENT,2=…`.
//! * [`setting`]: the one table of settings, with their ranges; flags, environment and file are all derived from it.
//! * [`file`]: TOML to (setting, text, line); unknown keys are errors that name the nearest known one.
//! * [`variables`]: the environment; only an exact name is a setting.
//! * `given`: what the sources give, with its place · `resolve`: precedence, and rules between settings.
//!
//! Invariants
//! 1. A setting exists once, in [`setting::SETTINGS`]; nothing else knows a flag, a variable or a key.
//! 2. Reading a configuration never stops at the first error.
//! 3. Nothing here reads the process's environment or the clock; the binary passes them in.

pub mod cluster;
pub mod file;
mod given;
mod log;
#[cfg(test)]
mod release_0_1;
mod resolve;
pub mod setting;
pub mod units;
pub mod variables;

pub use given::{ConfigError, Given, Origin};
pub(crate) use kv_node::config::operations::LiveOperations;
pub use kv_node::config::operations::{OperationsConfig, TlsConfig};
pub use kv_node::config::server::{RaftSettings, ServerConfig};
pub use kv_replica::{HistoryConfig, StorageSettings};
pub use log::{DEFAULT_LOG_FILTER, LogConfig, LogFormat};
pub(crate) use resolve::needing_restart;
pub use resolve::{Missing, Resolved, from_variables, resolve, resolve_all};

pub use kv_state::limits::Limits;
