//! [`TlsAcceptor`] and [`TlsServer`]: the server side of TLS.

use std::{io, path::Path, sync::Arc, time::Duration};

use rustls::{ServerConfig, server::NoServerSessionStorage};

use super::{
    Certificate, Holder, Identity, Protocols, TlsError, Verifier, Version, explain,
    files::unusable,
    is_disconnect,
    roots::Side,
    verifier::{ClientVerifier, established},
};
use crate::{Io, Port, buffers::read_ahead};

/// The server side of TLS for one port.
#[derive(Clone, Debug)]
pub struct TlsAcceptor {
    config: Arc<ServerConfig>,
    verifier: Option<Verifier>,
}

impl TlsAcceptor {
    /// Creates an acceptor that presents `identity`. With a `verifier` it requests a client certificate, without which
    /// the handshake fails if `is_mandatory` is set.
    ///
    /// # Errors
    /// Fails if `protocols` permits no handshake.
    pub fn new(
        identity: &Identity,
        verifier: Option<&Verifier>,
        is_mandatory: bool,
        protocols: &Protocols,
    ) -> Result<Self, TlsError> {
        let (provider, versions) =
            protocols.select().map_err(|it| unusable(identity.file(), &it))?;
        let algorithm = identity.algorithm();
        if !provider.cipher_suites.iter().any(|it| it.usable_for_signature_algorithm(algorithm)) {
            let reason = format!(
                "none of the supported cipher suites works with its {algorithm:?} key: add one with ECDHE and AES-GCM"
            );
            return Err(unusable(identity.file(), &reason));
        }
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|error| unusable(identity.file(), &error))?;
        let config = match verifier.cloned() {
            Some(verifier) => config
                .with_client_cert_verifier(Arc::new(ClientVerifier::new(verifier, is_mandatory))),
            None => config.with_no_client_auth(),
        };
        let mut config = config.with_cert_resolver(identity.resolver());
        // Native clients and peers do not use ALPN.
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // A resumed session would skip the checks for expiry and revocation.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { config: Arc::new(config), verifier: verifier.cloned() })
    }

    /// Performs the TLS handshake. Also returns the client's verified certificate, if any.
    ///
    /// # Errors
    /// Returns a readable description of a failed handshake.
    pub async fn accept(&self, io: Io) -> io::Result<(Io, Option<Arc<Certificate>>)> {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&self.config));
        let stream =
            acceptor.accept(read_ahead(io)).await.map_err(|error| match is_disconnect(&error) {
                true => io::Error::new(error.kind(), "it closed the connection"),
                false => explain(error),
            })?;
        let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
        established(Box::new(stream), chain, Side::Client, self.verifier.as_ref())
    }
}

/// A TLS acceptor for both ports of a node that has one certificate and one CA.
#[derive(Clone, Debug)]
pub struct TlsServer {
    clients: TlsAcceptor,
    peers: TlsAcceptor,
    /// The earliest expiry in the chain of the node's certificate, in Unix seconds.
    pub expires_at: Option<u64>,
}

impl TlsServer {
    /// Creates an acceptor that presents `identity` and trusts the CA in the file `ca`. On the peer port, it accepts
    /// certificates for `grace` after their expiry.
    ///
    /// # Errors
    /// Fails if the CA file or the identity is unusable.
    pub fn new(ca: &Path, identity: &Identity, grace: Duration) -> Result<Self, TlsError> {
        let (mut verifier, mut protocols) = (Verifier::new(ca)?, Protocols::default());
        let path = verifier.path(identity.certificate()).unwrap_or_default();
        let clients = TlsAcceptor::new(identity, Some(&verifier), false, &protocols)?;
        (verifier.grace, protocols.min) = (grace, Version::Tls13);
        let peers = TlsAcceptor::new(identity, Some(&verifier), true, &protocols)?;
        Ok(Self { clients, peers, expires_at: path.iter().map(|it| it.not_after).min() })
    }

    /// Performs the TLS handshake. Also returns the holder of the client's certificate, if any.
    ///
    /// # Errors
    /// Returns a readable description of a failed handshake.
    pub async fn accept(&self, io: Io, port: Port) -> io::Result<(Io, Option<Holder>)> {
        let acceptor = match port {
            Port::Client => &self.clients,
            Port::Peer => &self.peers,
        };
        let (io, certificate) = acceptor.accept(io).await?;
        Ok((io, certificate.and_then(|it| it.holder.clone())))
    }
}
