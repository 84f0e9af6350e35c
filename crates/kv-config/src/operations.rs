//! Operational settings: front ends, TLS, logging, auditing and quotas.

use std::{error::Error, fmt, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use kv_replica::ChosenHistory;

pub use super::tls::TlsConfig;

use super::{
    listen::{ListenConfig, Scheme},
    members::MembersConfig,
    policies::Policies,
};

/// The settings of a running node, some of which can be reloaded.
pub type LiveOperations = Arc<ArcSwap<OperationsConfig>>;

/// The settings beyond [`ServerConfig`](super::server::ServerConfig), which cannot gain fields because programs
/// construct it directly.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct OperationsConfig {
    /// Whether the client port serves HTTP: the web console, health checks and metrics.
    pub http: bool,
    /// Whether the client port serves etcd clients over HTTP/2.
    pub etcd: bool,
    /// Whether the node follows etcd where etcd's behavior conflicts with this store's own.
    pub etcd_strict: bool,
    /// Whether the node starts with its client gate closed. Only `kv-server etcd` can open it again.
    pub holds_clients: bool,
    /// The etcd database that `kv-server etcd` has found in the data directory.
    pub etcd_import: Option<kv_types::EtcdImport>,
    /// Whether the etcd API is also served as JSON over HTTP.
    pub etcd_json: bool,
    /// The origins of the web pages that may use the JSON API, or `*` for all.
    pub etcd_cors: Vec<String>,
    /// The only host names that HTTP requests without TLS may carry, unless the list is empty or has `*`.
    pub etcd_hosts: Vec<String>,
    /// The maximum number of operations, and of comparisons, in an etcd transaction.
    pub etcd_operations: usize,
    /// The maximum size of an etcd write request, in bytes.
    pub etcd_request_bytes: usize,
    /// The interval of progress notifications for etcd watches that request them.
    pub etcd_progress: Duration,
    /// The host names under which the web console is served, in addition to those of the members.
    pub http_hosts: Vec<String>,
    /// Whether the web console lets visitors edit keys without logging in.
    pub http_anonymous_edit: bool,
    /// An additional address that serves health checks and metrics without TLS.
    pub http_listen: Option<SocketAddr>,
    /// Lists of listeners, and the limits of their HTTP/2 connections.
    pub listen: ListenConfig,
    /// Whether other machines are served without authentication: clients while it is disabled, and peers without a certificate.
    pub insecure: bool,
    /// The TLS settings. Without them, connections are neither encrypted nor authenticated.
    pub tls: Option<TlsConfig>,
    /// The settings for passwords and tokens.
    pub auth: super::auth::AuthConfig,
    /// The threshold of the slow request log. Zero disables it.
    pub slow: Duration,
    /// Whether the slow request log includes keys.
    pub log_keys: bool,
    /// Whether metrics can be read without authentication, even if it is enabled.
    pub open_metrics: bool,
    /// The path of a Unix socket whose clients have all permissions, relative to the data directory.
    pub admin_socket: Option<PathBuf>,
    /// The audit log, which records logins, denials and changes of users.
    pub audit_file: Option<PathBuf>,
    /// Whether the audit log also records every write.
    pub audit_writes: bool,
    /// The memory budget for large client requests, in bytes. Requests wait when it is exhausted.
    pub client_memory_bytes: usize,
    /// The data size above which writes are refused, in bytes. Zero disables the quota.
    pub quota_bytes: u64,
    /// The limits on the history that were set explicitly.
    pub chosen_history: ChosenHistory,
    /// The most compacted history that is kept for a backup which has not saved it yet, in bytes.
    pub backup_hold_bytes: u64,
    /// The node's name and URLs, and how it finds its cluster.
    pub members: MembersConfig,
    /// The preference for this node as the leader. It takes over from a leader with a lower one.
    pub priority: u8,
}

impl OperationsConfig {
    /// Returns the behaviours that `etcd_strict` selects.
    #[must_use]
    pub const fn policies(&self) -> Policies {
        Policies::new(self.etcd_strict)
    }

    /// Returns whether passwords and tokens are accepted from other machines without TLS.
    #[must_use]
    pub const fn accepts_plaintext_secrets(&self) -> bool {
        self.auth.allow_plaintext || self.policies().auth.accepts_plaintext
    }

    /// Checks that a listener for peers can admit those on other machines.
    ///
    /// # Errors
    /// It could not authenticate them, and [`insecure`](Self::insecure) is not set.
    pub fn check_peer_listener(
        &self,
        address: SocketAddr,
        scheme: Scheme,
    ) -> Result<(), OpenPeerPort> {
        let verifies = |tls: &TlsConfig| tls.verifies_peers(self.policies().tls);
        let authenticates = scheme != Scheme::Plaintext && self.tls.as_ref().is_some_and(verifies);
        let is_local = address.ip().to_canonical().is_loopback();
        if authenticates || is_local || self.insecure { Ok(()) } else { Err(OpenPeerPort) }
    }
}

/// The error of a listener through which any machine could join the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenPeerPort;

impl fmt::Display for OpenPeerPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "peers are not authenticated, so any machine could join and copy all data. Use TLS with tls.cert, tls.key and tls.ca \
             (`kvctl tls init` creates them), or listen on 127.0.0.1. On a network that you trust, set KV_INSECURE=true",
        )
    }
}

impl Error for OpenPeerPort {}

impl Default for OperationsConfig {
    fn default() -> Self {
        Self {
            http: true,
            etcd: true,
            etcd_strict: false,
            holds_clients: false,
            etcd_import: None,
            etcd_json: true,
            etcd_cors: Vec::new(),
            etcd_hosts: Vec::new(),
            etcd_operations: 128,
            etcd_request_bytes: 1_536 << 10,
            etcd_progress: Duration::from_secs(10 * 60),
            http_hosts: Vec::new(),
            http_anonymous_edit: false,
            http_listen: None,
            listen: ListenConfig::default(),
            insecure: false,
            tls: None,
            auth: super::auth::AuthConfig::default(),
            slow: Duration::from_millis(500),
            log_keys: true,
            open_metrics: false,
            admin_socket: None,
            audit_file: None,
            audit_writes: false,
            client_memory_bytes: 256 << 20,
            quota_bytes: 0,
            chosen_history: ChosenHistory::default(),
            backup_hold_bytes: 2 << 30,
            members: MembersConfig::default(),
            priority: 0,
        }
    }
}
