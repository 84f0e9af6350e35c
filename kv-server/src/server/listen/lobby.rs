//! [`Lobby`]: what the listeners know about their node, from before it has started.

use std::{io, sync::Arc};

use kv_node::cluster::tls::NodeTls;
use kv_replica::Progress;
use kv_service::BackgroundJob;
use tokio::sync::{Semaphore, SetOnce};

use crate::server::{
    listen::{accept::Acceptor, socket::Remote},
    net::http_connection::HttpOptions,
};

/// The address of an in-process client, which is how the node itself imports.
pub(super) const IN_PROCESS: &str = "this process";

pub(super) const AWAITING_AUTH: &str = "waiting for authentication to be enabled; until then, use the admin socket on its machine, \
    `--endpoints unix:DATA_DIR/admin.sock`. To serve anyone instead, a node needs KV_INSECURE=true, and no `auth.required`";

/// The state of the accept loops. Those for clients and probes run while the node starts, whereas peers wait in the backlog.
pub(crate) struct Lobby {
    /// Set once the node has started.
    pub node: SetOnce<Acceptor>,
    pub progress: Arc<Progress>,
    /// `None` if the node has no certificate.
    pub tls: Option<Arc<NodeTls>>,
    /// `None` if the client port speaks only the native protocol.
    pub http: Option<HttpOptions>,
    pub client_connections_max: usize,
    pub peer_connections_max: usize,
    /// The limit on unfinished handshakes, for each port.
    pub handshakes_max: usize,
    /// The permits of the HTTP/2 requests that wait for the node.
    #[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only etcd's requests wait"))]
    pub held_streams: Semaphore,
}

impl Lobby {
    /// Returns the node's activity if it does not serve this client yet: it is starting, its gate is closed, or
    /// authentication has yet to be enabled.
    pub(super) fn closed_to(&self, remote: &Remote) -> Option<String> {
        let Some(node) = self.node.get() else { return Some(self.progress.to_string()) };
        let awaited = || node.awaits_auth(remote).then(|| AWAITING_AUTH.to_owned());
        let activity = node.service.view().client_gate().closed().or_else(awaited);
        activity.filter(|_| &*remote.address != IN_PROCESS)
    }

    /// Waits until the node serves this client.
    pub(super) async fn opened_to(&self, remote: &Remote) {
        let node = self.node.wait().await;
        let gate = node.service.view().client_gate();
        while self.closed_to(remote).is_some() {
            gate.opened().await;
            node.wait_for_access(|| gate.closed().is_some() || self.closed_to(remote).is_none())
                .await;
        }
    }

    /// Returns whether the cluster has yet to enable authentication, rather than this node to learn that it has.
    pub(super) async fn cluster_awaits_auth(&self, remote: &Remote) -> bool {
        let Some(node) = self.node.get().filter(|it| it.awaits_auth(remote)) else { return false };
        // Without a leader the check would fail, and its result is cached.
        let has_leader = node.service.view().role().leader.is_some();
        has_leader && node.service.health().is_ready().await.is_ok() && node.awaits_auth(remote)
    }

    /// Returns whether the node stays closed until an operator acts.
    #[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only etcd's requests wait"))]
    pub(super) async fn awaits_operator(&self, remote: &Remote) -> bool {
        let is_superseded =
            self.node.get().is_some_and(|it| it.service.view().client_gate().is_superseded());
        is_superseded || self.progress.is_standing_by() || self.cluster_awaits_auth(remote).await
    }

    /// Records a failure to accept a connection.
    pub(super) fn record_accept_error(&self, error: &io::Error) {
        // Some systems report a client that has given up in this way.
        if let Some(node) = self.node.get()
            && error.kind() != io::ErrorKind::ConnectionAborted
        {
            node.service.view().jobs().failed(BackgroundJob::Accept, error);
        }
    }

    /// Completes when the node has begun to shut down.
    pub(super) async fn stopping(&self) {
        self.node.wait().await.service.view().stopping().await;
    }
}
