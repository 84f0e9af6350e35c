//! [`TlsConfig`]: the certificates of a node, and the rules for those of others.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use kv_net::{
    Port,
    tls::{Protocols, Version},
};

use super::policies::{Policies, TlsPolicy};

/// Where Linux distributions and macOS keep the CAs that etcd trusts if it is given none.
const SYSTEM_CAS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the file with the system's CAs, which `SSL_CERT_FILE` overrides.
#[must_use]
pub fn system_cas() -> Option<PathBuf> {
    let named = env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty()).map(PathBuf::from);
    named.or_else(|| SYSTEM_CAS.into_iter().map(PathBuf::from).find(|file| file.exists()))
}

/// TLS settings. The files are in PEM format, and are reloaded when they change. An empty path means no file.
///
/// The peer port uses the files of the client port unless it has its own, or the node follows etcd.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TlsConfig {
    /// The node's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs that sign the certificates of clients.
    pub ca: PathBuf,
    /// Refuse connections without TLS.
    pub required: bool,
    /// Refuse clients without a certificate, and take the common name of a certificate as the user.
    pub client_cert: bool,
    /// The time for which the expired certificate of another node is still accepted.
    pub grace: Duration,
    /// The revocation lists for clients.
    pub crl: PathBuf,
    /// Unless empty, a client's certificate must have one of these common names.
    pub allowed_cn: Vec<String>,
    /// Unless empty, a client's certificate must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// The node's certificate for peers.
    pub peer_cert: PathBuf,
    /// The private key of `peer_cert`.
    pub peer_key: PathBuf,
    /// The certificate with which the node dials peers, instead of `peer_cert`.
    pub peer_client_cert: PathBuf,
    /// The private key of `peer_client_cert`.
    pub peer_client_key: PathBuf,
    /// The CAs that sign the certificates of peers.
    pub peer_ca: PathBuf,
    /// The revocation lists for peers.
    pub peer_crl: PathBuf,
    /// Unless empty, a peer's certificate must have one of these common names.
    pub peer_allowed_cn: Vec<String>,
    /// Unless empty, a peer's certificate must be valid for one of these hosts.
    pub peer_allowed_hosts: Vec<String>,
    /// How a peer is authenticated.
    pub peer_verify: PeerVerify,
    /// The permitted versions and cipher suites.
    pub protocols: Protocols,
}

/// How a peer is authenticated if its certificate has no `kv://` URI.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PeerVerify {
    /// Its certificate must be valid for the host of its peer address.
    Host,
    /// A peer that connects may present any certificate of the CA.
    Ca,
    /// Peers are not authenticated.
    None,
    /// A peer that is dialled is verified as with `Host`, but one that connects needs no certificate.
    Server,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            cert: PathBuf::new(),
            key: PathBuf::new(),
            ca: PathBuf::new(),
            required: false,
            client_cert: false,
            grace: kv_net::tls::GRACE,
            crl: PathBuf::new(),
            allowed_cn: Vec::new(),
            allowed_hosts: Vec::new(),
            peer_cert: PathBuf::new(),
            peer_key: PathBuf::new(),
            peer_client_cert: PathBuf::new(),
            peer_client_key: PathBuf::new(),
            peer_ca: PathBuf::new(),
            peer_crl: PathBuf::new(),
            peer_allowed_cn: Vec::new(),
            peer_allowed_hosts: Vec::new(),
            peer_verify: PeerVerify::Host,
            protocols: Protocols::default(),
        }
    }
}

/// The settings of one port, after fallbacks.
#[derive(Debug)]
pub struct PortConfig<'a> {
    /// The certificate and the key.
    pub identity: (&'a Path, &'a Path),
    /// A separate certificate and key for dialling.
    pub dialling: Option<(&'a Path, &'a Path)>,
    /// The CA that signs the certificates of the other side.
    pub ca: Option<&'a Path>,
    /// The certificate revocation list.
    pub crl: Option<&'a Path>,
    /// If not empty, the only common names that are accepted.
    pub allowed_cn: &'a [String],
    /// If not empty, the only host names that are accepted.
    pub allowed_hosts: &'a [String],
    /// How long an expired certificate is still accepted.
    pub grace: Duration,
    /// The TLS versions and cipher suites.
    pub protocols: Protocols,
}

impl TlsConfig {
    /// Returns whether `port` speaks TLS. `is_strict` is the setting `etcd.strict`.
    #[must_use]
    pub fn serves(&self, port: Port, is_strict: bool) -> bool {
        self.speaks_tls(port, Policies::new(is_strict).tls)
    }

    /// Like [`serves`](Self::serves), with the resolved policy.
    #[must_use]
    pub fn speaks_tls(&self, port: Port, policy: TlsPolicy) -> bool {
        self.port(port, policy).is_some()
    }

    /// Returns whether a peer that connects with TLS must present a certificate.
    #[must_use]
    pub fn verifies_peers(&self, policy: TlsPolicy) -> bool {
        self.port(Port::Peer, policy).is_some_and(|it| it.ca.is_some())
            && self.peer_verify != PeerVerify::Server
    }

    /// Returns the settings of `port`, or `None` if it does not speak TLS.
    pub fn port(&self, port: Port, policy: TlsPolicy) -> Option<PortConfig<'_>> {
        let mut protocols = self.protocols.clone();
        let identity = given(&self.cert).zip(given(&self.key));
        if port == Port::Client {
            return Some(PortConfig {
                identity: identity?,
                dialling: None,
                ca: given(&self.ca),
                crl: given(&self.crl),
                allowed_cn: &self.allowed_cn,
                allowed_hosts: &self.allowed_hosts,
                grace: Duration::ZERO,
                protocols,
            });
        }
        let inherits = !policy.configures_ports_apart;
        let shares_ca = inherits && given(&self.peer_ca).is_none();
        let ca = match self.peer_verify {
            PeerVerify::None => None,
            _ if shares_ca => Some(given(&self.ca)?),
            PeerVerify::Host | PeerVerify::Ca | PeerVerify::Server => Some(given(&self.peer_ca)?),
        };
        if inherits && protocols.max == Version::Tls13 {
            protocols = Protocols { min: Version::Tls13, ..Protocols::default() };
        }
        let own = given(&self.peer_cert).zip(given(&self.peer_key));
        Some(PortConfig {
            identity: own.or(identity.filter(|_| inherits))?,
            dialling: given(&self.peer_client_cert).zip(given(&self.peer_client_key)),
            ca,
            crl: given(&self.peer_crl).or(given(&self.crl).filter(|_| shares_ca)),
            allowed_cn: &self.peer_allowed_cn,
            allowed_hosts: &self.peer_allowed_hosts,
            grace: self.grace,
            protocols,
        })
    }

    /// Returns the certificates, keys and CA files.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let client = [&self.cert, &self.key, &self.ca];
        let peer = [&self.peer_cert, &self.peer_key, &self.peer_ca];
        let dialling = [&self.peer_client_cert, &self.peer_client_key];
        client.into_iter().chain(peer).chain(dialling).filter_map(|file| given(file))
    }
}

fn given(file: &Path) -> Option<&Path> {
    (!file.as_os_str().is_empty()).then_some(file)
}
