//! [`TlsServer`]: the server side of TLS.

use std::{io, path::Path, sync::Arc, time::Duration};

use rustls::{
    ServerConfig,
    server::WebPkiClientVerifier,
    version::{TLS12, TLS13},
};

use super::{
    Holder, Identity, TlsError, explain,
    files::{read_roots, unusable},
    provider,
    verifier::GraceVerifier,
};
use crate::{Io, Port};

/// A TLS acceptor for both ports of a node.
#[derive(Clone, Debug)]
pub struct TlsServer {
    clients: Arc<ServerConfig>,
    peers: Arc<ServerConfig>,
    /// The expiry of the node's certificate, in Unix seconds.
    pub expires_at: Option<u64>,
}

impl TlsServer {
    /// Creates an acceptor that presents `identity` and trusts the CA in the file `ca`. On the peer port, it accepts
    /// certificates for `grace` after their expiry.
    ///
    /// # Errors
    /// Fails if the CA file or the identity is unusable.
    pub fn new(ca: &Path, identity: &Identity, grace: Duration) -> Result<Self, TlsError> {
        let roots = read_roots(ca)?;
        let server = |port| -> Result<Arc<ServerConfig>, TlsError> {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
            let (verifier, versions) = match port {
                // Whether a client needs a certificate is decided per request.
                Port::Client => (verifier.allow_unauthenticated(), &[&TLS13, &TLS12][..]),
                Port::Peer => (verifier, &[&TLS13][..]),
            };
            let verifier = verifier.build().map_err(|error| unusable(ca, &error))?;
            let grace = if port == Port::Peer { grace } else { Duration::ZERO };
            let verifier = Arc::new(GraceVerifier { verifier, grace });
            let config = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(versions)
                .map_err(|error| unusable(ca, &error))?
                .with_client_cert_verifier(verifier)
                .with_single_cert(identity.chain.clone(), identity.key.clone_key());
            let mut config = config.map_err(|error| unusable(ca, &error))?;
            if port == Port::Client {
                // Native clients do not use ALPN.
                config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            }
            Ok(Arc::new(config))
        };
        let expires_at = identity.expires_at(&roots);
        Ok(Self { clients: server(Port::Client)?, peers: server(Port::Peer)?, expires_at })
    }

    /// Performs the TLS handshake. Also returns the holder of the client's certificate, if any.
    ///
    /// # Errors
    /// Returns a readable description of a failed handshake.
    pub async fn accept(&self, io: Io, port: Port) -> io::Result<(Io, Option<Holder>)> {
        let config = match port {
            Port::Client => &self.clients,
            Port::Peer => &self.peers,
        };
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(config));
        let stream = acceptor.accept(io).await.map_err(explain)?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let holder = presented.and_then(Holder::of);
        Ok((Box::new(stream), holder))
    }
}
