//! The other members of the cluster, and the connections to them.

pub(crate) mod admission;
mod dialer;
pub(crate) mod forward;
pub(crate) mod link_owner;
pub(crate) mod peers;
pub mod tls;

use std::sync::Arc;

use kv_state::level;
use raft_core::NodeId;
use raft_rpc::{AdminRequest, Hello, Levels, Purpose, Response};
use tokio::sync::watch;

use self::{
    peers::{Cluster, Peer},
    tls::Expected,
};
use crate::{base::local::LocalNode, handle::ConsensusHandle, telemetry::Telemetry};

/// The latest [`Cluster`], and this node's side of a handshake.
#[derive(Debug)]
pub(crate) struct ClusterHandle {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    current: watch::Sender<Arc<Cluster>>,
}

impl ClusterHandle {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        consensus: Arc<ConsensusHandle>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        Self {
            local,
            consensus,
            telemetry,
            current: watch::Sender::new(Arc::new(Cluster::unknown())),
        }
    }

    pub(crate) fn current(&self) -> Arc<Cluster> {
        Arc::clone(&self.current.borrow())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Cluster>> {
        self.current.subscribe()
    }

    /// Returns this node's handshake for a connection of `purpose`.
    pub(crate) fn hello(&self, purpose: Purpose) -> Hello {
        Hello { purpose, levels: Some(self.levels()), ..self.local.hello.clone() }
    }

    /// Returns the feature levels that this node supports, and the one in force.
    pub(crate) fn levels(&self) -> Levels {
        level::told(self.local.newest_level, *self.consensus.level.borrow())
    }

    /// Returns what the membership demands of this node's certificates.
    pub(crate) fn expected_of_certificate(&self) -> Expected {
        let cluster = self.current();
        let members = cluster.membership().nodes();
        let own = members.get(&self.local.id);
        Expected {
            node: Some(self.local.id),
            client_addr: own.map(|it| it.client_addr.clone()).filter(|it| !it.is_empty()),
            peer_addr: own.map(|it| it.peer_addr.clone()),
            has_peers: members.len() > 1,
        }
    }

    /// Completes when the removal of `peer` is committed.
    pub(crate) async fn removed(&self, peer: NodeId) {
        // `self` holds the sender, so this cannot fail.
        drop(self.subscribe().wait_for(|cluster| cluster.check_removed(peer).is_err()).await);
    }

    /// Sends a diagnostic request to a peer. Returns `None` if the peer is too old for it.
    pub(crate) async fn diagnose(
        &self,
        peer: &Peer,
        request: AdminRequest,
    ) -> Result<Option<Response>, String> {
        peer.dialer
            .call(&self.hello(Purpose::Forward), peer.id, &peer.link.status().address, request)
            .await
    }
}
