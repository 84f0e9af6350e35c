//! The other members of the cluster, and the connections to them.

pub(crate) mod admission;
mod dialer;
pub(crate) mod forward;
pub(crate) mod forward_reads;
pub(crate) mod introduction;
pub(crate) mod link_owner;
mod link_queue;
pub(crate) mod locator;
pub mod peers;
mod route;
pub mod tls;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kv_net::Connector;
use kv_replica::{MEMBERS_MAX, main_address, peer_addresses, url_address};
use kv_state::level;
use kv_telemetry::Telemetry;
use kv_types::{AdminRequest, Levels, NodeQuery, NodeReply, Response};
use parking_lot::Mutex;
use raft_core::{Membership, NodeId};
use raft_rpc::{ConnectError, Connection, Hello, Purpose};
use tokio::{sync::watch, time::Instant};

use self::{
    locator::Locator,
    peers::{Cluster, Peer},
    tls::Expected,
};
use crate::{base::local::LocalNode, handle::ConsensusHandle};

/// The time after which a superseded member counts as down. A link that it refuses dials again within a second.
const SUPERSEDED_LIFETIME: Duration = Duration::from_secs(3);

/// The latest [`Cluster`], and this node's side of a handshake.
#[derive(Debug)]
pub struct ClusterHandle {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    current: watch::Sender<Arc<Cluster>>,
    /// Whether the leader has accepted or refused this node's name and URLs, or there is nothing to publish.
    pub published: watch::Sender<bool>,
    /// The time of the last successful handshake of each outgoing link.
    established: Mutex<BTreeMap<NodeId, Instant>>,
    /// The time at which each member has last refused a link as superseded, unless it has accepted one since.
    superseded: Mutex<BTreeMap<NodeId, Instant>>,
    /// The transport to the peers, below TLS.
    pub(crate) locator: Arc<Locator>,
    /// [`LocalNode::destination`], until it has been registered.
    destination: Mutex<Option<String>>,
    /// The peers that have shown an unknown generation, and have yet to be asked about it, with their addresses.
    pub(crate) foreign: watch::Sender<BTreeMap<NodeId, Vec<String>>>,
}

impl ClusterHandle {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        consensus: Arc<ConsensusHandle>,
        telemetry: Arc<Telemetry>,
        connector: Arc<dyn Connector>,
    ) -> Self {
        Self {
            locator: Arc::new(Locator::new(connector)),
            destination: Mutex::new(local.destination.clone()),
            local,
            consensus,
            telemetry,
            current: watch::Sender::new(Arc::new(Cluster::unknown())),
            published: watch::Sender::new(false),
            established: Mutex::default(),
            superseded: Mutex::default(),
            foreign: watch::Sender::default(),
        }
    }

    /// Returns the latest view.
    pub fn current(&self) -> Arc<Cluster> {
        Arc::clone(&self.current.borrow())
    }

    /// Subscribes to changes of the view.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Cluster>> {
        self.current.subscribe()
    }

    /// Returns the time since which the link to `peer` has been up, or `None` if it is down.
    pub fn connected_since(&self, peer: NodeId) -> Option<Instant> {
        let is_up = self.current().peer(peer)?.link.status().connected;
        self.established.lock().get(&peer).copied().filter(|_| is_up)
    }

    /// Returns the members that are running, but wait to rejoin after a takeover.
    pub(crate) fn superseded_members(&self) -> Vec<u64> {
        let mut superseded = self.superseded.lock();
        superseded.retain(|_id, refused_at| refused_at.elapsed() < SUPERSEDED_LIFETIME);
        superseded.keys().map(|id| id.get()).collect()
    }

    /// Returns the address that this node was restarted with, until the membership has it.
    pub(crate) fn destination(&self) -> Option<String> {
        self.destination.lock().clone()
    }

    /// Returns the addresses at which to dial member `id`. The settings may be more recent than the log if members move
    /// themselves, or if this node has moved.
    pub(crate) fn addresses_in(&self, membership: &Membership, id: NodeId) -> Vec<String> {
        let mut addresses = peer_addresses(membership, id);
        if self.local.members.is_auto() || self.destination.lock().is_some() {
            addresses.extend(self.listed_addresses(membership, id));
        }
        addresses
    }

    /// Returns the peer addresses that this node's settings give member `id`.
    pub(crate) fn listed_addresses(&self, membership: &Membership, id: NodeId) -> Vec<String> {
        let LocalNode { members, listed, .. } = &*self.local;
        let attributes = membership.attributes().get(&id);
        // A list that predates a switch to TLS must not undo it.
        let is_secure = |url: &String| url.starts_with("https:");
        let needs_tls =
            !members.is_auto() && attributes.is_some_and(|it| it.peer_urls.iter().any(is_secure));
        let urls = attributes.and_then(|it| members.peers.get(&it.name)).into_iter().flatten();
        let urls = urls.filter(|url| !needs_tls || is_secure(url));
        let by_id = listed.get(&id).filter(|_| membership.nodes().contains_key(&id));
        let by_id = by_id.map(|info| info.peer_addr.clone());
        urls.filter_map(|url| url_address(url).ok()).chain(by_id).collect()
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
        for address in peer.into_iter().flat_map(|peer| peer.candidates()) {
            match connect(address).await {
                Ok(connection) => {
                    drop(kv_runtime::spawn(connection.dispatch));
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

    /// Records that the `peer` at `addresses` belongs to `generation`, if that is news.
    pub(crate) fn record_generation(&self, peer: NodeId, addresses: Vec<String>, generation: u64) {
        if !self.local.takeovers.lineage.includes(generation) {
            self.request_notice(peer, addresses);
        }
    }

    /// Queues a request for the generation of `peer`.
    pub(crate) fn request_notice(&self, peer: NodeId, addresses: Vec<String>) {
        self.foreign.send_if_modified(|all| {
            all.len() < MEMBERS_MAX && all.insert(peer, addresses).is_none()
        });
    }

    /// Returns the feature levels that this node supports, and the one in force.
    pub(crate) fn levels(&self) -> Levels {
        level::told(self.local.newest_level, *self.consensus.level.borrow())
    }

    /// Returns the membership's requirements for this node's certificates.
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

    /// Returns whether `peer` responds at `address`.
    pub(crate) async fn responds_at(&self, peer: &Peer, address: &str) -> bool {
        let (hello, node) = (self.hello(Purpose::Forward), peer.id.get());
        peer.dialer.call((&hello, peer.id, address), AdminRequest::Inspect { node }).await.is_ok()
    }

    /// Sends a diagnostic request to a peer.
    pub(crate) async fn diagnose(
        &self,
        peer: &Peer,
        request: AdminRequest,
    ) -> Result<Response, String> {
        peer.dialer
            .call((&self.hello(Purpose::Forward), peer.id, &peer.link.status().address), request)
            .await
    }

    /// Like [`diagnose`](Self::diagnose), for a query.
    pub(crate) async fn query(&self, peer: &Peer, query: NodeQuery) -> Result<NodeReply, String> {
        peer.dialer
            .query((&self.hello(Purpose::Forward), peer.id, &peer.link.status().address), query)
            .await
    }
}
