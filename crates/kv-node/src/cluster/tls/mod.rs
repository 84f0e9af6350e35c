//! [`NodeTls`]: TLS for incoming and outgoing connections.

mod connector;
mod fallback;
mod host_rule;
pub mod listener;
mod loaded;
mod peers;
mod reload;

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwap;
use kv_config::{
    operations::LiveOperations,
    policies::TlsPolicy,
    tls::{TlsConfig, system_cas},
};
use kv_net::{
    Connector, Io, Port,
    tls::{Certificate, Revocations, TlsConnector, TrustedCas, is_loopback},
};
use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::timeout;

pub(crate) use self::{
    connector::PeerConnector,
    loaded::{Expected, expiry_text},
    peers::Known,
};
use self::{
    host_rule::HostRule,
    loaded::{Loaded, TlsProblem, TlsProblemKind, Usage},
    reload::Watched,
};

const LOG_TARGET: &str = "kv_server::server::tls";

/// The timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The certificates, keys, CAs and revocation lists of a node, reloaded when their files change.
#[derive(Debug)]
pub struct NodeTls {
    config: TlsConfig,
    policy: TlsPolicy,
    host_rule: HostRule,
    /// The source of the TLS requirements, which can be reloaded.
    operations: LiveOperations,
    now: ArcSwap<Loaded>,
    /// For the client port and for the peer port.
    revocations: [Option<Arc<Revocations>>; 2],
    trusted: [Arc<TrustedCas>; 2],
    /// The two revocation lists, and all other files.
    watched: [Mutex<Watched>; 3],
    configured_peers: Mutex<Vec<String>>,
    /// The dialler of a node without a certificate for peers, once it has been needed.
    anonymous: OnceLock<TlsConnector>,
}

impl NodeTls {
    /// Loads the TLS files of `node`, which is `None` while its id is unknown, and logs any [`warnings`](Self::warnings).
    ///
    /// # Errors
    /// See [`NodeTls::load`].
    pub fn new(
        config: TlsConfig,
        operations: LiveOperations,
        node: impl Into<Option<NodeId>>,
    ) -> io::Result<Arc<Self>> {
        let this = Self::load(config, operations, node.into())?;
        for warning in this.warnings() {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        Ok(Arc::new(this))
    }

    /// Loads and checks the TLS files of `node`.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or a certificate belongs to another node, CA or usage.
    pub fn load(
        config: TlsConfig,
        operations: LiveOperations,
        node: Option<NodeId>,
    ) -> io::Result<Self> {
        let policy = operations.load().policies().tls;
        let lists = [Port::Client, Port::Peer].map(|port| config.port(port, policy)?.crl);
        let watched =
            [Watched::new(lists[0]), Watched::new(lists[1]), Watched::new(config.files())];
        let [for_clients, for_peers] =
            lists.map(|file| file.map(Revocations::read).transpose().map_err(io::Error::other));
        let revocations = [for_clients?, for_peers?];
        let trusted = Default::default();
        let loaded = Loaded::read(&config, policy, revocations.clone(), &trusted);
        let loaded = loaded.map_err(io::Error::other)?;
        let this = Self {
            host_rule: HostRule::new(&config, policy, loaded.for_peers()),
            config,
            policy,
            operations,
            now: ArcSwap::from_pointee(loaded),
            revocations,
            trusted,
            watched: watched.map(Mutex::new),
            configured_peers: Mutex::default(),
            anonymous: OnceLock::new(),
        };
        let problems = this.problems(&Expected { node, ..Expected::default() });
        match problems.into_iter().find(|problem| this.is_fatal(problem)) {
            Some(problem) => Err(io::Error::other(problem.text)),
            None => Ok(this),
        }
    }

    /// Returns an instance without files, if a node that has no certificate may dial with TLS.
    pub(crate) fn without_files(operations: &LiveOperations) -> Option<Arc<Self>> {
        let this = Self::load(TlsConfig::default(), Arc::clone(operations), None).ok()?;
        this.policy.dials_anonymously.then(|| Arc::new(this))
    }

    /// Returns the dialler for a peer that needs TLS, when this node has no certificate for peers.
    pub(crate) fn anonymous_dialler(this: Option<&Self>) -> io::Result<TlsConnector> {
        let missing = || {
            io::Error::other("TLS is required, but this node has no certificate and CA for peers")
        };
        let this = this.filter(|it| it.policy.dials_anonymously).ok_or_else(missing)?;
        if let Some(dialler) = this.anonymous.get() {
            return Ok(dialler.clone());
        }
        let dialler = TlsConnector::new(&system_cas().ok_or_else(missing)?, None)
            .map_err(io::Error::other)?;
        Ok(this.anonymous.get_or_init(|| dialler).clone())
    }

    /// Returns the problems of the files that do not prevent a start.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.now.load().exposed.clone();
        for problem in self.problems(&Expected::default()) {
            // The CA of clients need not be the one that signed the server's certificate.
            let is_normal =
                (problem.usage, problem.kind) == (Usage::AcceptingClients, TlsProblemKind::Issuer);
            if !is_normal && !warnings.contains(&problem.text) {
                warnings.push(problem.text);
            }
        }
        warnings
    }

    fn problems(&self, expected: &Expected) -> Vec<TlsProblem> {
        self.now.load().problems(self.host_rule, expected, unix_now())
    }

