//! Reads, merges and validates the configuration of a node.
//!
//! Flags, variables and a TOML [`file`](mod@file) give text for each [`setting`]. [`resolve`] turns it into a
//! [`ServerConfig`], or returns every error. Nothing here reads the process's environment or the clock.

pub(crate) use kv_config::operations::LiveOperations;
pub use kv_config::settings::{
    ConfigError, DEFAULT_LOG_FILTER, Given, LogConfig, LogFormat, Missing, Origin, Resolved,
    cluster, file, from_variables, resolve, resolve_all, setting, variables,
};
pub use kv_config::{
    listen::{ListenAddress, ListenConfig, ListenSocket, Scheme},
    members::{AfterRemoval, ClusterState, MembersConfig},
    operations::{OperationsConfig, TlsConfig},
    server::{RaftSettings, ServerConfig},
    tls::PeerVerify,
};
pub use kv_replica::{ChosenHistory, HistoryConfig, StorageSettings};
pub use kv_state::limits::Limits;
