//! [`TlsConnector`]: the client side of TLS.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raft_core::NodeId;
use rustls::{
    ClientConfig,
    pki_types::ServerName,
    version::{TLS12, TLS13},
};

use super::{
    Holder, Identity, TlsError, explain,
    files::{read_roots, unusable},
    provider,
    verifier::NodeVerifier,
};
use crate::{Connector, Io, TcpConnector};

/// A connector that uses TLS and trusts one CA.
///
/// ```no_run
/// # fn run() -> Result<(), raft_rpc::tls::TlsError> {
/// let connector = raft_rpc::tls::TlsConnector::new("ca.pem".as_ref(), None)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct TlsConnector {
    config: Arc<ClientConfig>,
    connector: Arc<dyn Connector>,
}

impl TlsConnector {
    /// Creates a connector that trusts the CA in the file `ca`, and presents `identity` when a node requests it.
    ///
    /// # Errors
    /// Fails if the CA file or the identity is unusable.
    pub fn new(ca: &Path, identity: Option<&Identity>) -> Result<Self, TlsError> {
        Self::with_grace(ca, identity, Duration::ZERO)
    }

    /// Creates a connector for peer connections, which accepts certificates for `grace` after their expiry.
    ///
    /// # Errors
    /// See [`TlsConnector::new`].
    pub fn of_node(ca: &Path, identity: &Identity, grace: Duration) -> Result<Self, TlsError> {
        Self::with_grace(ca, Some(identity), grace)
    }

    /// Creates a connector for etcd servers, whose certificates must match their host names.
    ///
    /// # Errors
    /// See [`TlsConnector::new`].
    pub fn to_etcd(ca: &Path, identity: Option<&Identity>) -> Result<Self, TlsError> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(|error| unusable(ca, &error))?
            .with_root_certificates(read_roots(ca)?);
        let mut config = match identity {
            Some(own) => config
                .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
                .map_err(|error| unusable(ca, &error))?,
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { config: Arc::new(config), connector: Arc::new(TcpConnector) })
    }

    fn with_grace(
        ca: &Path,
        identity: Option<&Identity>,
        grace: Duration,
    ) -> Result<Self, TlsError> {
        let (roots, provider) = (read_roots(ca)?, provider());
        let verifier = NodeVerifier { roots, provider: Arc::clone(&provider), grace };
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(|error| unusable(ca, &error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match identity {
            Some(own) => config
                .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
                .map_err(|error| unusable(ca, &error))?,
            None => config.with_no_client_auth(),
        };
        Ok(Self { config: Arc::new(config), connector: Arc::new(TcpConnector) })
    }

    /// Uses `connector` instead of TCP for the underlying connections.
    #[must_use]
    pub fn over(self, connector: Arc<dyn Connector>) -> Self {
        Self { connector, ..self }
    }

    /// Performs the TLS handshake on a connection to `address`. Also returns the holder of the server's certificate.
    ///
    /// # Errors
    /// Returns a readable description of a failed handshake.
    pub async fn secure(&self, address: &str, io: Io) -> io::Result<(Io, Option<Holder>)> {
        let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(&self.config));
        let stream = connector.connect(name, io).await.map_err(explain)?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let holder = presented.and_then(Holder::of);
        Ok((Box::new(stream), holder))
    }
}

impl Connector for TlsConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connect_to(address, None)
    }

    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let (this, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let io = this.connector.connect(&address).await?;
            let (io, holder) = this.secure(&address, io).await?;
            check_node(expected, holder.as_ref())?;
            Ok(io)
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (this, resolved) = (self.clone(), self.connector.per_address(address));
        let wrap = move |connector| Arc::new(this.clone().over(connector)) as _;
        Box::pin(async move { Ok(resolved.await?.into_iter().map(wrap).collect()) })
    }
}

/// Checks that the certificate belongs to the expected node.
///
/// # Errors
/// Returns an error that names the actual holder.
pub(crate) fn check_node(expected: Option<NodeId>, holder: Option<&Holder>) -> io::Result<()> {
    match (expected, holder) {
        (None, _) => Ok(()),
        (Some(expected), Some(Holder::Node(found))) if *found == expected => Ok(()),
        (Some(expected), Some(found)) => Err(io::Error::other(format!(
            "its certificate is that of {found}, expected {}",
            Holder::Node(expected)
        ))),
        (Some(expected), None) => Err(io::Error::other(format!(
            "its certificate names no node, expected {}",
            Holder::Node(expected)
        ))),
    }
}
