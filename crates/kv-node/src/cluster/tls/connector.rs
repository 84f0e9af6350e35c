//! [`PeerConnector`]: dials peers with or without TLS.
//!
//! An open cluster migrates to TLS node by node: a peer that does not speak TLS is redialled without it. Once a peer has
//! used TLS there is no fallback, which prevents a downgrade by an impostor. There is none for an `https://` URL
//! either, and a node that follows etcd goes by the scheme alone.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Weak},
};

use futures::future::BoxFuture;
use kv_config::listen::Scheme;
use kv_net::{Connector, Io, tls::is_loopback};
use kv_state::access::LiveAccess;
use parking_lot::Mutex;
use raft_core::NodeId;

use super::{NodeTls, fallback::Fallback};
use crate::cluster::{ClusterHandle, url_address};

/// A connector that uses TLS with the peers that support it.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnector {
    pub(crate) tls: Option<Arc<NodeTls>>,
    /// The source of the peer URLs, once the node has started. It owns the links that own this connector.
    pub(crate) cluster: Weak<ClusterHandle>,
    pub(crate) connector: Arc<dyn Connector>,
    /// The source of the cluster-wide TLS requirement, once the node has started.
    pub(crate) access: Option<LiveAccess>,
    /// The peers that have completed a TLS handshake.
    pub(crate) secured: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl PeerConnector {
    /// Returns whether the settings or the cluster forbid plaintext to `address`.
    fn requires_tls(&self, address: &str) -> bool {
        let certified = self.tls.as_ref().filter(|tls| tls.config.files().next().is_some());
        let by_cluster = self.access.as_ref().is_some_and(|access| access.now().requires_tls());
        by_cluster && (certified.is_some() || !is_loopback(address))
            || certified.is_some_and(|tls| tls.is_required_for(address))
    }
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
        let by_scheme = self.cluster.upgrade().and_then(|cluster| cluster.scheme_has_tls(address));
        let is_required = by_scheme == Some(true) || self.requires_tls(address);
        let skips_tls = |tls: &NodeTls| {
            tls.policy.follows_url_scheme && by_scheme == Some(false) && !is_required
        };
        let tls = self.tls.as_deref().filter(|tls| !skips_tls(tls));
        let dialler = match tls.and_then(|tls| tls.now.load().dialler.clone()) {
            Some(dialler) => dialler,
            None if !is_required => return self.connector.connect_to(address, expected),
            None => match NodeTls::anonymous_dialler(tls) {
                Ok(dialler) => dialler,
                Err(error) => return Box::pin(std::future::ready(Err(error))),
            },
        };
        let dialler = dialler.over(Arc::clone(&self.connector));
        let this = self.clone();
        let is_required = is_required || tls.is_some_and(|tls| tls.policy.follows_url_scheme);
        let address = address.to_owned();
        Box::pin(async move {
            let error = match dialler.connect_to(&address, expected).await {
                Ok(io) => {
                    this.secured.lock().extend(expected);
                    return Ok(io);
                }
                Err(error) => error,
            };
            let was_secured = expected.is_none_or(|node| this.secured.lock().contains(&node));
            // A node without TLS closes the connection without responding.
            let is_silent = matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            );
            if is_required || was_secured || !is_silent {
                return Err(error);
            }
            let io = this.connector.connect(&address).await?;
            Ok(Box::new(Fallback { io, is_forbidden: move || this.requires_tls(&address) }) as Io)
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

impl ClusterHandle {
    /// Returns whether the peer URL with this address has a scheme with TLS, or `None` if there is no such URL.
    fn scheme_has_tls(&self, address: &str) -> Option<bool> {
        let has_tls = |urls: &mut dyn Iterator<Item = &String>| {
            let same = urls.filter(|url| url_address(url).is_ok_and(|it| it == address));
            same.map(|url| url.starts_with("https:") || url.starts_with("unixs:")).max()
        };
        let (cluster, members) = (self.current(), &self.local.members);
        let attributes = cluster.membership().attributes().values();
        let logged = has_tls(&mut attributes.flat_map(|it| &it.peer_urls));
        let configured = has_tls(&mut members.peers.values().flatten());
        // Members that move themselves may be ahead of the log. For others, the list is only the initial one.
        let found = if members.is_auto() { logged.max(configured) } else { logged.or(configured) };
        // A leader that this node does not know yet most likely listens as it does.
        let settings = self.local.settings.load();
        let own = settings.listen.peer.iter().map(|it| it.scheme != Scheme::Plaintext).max();
        found.or(own.filter(|has_tls| settings.policies().tls.follows_url_scheme && !has_tls))
    }
}
