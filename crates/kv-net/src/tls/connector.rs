//! [`TlsConnector`]: the client side of TLS.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_types::units::host_of;
use raft_core::NodeId;
use rustls::{ClientConfig, client::Resumption, pki_types::ServerName};

use super::{
    Holder, Identity, Protocols, TlsError, Verifier, explain,
    files::{parse_certificates, unusable},
    reload::{Build, Reload},
    roots::Side,
    verifier::{ServerVerifier, established},
};
use crate::{Connector, Io, TcpConnector, buffers::read_ahead};

/// A connector that uses TLS.
///
/// It accepts a `kv://node` certificate at any address, and any other only if it is valid for the host that was dialled.
///
/// ```no_run
/// # fn run() -> Result<(), kv_net::tls::TlsError> {
/// let connector = kv_net::tls::TlsConnector::new("ca.pem".as_ref(), None)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct TlsConnector {
    config: Arc<ClientConfig>,
    verifier: Option<Verifier>,
    connector: Arc<dyn Connector>,
    /// Supersedes `config` and `verifier`, if they came from files.
    reload: Option<Arc<Reload<Self>>>,
}

impl TlsConnector {
    /// Creates a connector that trusts the CA in the file `ca`, and presents `identity` when a node requests it.
    ///
    /// Each new connection uses the current contents of the CA file and of the identity's files, so a program outlives their
    /// renewal.
    ///
    /// # Errors
    /// Fails if the CA file or the identity is unusable.
    pub fn new(ca: &Path, identity: Option<&Identity>) -> Result<Self, TlsError> {
        Self::reloading(ca, identity, |ca, identity| {
            Self::to_nodes(ca, Verifier::new(ca)?, identity)
        })
    }

    fn reloading(
        ca: &Path,
        identity: Option<&Identity>,
        build: Build<Self>,
    ) -> Result<Self, TlsError> {
        let reload = Reload::new(ca, identity, build)?;
        let current = reload.current();
        Ok(Self { reload: Some(Arc::new(reload)), ..current })
    }

    /// Like [`TlsConnector::new`], for CA certificates in memory. See also [`Identity::from_pem`].
    ///
    /// # Errors
    /// Fails if `ca` holds no valid certificate in PEM format.
    pub fn from_pem(ca: &[u8], identity: Option<&Identity>) -> Result<Self, TlsError> {
        let name = Path::new("the CA");
        Self::to_nodes(name, Verifier::trusting(name, parse_certificates(name, ca)?)?, identity)
    }

    /// Creates a connector with your own configuration of [`rustls`], which alone decides what is trusted.
    ///
    /// Its usual verifier demands that a node's certificate is valid for the host that is dialled, so issue certificates
    /// with `kvctl tls node --address`.
    #[must_use]
    pub fn from_rustls(config: Arc<ClientConfig>) -> Self {
        Self { config, verifier: None, connector: Arc::new(TcpConnector), reload: None }
    }

    fn to_nodes(
        ca: &Path,
        verifier: Verifier,
        identity: Option<&Identity>,
    ) -> Result<Self, TlsError> {
        let verifier = ServerVerifier { verifier: Some(verifier), accepts_any_node: true };
        Self::build(verifier, identity, &Protocols::default()).map_err(|error| unusable(ca, &error))
    }

    /// Creates a connector for peer connections, which accepts certificates for `grace` after their expiry.
    ///
    /// # Errors
    /// See [`TlsConnector::new`].
    pub fn of_node(ca: &Path, identity: &Identity, grace: Duration) -> Result<Self, TlsError> {
        let mut verifier = Verifier::new(ca)?;
        verifier.grace = grace;
        Self::to_peers(identity, Some(&verifier), &Protocols::default())
    }

    /// Creates a connector for peer connections. Without a `verifier`, they are encrypted but not authenticated.
    ///
    /// # Errors
    /// Fails if `protocols` permits no handshake.
    pub fn to_peers(
        identity: &Identity,
        verifier: Option<&Verifier>,
        protocols: &Protocols,
    ) -> Result<Self, TlsError> {
        let verifier = ServerVerifier { verifier: verifier.cloned(), accepts_any_node: true };
        Self::build(verifier, Some(identity), protocols)
            .map_err(|it| unusable(identity.file(), &it))
    }

    /// Creates a connector for etcd servers, whose certificates must match their host names.
    ///
    /// # Errors
    /// See [`TlsConnector::new`].
    pub fn to_etcd(ca: &Path, identity: Option<&Identity>) -> Result<Self, TlsError> {
        Self::reloading(ca, identity, |ca, identity| {
            let verifier =
                ServerVerifier { verifier: Some(Verifier::new(ca)?), accepts_any_node: false };
            let built = Self::build(verifier, identity, &Protocols::default());
            let mut this = built.map_err(|error| unusable(ca, &error))?;
            Arc::make_mut(&mut this.config).alpn_protocols = vec![b"h2".to_vec()];
            Ok(this)
        })
    }

    fn build(
        server: ServerVerifier,
        identity: Option<&Identity>,
        protocols: &Protocols,
    ) -> Result<Self, String> {
        let ((provider, versions), verifier) = (protocols.select()?, server.verifier.clone());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(server));
        let mut config = match identity {
            Some(own) => config.with_client_cert_resolver(own.resolver()),
            None => config.with_no_client_auth(),
        };
        // A resumed session would skip the checks for expiry and revocation.
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Arc::new(config),
            verifier,
            connector: Arc::new(TcpConnector),
            reload: None,
        })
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
        let name = ServerName::try_from(host_of(address)).map_err(io::Error::other)?;
        let Self { config, verifier, .. } =
            self.reload.as_ref().map_or_else(|| self.clone(), |it| it.current());
        let connector = tokio_rustls::TlsConnector::from(config);
        let stream = connector.connect(name, read_ahead(io)).await.map_err(explain)?;
        let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
        let (io, certificate) =
            established(Box::new(stream), chain, Side::Server, verifier.as_ref())?;
        Ok((io, certificate.and_then(|it| it.holder.clone())))
    }
}

impl Connector for TlsConnector {
    fn uses_tls(&self) -> bool {
        true
    }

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

/// Checks that a certificate with a `kv://` URI belongs to the expected node. One without was verified by its host.
fn check_node(expected: Option<NodeId>, holder: Option<&Holder>) -> io::Result<()> {
    match expected.map(Holder::Node).zip(holder) {
        Some((expected, found)) if expected != *found => Err(io::Error::other(format!(
            "its certificate is that of {found}, expected {expected}"
        ))),
        Some(_) | None => Ok(()),
    }
}
