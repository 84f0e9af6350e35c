//! How a node is watched.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use kv_state::level::Level;

/// The settings of a running node, some of which may change.
pub type LiveOperations = Arc<ArcSwap<OperationsConfig>>;

/// What a node is told besides its [`ServerConfig`](super::ServerConfig), whose fields programs name one by one.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct OperationsConfig {
    /// Whether the client port answers HTTP: the page, health and metrics.
    pub http: bool,
    /// Whether it answers clients of etcd, which speak HTTP/2.
    pub etcd: bool,
    /// Operations, and comparisons, that a transaction of theirs may have.
    pub etcd_operations: usize,
    /// The largest write of theirs, in bytes.
    pub etcd_request_bytes: usize,
    /// How often their watches are told that nothing has changed, if they want to know.
    pub etcd_progress: Duration,
    /// Names besides the members' under which the page is given.
    pub http_hosts: Vec<String>,
    /// Where else health and metrics are given, in plain text.
    pub http_listen: Option<SocketAddr>,
    /// The node's certificate; `None`: connections are neither encrypted nor authenticated.
    pub tls: Option<TlsConfig>,
    /// Requests that take longer are logged, one line each; 0: none.
    pub slow: Duration,
    /// Whether such a line has the key.
    pub log_keys: bool,
    /// Whether everybody may read the metrics, also if the cluster has users.
    pub open_metrics: bool,
    /// A socket on which everybody may do everything who can open it; relative to the data directory.
    pub admin_socket: Option<PathBuf>,
    /// Logins, refusals and changes of users are written here.
    pub audit_file: Option<PathBuf>,
    /// And every write too.
    pub audit_writes: bool,
    /// Memory for large requests of clients, in bytes: beyond it they wait.
    pub client_memory_bytes: usize,
    /// The highest level that a new cluster begins at; nodes of a release that does not know it cannot take part.
    pub first_level: u16,
    /// Nothing is written while the data takes more, in bytes; 0: no quota.
    pub quota_bytes: u64,
}

/// Files in PEM format; they are read again when they change.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TlsConfig {
    /// The node's certificate, for `kv://node/ID`, and those between it and the authority.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authority that signs the certificates of all nodes and clients.
    pub ca: PathBuf,
    /// Refuse connections without TLS.
    pub required: bool,
    /// Refuse clients without a certificate.
    pub client_cert: bool,
    /// How long other nodes may use a certificate that has expired.
    pub grace: Duration,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            cert: PathBuf::new(),
            key: PathBuf::new(),
            ca: PathBuf::new(),
            required: false,
            client_cert: false,
            grace: raft_rpc::tls::GRACE,
        }
    }
}

impl Default for OperationsConfig {
    fn default() -> Self {
        Self {
            http: true,
            etcd: true,
            etcd_operations: 128,
            etcd_request_bytes: 1_536 << 10,
            etcd_progress: Duration::from_secs(10 * 60),
            http_hosts: Vec::new(),
            http_listen: None,
            tls: None,
            slow: Duration::from_millis(500),
            log_keys: true,
            open_metrics: false,
            admin_socket: None,
            audit_file: None,
            audit_writes: false,
            client_memory_bytes: 256 << 20,
            first_level: Level::NEWEST.get(),
            quota_bytes: 0,
        }
    }
}
