//! [`NodeTls`]: TLS for incoming and outgoing connections.
//!
//! A running cluster migrates to TLS node by node: both ports accept TLS and plaintext, and a peer that does not speak
//! TLS is redialled without it. Once a peer has used TLS there is no fallback, which prevents a downgrade by an
//! impostor.
//!
//! The files are polled every few seconds. New connections use the new files, unless those are invalid.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use kv_state::access::LiveAccess;
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_rpc::{
    Connector, Io, Port,
    tls::{Holder, Identity, TlsConnector, TlsError, TlsServer},
};
use tokio::time::timeout;

use crate::{
    base::lifecycle::Lifecycle,
    config::operations::{LiveOperations, TlsConfig},
};

const LOG_TARGET: &str = "kv_server::server::tls";

/// The interval at which the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The certificate, key and CA of a node, reloaded when their files change.
#[derive(Debug)]
pub struct NodeTls {
    files: TlsConfig,
    /// The source of the TLS requirements, which can be reloaded.
    operations: LiveOperations,
    now: ArcSwap<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    server: TlsServer,
    dialler: TlsConnector,
    /// The modification times of the files.
    changed: [Option<SystemTime>; 3],
}

impl Loaded {
    fn read(files: &TlsConfig) -> Result<Self, TlsError> {
        let changed = changed(files);
        let identity = Identity::read(&files.cert, &files.key)?;
        let server = TlsServer::new(&files.ca, &identity, files.grace)?;
        let dialler = TlsConnector::of_node(&files.ca, &identity, files.grace)?;
        Ok(Self { server, dialler, changed })
    }
}

fn changed(files: &TlsConfig) -> [Option<SystemTime>; 3] {
    [&files.cert, &files.key, &files.ca].map(|file| file.metadata().ok()?.modified().ok())
}

impl NodeTls {
    /// Loads the TLS files of `node`.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the certificate was not issued to `node`.
    pub fn new(
        files: TlsConfig,
        operations: LiveOperations,
        node: NodeId,
    ) -> io::Result<Arc<Self>> {
        let identity = Identity::read(&files.cert, &files.key).map_err(io::Error::other)?;
        if identity.holder != Some(Holder::Node(node)) {
            let whose = identity.holder.map_or("nobody".to_owned(), |holder| holder.to_string());
            let (cert, expected) = (files.cert.display(), Holder::Node(node));
            let reason = format!("{cert} is the certificate of {whose}, but this is {expected}");
            return Err(io::Error::other(reason));
        }
        let loaded = Loaded::read(&files).map_err(io::Error::other)?;
        Ok(Arc::new(Self { files, operations, now: ArcSwap::from_pointee(loaded) }))
    }

    /// Returns whether this node's settings refuse connections without TLS.
    pub(crate) fn is_required(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.required)
    }

    /// Returns whether clients must present a certificate.
    pub fn wants_client_cert(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.client_cert)
    }

    /// Returns the expiry of the certificate, in seconds since the Unix epoch.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        self.now.load().server.expires_at
    }

    /// Returns whether the first bytes of a connection start a TLS handshake.
    pub const fn begins(first: [u8; 4]) -> bool {
        matches!(first, [0x16, 3, ..])
    }

    /// Performs the server side of the handshake. Returns the stream, and the holder of the client's certificate.
    ///
    /// # Errors
    /// The handshake failed or timed out.
    pub async fn accept(&self, io: Io, port: Port) -> io::Result<(Io, Option<Holder>)> {
        let server = self.now.load().server.clone();
        let late = |_late| io::Error::new(io::ErrorKind::TimedOut, "no TLS handshake in time");
        timeout(HANDSHAKE_TIMEOUT, server.accept(io, port)).await.map_err(late)?
    }

    /// Reloads the files when they change, until the node shuts down.
    pub(crate) async fn watch_files(self: Arc<Self>, lifecycle: Arc<Lifecycle>) {
        loop {
            tokio::select! {
                biased;
                () = lifecycle.winding_down() => return,
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
            }
            let this = Arc::clone(&self);
            // This only fails if the task panics or the runtime shuts down.
            drop(tokio::task::spawn_blocking(move || this.reload()).await);
        }
    }

    fn reload(&self) {
        let before = self.now.load_full();
        if changed(&self.files) == before.changed {
            return;
        }
        match Loaded::read(&self.files) {
            Ok(loaded) => {
                self.now.store(Arc::new(loaded));
                tracing::info!(target: LOG_TARGET, "new connections use the new certificate");
            }
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "the new certificate cannot be used; the old one stays");
            }
        }
    }
}

/// A connector that uses TLS with the peers that support it.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnector {
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) connector: Arc<dyn Connector>,
    /// The source of the cluster-wide TLS requirement.
    pub(crate) access: LiveAccess,
    /// The peers that have completed a TLS handshake.
    pub(crate) secured: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Connector for PeerConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connect_to(address, None)
    }

    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let dialler = self.tls.now.load().dialler.clone().over(Arc::clone(&self.connector));
        let (connector, secured) = (Arc::clone(&self.connector), Arc::clone(&self.secured));
        let is_required = self.tls.is_required() || self.access.now().requires_tls();
        let address = address.to_owned();
        Box::pin(async move {
            let error = match dialler.connect_to(&address, expected).await {
                Ok(io) => {
                    secured.lock().extend(expected);
                    return Ok(io);
                }
                Err(error) => error,
            };
            let was_secured = expected.is_none_or(|node| secured.lock().contains(&node));
            // A node without TLS closes the connection without responding.
            let is_silent = matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            );
            if is_required || was_secured || !is_silent {
                return Err(error);
            }
            connector.connect(&address).await
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (this, resolved) = (self.clone(), self.connector.per_address(address));
        let wrap = move |connector| Arc::new(Self { connector, ..this.clone() }) as _;
        Box::pin(async move { Ok(resolved.await?.into_iter().map(wrap).collect()) })
    }
}
