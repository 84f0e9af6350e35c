//! The other nodes: who belongs to the cluster, as the log says, and the connections to them.
//!
//! Only the consensus thread changes any of this ([`PeerKeeper`]): it learns of every membership, and of
//! every node that dials this one, in order. All others read the [`Cluster`] that it has published last.
//!
//! Invariants
//! 1. There is a link to every node of the membership in force, and of the last committed one: what is not
//!    committed may be taken back.
//! 2. There is a link to every node that is connected to this one, at the address it names. So a node that has
//!    just joined, or has missed changes, can answer a leader that its log does not name yet.
//!    Of nodes that are not members, only a few are dialled: anybody could name any address.
//! 3. A node that a committed membership has removed has none, and is told so when it dials.

use std::{collections::BTreeMap, sync::Arc};

use kv_replica::{InForce, PeerProgram};
use raft_core::{LogIndex, Membership, NodeId};
use raft_rpc::{Connector, Link, LinkOptions, LinkOwner, LinkStatus, LinkTask, Refusal};
use tokio::runtime::Handle;

use crate::{
    base::clock::entropy,
    cluster::{
        ClusterHandle,
        dialer::Dialer,
        forward::{ForwardTask, Forwarder},
    },
};

/// The most nodes that this one dials only because they have connected to it.
const STRANGERS_MAX: usize = 8;

/// The cluster as this node knows it now.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    in_force: Arc<Membership>,
    committed: Arc<Membership>,
    committed_at: LogIndex,
    /// By id.
    peers: Vec<Peer>,
}

/// Another node and the way to it.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// Where it may be, the best first.
    pub(crate) addresses: Vec<String>,
    /// For consensus.
    pub(crate) link: Link,
    /// For clients' writes while it leads.
    pub(crate) forwarder: Forwarder,
    /// For diagnostics.
    pub(super) dialer: Arc<Dialer>,
}

impl Cluster {
    /// Nothing is known yet.
    pub(crate) fn unknown() -> Self {
        let nobody = Arc::new(Membership::unknown());
        let committed = Arc::clone(&nobody);
        Self { in_force: nobody, committed, committed_at: LogIndex(0), peers: Vec::new() }
    }

    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Peer> {
        let at = self.peers.binary_search_by_key(&id, |peer| peer.id).ok()?;
        self.peers.get(at)
    }

    /// The membership in force.
    pub(crate) const fn membership(&self) -> &Arc<Membership> {
        &self.in_force
    }

    /// Whether the membership in force is committed, and no change of it is under way.
    pub(crate) fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.in_force, &self.committed) && !self.in_force.is_joint()
    }

    /// Where peers reach `id`.
    pub(crate) fn address(&self, id: NodeId) -> Option<String> {
        self.in_force.nodes().get(&id).map(|info| info.peer_addr.clone())
    }

    /// Whether `id` was removed for good, so that its messages are refused.
    pub(crate) fn check_removed(&self, id: NodeId) -> Result<(), Refusal> {
        if self.committed.is_removed(id) {
            return Err(Refusal::Removed { node: id.get(), at: self.committed_at.0 });
        }
        Ok(())
    }

    /// The programs of those that this node is connected to.
    pub(crate) fn programs(&self) -> BTreeMap<NodeId, PeerProgram> {
        let program = |peer: &Peer| {
            let LinkStatus { connected: true, release, levels, .. } = peer.link.status() else {
                return None;
            };
            Some((peer.id, PeerProgram { release, levels }))
        };
        self.peers.iter().filter_map(program).collect()
    }

    /// The storage that the log names for `id`.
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
    /// Who is connected to this node: by how many connections, and where it says it is.
    callers: BTreeMap<NodeId, (usize, Option<String>)>,
}

impl PeerKeeper {
    /// `runtime` runs the tasks of links and forwarders; frames hold `frame_bytes`.
    pub(crate) fn new(
        handle: Arc<ClusterHandle>,
        connector: Arc<dyn Connector>,
        owner: Arc<dyn LinkOwner>,
        runtime: Handle,
        frame_bytes: usize,
    ) -> Self {
        let cluster = Arc::new(Cluster::unknown());
        let callers = BTreeMap::new();
        Self { handle, connector, owner, runtime, frame_bytes, cluster, callers }
    }

    /// What was published last.
    pub(crate) const fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Another membership is in force, or is committed.
    pub(crate) fn follow(&mut self, news: &InForce) {
        let mut next = Cluster::clone(&self.cluster);
        next.in_force = Arc::clone(&news.membership);
        if news.is_committed {
            (next.committed, next.committed_at) = (Arc::clone(&news.membership), news.at);
        }
        self.publish(next);
    }

    /// `id` has connected to this node, and says that it is at `address`.
    pub(crate) fn connected(&mut self, id: NodeId, address: Option<String>) {
        self.handle.telemetry.addresses.mark_reached();
        let (count, place) = self.callers.entry(id).or_default();
        *count += 1;
        if address.is_some() {
            *place = address;
        }
        self.publish(Cluster::clone(&self.cluster));
    }

    /// A connection of `id` to this node has ended. `true` if it was the last.
    pub(crate) fn disconnected(&mut self, id: NodeId) -> bool {
        let Some((count, _address)) = self.callers.get_mut(&id) else { return false };
        *count -= 1;
        if *count > 0 {
            return false;
        }
        self.callers.remove(&id);
        self.publish(Cluster::clone(&self.cluster));
        true
    }

    /// Publishes `next` with the links that belong to it. Those that are there already stay as they are.
    fn publish(&mut self, mut next: Cluster) {
        let mut wanted: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let members = [&next.in_force, &next.committed].into_iter().flat_map(|it| it.nodes());
        let members = members.map(|(id, info)| (*id, &info.peer_addr));
        let callers = self.callers.iter().filter_map(|(id, (_, at))| Some((*id, at.as_ref()?)));
        let mut strangers = 0;
        for (id, address) in members.chain(callers) {
            if !next.in_force.nodes().contains_key(&id) && !next.committed.nodes().contains_key(&id)
            {
                strangers += 1;
                if strangers > STRANGERS_MAX {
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
                    let (peer, link, forwarder) = self.connect(id, addresses);
                    tasks.push((link, forwarder));
                    peer
                }
            };
            next.peers.push(peer);
        }
        drop(known);
        self.cluster = Arc::new(next);
        self.handle.current.send_replace(Arc::clone(&self.cluster));
        // By now they know where this node is, which they say when they connect.
        for (link, forwarder) in tasks {
            drop(self.runtime.spawn(link.run()));
            drop(self.runtime.spawn(forwarder.run()));
        }
    }

    fn connect(&self, id: NodeId, addresses: Vec<String>) -> (Peer, LinkTask, ForwardTask) {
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
        (Peer { id, addresses, link, forwarder, dialer }, link_task, forward_task)
    }
}
