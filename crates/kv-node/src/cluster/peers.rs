//! The members of the cluster according to the log, and the connections to them.
//!
//! Only consensus modifies this state, through `PeerKeeper`: it sees every membership and every incoming peer
//! connection in order. Everything else reads the last published [`Cluster`].
//!
//! # Invariants
//! 1. There is a link to every node of the current membership and of the last committed one, since an uncommitted
//!    membership may be rolled back.
//! 2. There is a link to every node that is connected to this one, at the address that it advertises. A node that has
//!    just joined or has missed changes can thus respond to a leader that is not in its log yet. Only a few non-members
//!    are dialled, because they can advertise any address.
//! 3. There is no link to a node whose removal is committed. Its connections are refused with that reason.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use kv_net::Connector;
use kv_replica::{InForce, PeerProgram, peer_addresses};
use kv_runtime::entropy;
use raft_core::{LogIndex, Membership, NodeId};
use raft_rpc::{Link, LinkOptions, LinkOwner, LinkStatus, Refusal};
use tokio::runtime::Handle;

use crate::cluster::{
    ClusterHandle,
    dialer::Dialer,
    forward::{ForwardTask, Forwarder},
    introduction::Introducer,
};

/// The maximum number of non-members that are dialled because they have connected to this node.
const NON_MEMBERS_MAX: usize = 8;

/// A snapshot of this node's view of the cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    in_force: Arc<Membership>,
    committed: Arc<Membership>,
    committed_at: LogIndex,
    /// Sorted by id.
    peers: Vec<Peer>,
}

/// Another node and the connections to it.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// The candidate addresses, in order of preference.
    addresses: Vec<String>,
    /// Whether it has a link to this node.
    pub(crate) is_incoming: bool,
    /// The first and the latest address that it has advertised since it connected.
    pub(crate) advertised: Vec<String>,
    /// Carries Raft messages.
    pub(crate) link: Link,
    /// Carries client requests while the peer is the leader.
    pub(crate) forwarder: Forwarder,
    /// Carries diagnostic requests.
    pub(crate) dialer: Arc<Dialer>,
}

impl Peer {
    /// Returns the addresses to dial, starting with the one at which the link is connected.
    pub(crate) fn candidates(&self) -> Vec<String> {
        let link = self.link.status();
        let working = link.connected.then_some(link.address);
        let others = self.addresses.iter().filter(|it| Some(*it) != working.as_ref());
        working.iter().chain(others).cloned().collect()
    }
}

impl Cluster {
    /// Creates a view without members.
    pub(crate) fn unknown() -> Self {
        let empty = Arc::new(Membership::unknown());
        let committed = Arc::clone(&empty);
        Self { in_force: empty, committed, committed_at: LogIndex(0), peers: Vec::new() }
    }

    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Peer> {
        let at = self.peers.binary_search_by_key(&id, |peer| peer.id).ok()?;
        self.peers.get(at)
    }

    /// Returns the current membership, which may be uncommitted.
    pub const fn membership(&self) -> &Arc<Membership> {
        &self.in_force
    }

    /// Returns the last membership that is known to be committed, and the index of its entry.
    pub(crate) const fn committed(&self) -> (&Arc<Membership>, LogIndex) {
        (&self.committed, self.committed_at)
    }

    /// Returns whether the current membership is committed and not joint.
    pub(crate) fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.in_force, &self.committed) && !self.in_force.is_joint()
    }

    /// Returns the peer address of `id`.
    pub(crate) fn address(&self, id: NodeId) -> Option<String> {
        self.in_force.nodes().get(&id).map(|info| info.peer_addr.clone())
    }

    /// Returns the peer addresses of `id` in the current and in the last committed membership.
    pub(crate) fn addresses(&self, id: NodeId) -> Vec<String> {
        let known = [&self.in_force, &self.committed].map(|it| it.nodes().get(&id));
        let mut addresses: Vec<_> = known.iter().flatten().map(|it| it.peer_addr.clone()).collect();
        addresses.dedup();
        addresses
    }

    /// Returns a refusal if the removal of `id` is committed.
    pub(crate) fn check_removed(&self, id: NodeId) -> Result<(), Refusal> {
        if self.committed.is_removed(id) {
            return Err(Refusal::Removed { node: id.get(), at: self.committed_at.0 });
        }
        Ok(())
    }

    /// Returns the release and feature levels of each connected peer.
    pub(crate) fn programs(&self) -> BTreeMap<NodeId, PeerProgram> {
        let program = |peer: &Peer| {
            let LinkStatus { connected: true, release, levels, .. } = peer.link.status() else {
                return None;
            };
            Some((peer.id, PeerProgram { release, levels }))
        };
        self.peers.iter().filter_map(program).collect()
    }

    /// Returns the storage id that the log records for `id`.
    pub(crate) fn storage_id(&self, id: NodeId) -> Option<u128> {
        let known = [&self.in_force, &self.committed];
        known.into_iter().find_map(|membership| membership.nodes().get(&id)?.storage_id)
    }
}

/// Opens and closes the connections to the other nodes.
pub(crate) struct PeerKeeper {
    handle: Arc<ClusterHandle>,
    connector: Arc<dyn Connector>,
    owner: Arc<dyn LinkOwner>,
    runtime: Handle,
    frame_bytes: usize,
    cluster: Arc<Cluster>,
    /// The number of incoming connections from each node, and the first and the latest address that it has advertised.
    inbound: BTreeMap<NodeId, (usize, Vec<String>)>,
}

impl PeerKeeper {
    pub(crate) fn handle(&self) -> &ClusterHandle {
        &self.handle
    }

