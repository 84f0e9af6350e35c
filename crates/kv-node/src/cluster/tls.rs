//! [`NodeTls`]: the node's certificate, on connections that it takes and on those that it makes.
//!
//! A cluster changes to TLS while it runs, node by node: both ports take both kinds, and a peer that does not answer TLS is
//! dialled again without it. Once it has answered with TLS, it is never again dialled without: whoever answers in its place
//! could otherwise ask for plain text.
//!
//! The files are read again every few seconds. New connections use the new ones; if these cannot be used, the old ones stay.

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

/// How often the files are looked at.
const REREAD: Duration = Duration::from_secs(10);
/// How long the other side may take to agree on keys.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug)]
pub struct NodeTls {
    files: TlsConfig,
    /// What is required.
    operations: LiveOperations,
    now: ArcSwap<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    server: TlsServer,
    dialler: TlsConnector,
    /// When the files were changed last.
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
    /// Reads the files of `node`.
    ///
    /// # Errors
    /// What is wrong with them.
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

    /// Whether connections without TLS are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.required)
    }

    /// Whether clients need a certificate.
    pub fn wants_client_cert(&self) -> bool {
        self.operations.load().tls.as_ref().is_some_and(|tls| tls.client_cert)
    }

    /// When the certificate expires, in seconds since 1970.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        self.now.load().server.expires_at
    }

    /// Whether a connection begins like this.
    pub const fn begins(first: [u8; 4]) -> bool {
        matches!(first, [0x16, 3, ..])
    }

    /// Speaks TLS with whoever has dialled.
    pub async fn accept(&self, io: Io, port: Port) -> io::Result<(Io, Option<Holder>)> {
        let server = self.now.load().server.clone();
        let late = |_late| io::Error::new(io::ErrorKind::TimedOut, "no TLS handshake in time");
        timeout(HANDSHAKE, server.accept(io, port)).await.map_err(late)?
    }

    /// Reads the files again when they change, until the node winds down.
    pub(crate) async fn follow_files(self: Arc<Self>, lifecycle: Arc<Lifecycle>) {
        loop {
            tokio::select! {
                biased;
                () = lifecycle.winding_down() => return,
                () = tokio::time::sleep(REREAD) => {}
            }
            let this = Arc::clone(&self);
            // It ends with the runtime.
            drop(tokio::task::spawn_blocking(move || this.reread()).await);
        }
    }

    fn reread(&self) {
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

/// Dials other nodes: with TLS if they speak it.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnector {
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) connector: Arc<dyn Connector>,
    /// Whether the whole cluster needs TLS.
    pub(crate) access: LiveAccess,
    /// Those that have answered with TLS.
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
            // A node without TLS closes the connection without a word.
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
