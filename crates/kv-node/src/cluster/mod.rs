//! The other members of the cluster, and the connections to them.

pub(crate) mod admission;
mod dialer;
pub(crate) mod forward;
pub(crate) mod link_owner;
pub(crate) mod peers;
pub mod tls;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use kv_replica::{main_address, peer_addresses, url_address};
use kv_state::level;
use kv_telemetry::Telemetry;
use kv_types::{AdminRequest, Levels, Response};
use parking_lot::Mutex;
use raft_core::{Membership, NodeId};
use raft_rpc::{ConnectError, Connection, Hello, Purpose};
use tokio::sync::watch;

use self::{
    peers::{Cluster, Peer},
    tls::Expected,
};
use crate::{base::local::LocalNode, handle::ConsensusHandle};

/// The latest [`Cluster`], and this node's side of a handshake.
#[derive(Debug)]
pub(crate) struct ClusterHandle {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    current: watch::Sender<Arc<Cluster>>,
    /// Whether the leader has accepted or refused this node's name and URLs, or there is nothing to publish.
    pub(crate) published: watch::Sender<bool>,
    /// The time of the last successful handshake of each outgoing link.
    established: Mutex<BTreeMap<NodeId, Instant>>,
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
            published: watch::Sender::new(false),
            established: Mutex::default(),
        }
    }

    pub(crate) fn current(&self) -> Arc<Cluster> {
        Arc::clone(&self.current.borrow())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Cluster>> {
        self.current.subscribe()
    }

    /// Returns the time since which the link to `peer` has been up, or `None` if it is down.
    pub(crate) fn connected_since(&self, peer: NodeId) -> Option<Instant> {
        let is_up = self.current().peer(peer)?.link.status().connected;
        self.established.lock().get(&peer).copied().filter(|_| is_up)
    }

    /// Returns the peer addresses of member `id`. If members move themselves, `node.peers` may be more recent than the log.
    pub(crate) fn addresses_in(&self, membership: &Membership, id: NodeId) -> Vec<String> {
        let config = &self.local.members;
        let attributes = membership.attributes().get(&id).filter(|_| config.is_auto());
        let listed = attributes.and_then(|it| config.peers.get(&it.name)).into_iter().flatten();
        let listed = listed.filter_map(|url| url_address(url).ok());
        peer_addresses(membership, id).into_iter().chain(listed).collect()
    }

    /// Returns the address at which peers should dial this node. A node that moves itself knows it before the log does.
    pub(crate) fn own_address(&self, cluster: &Cluster) -> Option<String> {
        let members = Some(&self.local.members).filter(|members| members.is_auto());
        let configured = members.and_then(|it| main_address(it.peer_urls()).ok());
        configured.or_else(|| cluster.address(self.local.id))
    }

    /// Connects to a member at the first of its known addresses that works, and spawns the connection's task.
    pub(crate) async fn dial<C, F>(
        &self,
        to: NodeId,
        connect: impl Fn(String) -> F,
    ) -> Result<C, String>
    where
        F: Future<Output = Result<Connection<C>, ConnectError>>,
    {
        let peer = self.current().peer(to).cloned();
        let mut failure = format!("the address of node {to} is not known");
        for address in peer.into_iter().flat_map(|peer| peer.addresses) {
            match connect(address).await {
                Ok(connection) => {
                    drop(tokio::spawn(connection.dispatch));
                    return Ok(connection.client);
                }
                Err(error) => failure = error.to_string(),
            }
        }
        Err(failure)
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
