//! [`Route`]: the connection over which requests are forwarded to a leader.

use std::{sync::Arc, time::Duration};

use kv_net::Connector;
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Connection, LeaderClient, Purpose, SendBacklog, connect_leader};

use super::ClusterHandle;

pub(super) const LOG_TARGET: &str = "kv_server::server::forward";

/// The means to connect to a peer that leads.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) cluster: Arc<ClusterHandle>,
    pub(super) peer: NodeId,
    pub(super) connector: Arc<dyn Connector>,
    pub(super) options: ConnectOptions,
}

impl Route {
    /// Connects to the peer, unless another node takes the lead first.
    pub(super) async fn connect(&self) -> Option<(Connection<LeaderClient>, SendBacklog)> {
        // A frozen leader accepts the connection, and then lets the handshake time out.
        kv_runtime::select! {
            connection = self.dial() => connection,
            () = self.replaced() => None,
        }
    }

    async fn dial(&self) -> Option<(Connection<LeaderClient>, SendBacklog)> {
        let ours = self.cluster.hello(Purpose::Forward);
        let known = self.cluster.current().peer(self.peer).cloned();
        for address in known.into_iter().flat_map(|peer| peer.candidates()) {
            let dialled =
                connect_leader(&*self.connector, &address, &ours, self.peer, &self.options);
            match dialled.await {
                Ok(connection) => return Some(connection),
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, peer = self.peer.get(), %error, "cannot connect to forward requests");
                }
            }
        }
        None
    }

    /// Completes when the Raft link to the peer next breaks. It detects a dead peer before any other connection does.
    pub(super) fn link_broken(&self) -> impl Future<Output = ()> + use<> {
        let link = self.cluster.current().peer(self.peer).map(|it| it.link.watch());
        let breaks_at = link.as_ref().map_or(0, |link| {
            let now = link.borrow();
            now.changes + if now.connected { 1 } else { 2 }
        });
        async move {
            if let Some(mut link) = link {
                drop(link.wait_for(|link| link.changes >= breaks_at).await);
            }
        }
    }

    /// Completes when this node knows of another leader than the peer, or stops.
    pub(super) async fn replaced(&self) {
        let mut leadership = self.cluster.consensus.leadership.subscribe();
        let is_other = |leader| leader != self.peer;
        drop(leadership.wait_for(|known| known.leader.is_some_and(is_other)).await);
    }
}

/// Returns a timeout for the leader.
pub(super) fn millis(left: Duration) -> u32 {
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1)
}