    /// Creates a keeper that spawns links and forwarders on `runtime`, with a frame limit of `frame_bytes`.
    pub(crate) fn new(
        handle: Arc<ClusterHandle>,
        connector: Arc<dyn Connector>,
        owner: Arc<dyn LinkOwner>,
        runtime: Handle,
        frame_bytes: usize,
    ) -> Self {
        let cluster = Arc::new(Cluster::unknown());
        let inbound = BTreeMap::new();
        Self { handle, connector, owner, runtime, frame_bytes, cluster, inbound }
    }

    /// Returns the last published view.
    pub(crate) const fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Handles a membership that has taken effect or has been committed.
    pub(crate) fn follow(&mut self, update: &InForce) {
        let mut next = Cluster::clone(&self.cluster);
        next.in_force = Arc::clone(&update.membership);
        if update.is_committed {
            (next.committed, next.committed_at) = (Arc::clone(&update.membership), update.at);
            let registered = peer_addresses(&update.membership, self.handle.local.id);
            self.handle.destination.lock().take_if(|address| registered.contains(address));
        }
        self.publish(next);
    }

    /// Records an incoming connection from `id`, which advertises `address`.
    pub(crate) fn connected(&mut self, id: NodeId, address: Option<String>) {
        self.handle.telemetry.addresses.mark_reached();
        let (count, advertised) = self.inbound.entry(id).or_default();
        *count += 1;
        if let Some(address) = address {
            advertised.truncate(1);
            advertised.push(address);
        }
        self.publish(Cluster::clone(&self.cluster));
    }

    /// Records the end of an incoming connection from `id`. Returns whether it was the last one.
    pub(crate) fn disconnected(&mut self, id: NodeId) -> bool {
        let Some((count, _address)) = self.inbound.get_mut(&id) else { return false };
        *count -= 1;
        if *count > 0 {
            return false;
        }
        self.inbound.remove(&id);
        self.publish(Cluster::clone(&self.cluster));
        true
    }

    /// Publishes `next` with the links that it needs, reusing existing ones.
    fn publish(&mut self, mut next: Cluster) {
        let mut wanted: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let members = [&next.in_force, &next.committed].map(|it| self.addresses(it)).concat();
        let members = members.iter().map(|(id, address)| (*id, address));
        let inbound =
            self.inbound.iter().flat_map(|(id, (_, all))| all.iter().rev().map(|at| (*id, at)));
        let mut non_members = 0;
        for (id, address) in members.chain(inbound) {
            if !wanted.contains_key(&id)
                && !next.in_force.nodes().contains_key(&id)
                && !next.committed.nodes().contains_key(&id)
            {
                non_members += 1;
                if non_members > NON_MEMBERS_MAX {
                    continue;
                }
            }
            let addresses = wanted.entry(id).or_default();
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        wanted.retain(|id, _| *id != self.handle.local.id && next.check_removed(*id).is_ok());
        let mut known = std::mem::take(&mut next.peers).into_iter().peekable();
        let mut tasks = Vec::new();
        for (id, addresses) in wanted {
            while known.next_if(|peer| peer.id < id).is_some() {}
            let peer = match known.next_if(|peer| peer.id == id) {
                Some(peer) => {
                    if peer.addresses != addresses {
                        peer.link.redirect(addresses.clone());
                    }
                    Peer { addresses, ..peer }
                }
                None => {
                    let (peer, its_tasks) = self.connect(id, addresses);
                    tasks.extend(its_tasks);
                    peer
                }
            };
            let advertised = self.inbound.get(&id).map(|(_count, all)| all.clone());
            let (is_incoming, advertised) = (advertised.is_some(), advertised.unwrap_or_default());
            next.peers.push(Peer { is_incoming, advertised, ..peer });
        }
        drop(known);
        self.cluster = Arc::new(next);
        self.handle.current.send_replace(Arc::clone(&self.cluster));
        // Spawned after publishing, because their handshakes advertise this node's address from the new view.
        for task in tasks {
            drop(kv_runtime::spawn_on(&self.runtime, task));
        }
    }

    fn addresses(&self, membership: &Membership) -> Vec<(NodeId, String)> {
        let of = |&id: &NodeId| {
            self.handle.addresses_in(membership, id).into_iter().map(move |it| (id, it))
        };
        membership.nodes().keys().flat_map(of).collect()
    }

    fn connect(&self, id: NodeId, addresses: Vec<String>) -> (Peer, [BoxFuture<'static, ()>; 3]) {
        let (link, link_task) = Link::new(
            id,
            addresses.first().cloned().unwrap_or_default(),
            Arc::clone(&self.connector),
            Arc::clone(&self.owner),
            LinkOptions::new(self.frame_bytes),
            entropy(),
        );
        link.redirect(addresses.clone());
        let (handle, connector) = (Arc::clone(&self.handle), Arc::clone(&self.connector));
        let (forwarder, forward_task) = ForwardTask::new(handle, id, connector, self.frame_bytes);
        let dialer = Arc::new(Dialer::new(Arc::clone(&self.connector)));
        let introducer = Introducer {
            cluster: Arc::clone(&self.handle),
            connector: Arc::clone(&self.connector),
        };
        let introductions = introducer.follow_link(id, link.watch());
        let (is_incoming, advertised) = (false, Vec::new());
        let peer = Peer { id, addresses, is_incoming, advertised, link, forwarder, dialer };
        (peer, [Box::pin(link_task.run()), Box::pin(forward_task.run()), Box::pin(introductions)])
    }
}