    /// Returns whether a problem prevents a start. An expired certificate does not, because of the grace period.
    fn is_fatal(&self, problem: &TlsProblem) -> bool {
        match problem.kind {
            TlsProblemKind::Holder => true,
            _ if self.policy.starts_with_any_certificate => false,
            TlsProblemKind::Issuer => problem.usage != Usage::AcceptingClients,
            // A single node may have a certificate that was only meant for serving clients.
            TlsProblemKind::KeyUsage => {
                problem.usage != Usage::DiallingPeers
                    || self.now.load().names_node()
                    || !self.config.peer_cert.as_os_str().is_empty()
            }
            TlsProblemKind::Time
            | TlsProblemKind::Revoked
            | TlsProblemKind::NotAllowed
            | TlsProblemKind::Host => false,
        }
    }

    /// Returns the text of the `certificate` alarm, if it is due.
    pub(crate) fn problem(&self, expected: &Expected) -> Option<String> {
        let rejected = || self.watched.iter().find_map(|it| it.lock().rejected.clone());
        let rejected =
            || Some(format!("{}: correct the files before the next restart", rejected()?));
        let for_peers = || {
            let mut problems = self.problems(expected).into_iter().filter(|_| expected.has_peers);
            let problem = problems.find(|it| it.usage != Usage::AcceptingClients)?;
            Some(format!(
                "peers may refuse this node, because {}: replace the certificate",
                problem.text
            ))
        };
        self.now.load().overdue(unix_now()).or_else(rejected).or_else(for_peers)
    }

    /// Returns advice if the certificate lacks the host at which clients are told to connect. It is no alarm, since they may use
    /// another name, and the native client also accepts a node's id.
    pub(crate) fn client_advice(&self, expected: &Expected) -> Option<String> {
        let address =
            expected.client_addr.as_ref().filter(|it| !it.starts_with(kv_net::UNIX_ADDRESS))?;
        let (loaded, host) = (self.now.load(), kv_types::units::host_of(address));
        let file = loaded.lacking(address)?.display();
        Some(format!(
            "etcd's clients and browsers refuse this node at {address}, because its certificate {file} lacks that host: issue one \
             that has it, with your own CA or with the option `--address {host}` of `kvctl tls node`"
        ))
    }

    /// Returns the reasons for which peers would refuse a node at `address`.
    #[must_use]
    pub fn peer_problems(&self, address: String) -> Vec<String> {
        let expected =
            Expected { peer_addr: Some(address), has_peers: true, ..Expected::default() };
        let problems = self.problems(&expected).into_iter();
        problems.filter(|it| it.usage != Usage::AcceptingClients).map(|it| it.text).collect()
    }

    /// Returns whether this node's settings refuse connections without TLS.
    pub fn is_required(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.required)
    }

    /// Returns whether this node's settings forbid dialling the peer at `address` without TLS.
    pub(crate) fn is_required_for(&self, address: &str) -> bool {
        let is_guarded = !is_loopback(address) && !self.operations.load().insecure;
        self.is_required() || is_guarded && self.serves(Port::Peer)
    }

    /// Returns whether clients must present a certificate.
    pub fn wants_client_cert(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.client_cert)
    }

    /// Returns whether a TLS connection to `port` needs a certificate.
    pub(crate) fn demands_certificate(&self, port: Port) -> bool {
        match port {
            Port::Client => {
                let has_ca = self.config.port(port, self.policy).is_some_and(|it| it.ca.is_some());
                self.wants_client_cert() || has_ca && self.policy.ca_requires_certificate
            }
            Port::Peer => self.config.verifies_peers(self.policy),
        }
    }

    /// Returns whether `port` speaks TLS.
    #[must_use]
    pub fn serves(&self, port: Port) -> bool {
        self.config.speaks_tls(port, self.policy)
    }

    /// Returns the earliest expiry among the certificates and their CAs, in seconds since the Unix epoch.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        self.now.load().expires_at()
    }

    /// Returns the CAs that this node depends on.
    pub(crate) fn authorities(&self) -> Vec<kv_types::OwnCertificate> {
        self.now.load().authorities.clone()
    }

    /// Returns whether the first bytes of a connection start a TLS handshake.
    pub const fn begins(first: [u8; 4]) -> bool {
        matches!(first, [0x16, 3, ..])
    }

    /// Performs the server side of the handshake. Returns the stream, and the client's verified certificate.
    ///
    /// # Errors
    /// The handshake failed or timed out.
    pub async fn accept(&self, io: Io, port: Port) -> io::Result<(Io, Option<Arc<Certificate>>)> {
        let loaded = self.now.load_full();
        let acceptor = match port {
            Port::Client => &loaded.clients,
            Port::Peer => &loaded.peers,
        };
        let acceptor =
            acceptor.as_ref().ok_or_else(|| io::Error::other("this port has no certificate"))?;
        let late = |_late| io::Error::new(io::ErrorKind::TimedOut, "no TLS handshake in time");
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(io)).await.map_err(late)?
    }

    /// Adds TLS to `connector`, for dialling peers before the node has started.
    #[must_use]
    pub fn over(self: &Arc<Self>, connector: Arc<dyn Connector>) -> Arc<dyn Connector> {
        Arc::new(PeerConnector {
            tls: Some(Arc::clone(self)),
            cluster: std::sync::Weak::new(),
            connector,
            access: None,
            secured: Arc::default(),
        })
    }
}

pub(crate) fn unix_now() -> u64 {
    kv_runtime::unix_time().as_secs()
}
