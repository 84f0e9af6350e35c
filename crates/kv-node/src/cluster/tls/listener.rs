//! Whether a listener admits connections that present no certificate.
//!
//! Unless `node.insecure` is set, a node admits another machine only if that authenticates itself: a peer with a certificate, and a client
//! with a certificate or a login. The acceptor, the warning in the log and `kvctl doctor` all ask [`Requirements`], so that they cannot
//! disagree.

use std::net::SocketAddr;

use kv_config::{listen::Scheme, operations::OperationsConfig};
use kv_net::Port;
use kv_state::access::Access;

use super::NodeTls;

/// The treatment of a connection that presents no certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Anonymous {
    /// It is served.
    Admitted,
    /// It is refused, because it is not encrypted.
    NeedsTls,
    /// It is refused, in the TLS handshake or afterwards, for lack of a certificate.
    NeedsCertificate,
}

/// The way in which a connection reaches a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// The client port or the peer port.
    pub port: Port,
    /// The connections that its listener accepts.
    pub scheme: Scheme,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
    /// Whether both of its ends are loopback addresses, or it is no TCP connection.
    pub is_local: bool,
}

/// The requirements on connections that are in force on a node.
#[derive(Clone, Copy, Debug)]
pub struct Requirements<'a> {
    /// The node's current settings.
    settings: &'a OperationsConfig,
    /// The node's certificates, if it has any.
    tls: Option<&'a NodeTls>,
    /// Whether the cluster has been told to require TLS.
    cluster_requires_tls: bool,
}

impl<'a> Requirements<'a> {
    /// Returns the requirements under `access`, which a node lacks until it has started.
    #[must_use]
    pub fn new(
        settings: &'a OperationsConfig,
        tls: Option<&'a NodeTls>,
        access: Option<&Access>,
    ) -> Self {
        Self { settings, tls, cluster_requires_tls: access.is_some_and(Access::requires_tls) }
    }

    /// Decides on a connection without a certificate.
    #[must_use]
    pub fn anonymous(self, arrival: Arrival) -> Anonymous {
        let Arrival { port, scheme, is_encrypted, is_local } = arrival;
        let is_guarded = !is_local && !self.settings.insecure;
        // Without TLS, the client could not log in either.
        let implies_tls = || {
            port == Port::Peer
                || scheme == Scheme::Unspecified
                    && self.speaks_tls(port, scheme)
                    && !self.settings.accepts_plaintext_secrets()
        };
        let requires_tls = scheme == Scheme::Tls
            || self.tls.is_some_and(NodeTls::is_required)
            // A node that has lost its certificate can still be inspected from its own machine.
            || self.cluster_requires_tls && (self.tls.is_some() || !is_local)
            || is_guarded && implies_tls();
        let needs_certificate = self.tls.is_some_and(|tls| match is_encrypted {
            true => tls.demands_certificate(port),
            // As in etcd, an `http://` listener is exempt from client certificates.
            false => {
                port == Port::Client && scheme == Scheme::Unspecified && tls.wants_client_cert()
            }
        });
        if requires_tls && !is_encrypted {
            Anonymous::NeedsTls
        } else if needs_certificate || is_guarded && port == Port::Peer {
            Anonymous::NeedsCertificate
        } else {
            Anonymous::Admitted
        }
    }

    /// Returns how a stranger on another machine gets through a listener, if at all.
    #[must_use]
    pub fn exposure(self, port: Port, scheme: Scheme) -> Option<Exposure> {
        let admits = |is_encrypted| {
            self.anonymous(Arrival { port, scheme, is_encrypted, is_local: false })
                == Anonymous::Admitted
        };
        let speaks_tls = self.speaks_tls(port, scheme);
        if admits(false) {
            let is_optional = speaks_tls && scheme == Scheme::Unspecified;
            return Some(if is_optional { Exposure::OptionalTls } else { Exposure::Plaintext });
        }
        (speaks_tls && admits(true)).then_some(match port {
            Port::Client => Exposure::AnyClient,
            Port::Peer => Exposure::AnyPeer,
        })
    }

    /// Returns whether a client must wait until authentication is enabled, since nothing else shows who it is.
    #[must_use]
    pub fn needs_login(self, arrival: Arrival, has_certificate: bool) -> bool {
        // An optional certificate is no decision to admit every client that the CA has certified.
        let is_certified =
            has_certificate && self.anonymous(arrival) == Anonymous::NeedsCertificate;
        let is_guarded = !arrival.is_local && !self.settings.insecure && !is_certified;
        self.settings.auth.required
            || is_guarded && self.exposure(Port::Client, arrival.scheme).is_some()
    }

    fn speaks_tls(self, port: Port, scheme: Scheme) -> bool {
        scheme != Scheme::Plaintext && self.tls.is_some_and(|tls| tls.serves(port))
    }
}

/// A bound TCP listener for clients or peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listener {
    /// The client port or the peer port.
    pub port: Port,
    /// The connections that it accepts.
    pub scheme: Scheme,
    /// The address that it is bound to.
    pub address: SocketAddr,
}

/// The way in which a stranger gets through a listener.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Exposure {
    /// The node has no certificate, or the listener is an `http://` URL.
    Plaintext,
    /// The node has a certificate, but does not require TLS.
    OptionalTls,
    /// Clients need TLS, but no certificate.
    AnyClient,
    /// Peers need TLS, but no certificate.
    AnyPeer,
}

impl Listener {
    /// Returns whether only this machine can reach it.
    pub(crate) const fn is_local(self) -> bool {
        self.address.ip().to_canonical().is_loopback()
    }
}
