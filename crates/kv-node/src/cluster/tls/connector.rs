//! [`PeerConnector`]: dials peers with or without TLS.
//!
//! A running cluster migrates to TLS node by node: a peer that does not speak TLS is redialled without it. Once a peer has
//! used TLS there is no fallback, which prevents a downgrade by an impostor. A node that follows etcd never falls back.

use std::{collections::BTreeSet, io, sync::Arc};

use futures::future::BoxFuture;
use kv_state::access::LiveAccess;
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_rpc::{Connector, Io};

use super::NodeTls;

/// A connector that uses TLS with the peers that support it.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnector {
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) connector: Arc<dyn Connector>,
    /// The source of the cluster-wide TLS requirement, once the node has started.
    pub(crate) access: Option<LiveAccess>,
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
        let is_required = self.tls.is_required()
            || self.access.as_ref().is_some_and(|access| access.now().requires_tls());
        let Some(dialler) = self.tls.now.load().dialler.clone() else {
            let reason = "TLS is required, but this node has no certificate and CA for peers";
            return match is_required {
                true => Box::pin(std::future::ready(Err(io::Error::other(reason)))),
                false => self.connector.connect_to(address, expected),
            };
        };
        let dialler = dialler.over(Arc::clone(&self.connector));
        let (connector, secured) = (Arc::clone(&self.connector), Arc::clone(&self.secured));
        let is_required = is_required || self.tls.is_strict;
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
