//! The callbacks of outgoing links: this node's part of the handshake, and its reaction to refusals.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_replica::{PeerPins, ReplicaFailure, ReplicaInput};
use raft_core::{Envelope, LogIndex, Message, NodeId, RoleKind, Term};
use raft_rpc::{Hello, LinkOwner, Purpose, Refusal, Refused};
use tokio::time::Instant;

use crate::{
    cluster::{ClusterHandle, admission::check_peer, peers::Cluster},
    handle::work::Work,
};

const LOG_TARGET: &str = "kv_server::server::link_owner";

/// This node's implementation of [`LinkOwner`].
pub(crate) struct Owner {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) pins: PeerPins,
}

impl Owner {
    fn established(&self, peer: NodeId) {
        let cluster = self.cluster.current();
        let mut established = self.cluster.established.lock();
        established.retain(|id, _| cluster.peer(*id).is_some());
        established.insert(peer, Instant::now());
        drop(established);
        self.cluster.superseded.lock().remove(&peer);
        // Startup scripts for etcd wait for this line.
        if self.cluster.local.settings.load().policies().satisfies_etcd_scripts {
            tracing::info!(target: LOG_TARGET, peer = peer.get(), "established TCP streaming connection with remote peer");
        }
    }
}

impl LinkOwner for Owner {
    fn hello(&self) -> Hello {
        let address = self.cluster.own_address(&self.cluster.current());
        Hello { address, ..self.cluster.hello(Purpose::Raft) }
    }

    fn outdated<'a>(&'a self, sent: &'a Hello) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut cluster = self.cluster.subscribe();
            let moved = |cluster: &Arc<Cluster>| {
                let address = self.cluster.own_address(cluster);
                address.is_some() && address != sent.address
            };
            // `self` holds the sender, so this cannot fail.
            drop(cluster.wait_for(moved).await);
        })
    }

    fn admit<'a>(&'a self, answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>> {
        Box::pin(async move {
            let Some(peer) = answer.node else {
                return Err(Refusal::UnknownNode { node: 0 }.into());
            };
            match check_peer(&self.cluster, &self.pins, peer, answer).await {
                Ok(admitted) => admitted.inspect(|()| self.established(peer)),
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, peer = peer.get(), %error, "peer not admitted");
                    Err(Refusal::Stopping.into())
                }
            }
        })
    }

    fn broken(&self, peer: NodeId) {
        self.cluster.consensus.queue.push(ReplicaInput::PeerUnreachable(peer).into());
    }

    fn congested(&self, peer: NodeId) {
        self.cluster.consensus.queue.push(ReplicaInput::LinkCongested(peer).into());
    }

    fn round_trip(&self, peer: NodeId, took: Duration) {
        self.cluster.telemetry.metrics.record_network_round_trip(peer, took);
    }

    fn is_past(&self, term: Term) -> bool {
        // A leader that resigns stays in its term. A new one may send before its role is published, but not as a follower.
        let own = self.cluster.consensus.role();
        term < own.term || term == own.term && own.role == RoleKind::Follower
    }

    /// Treats a refusal because this node was removed like a `Removed` message.
    ///
    /// A storage mismatch means that this node's disk was wiped. It stops the node unless the membership records a
    /// storage id for it, because several such nodes could otherwise form a cluster without the data.
    fn refused(&self, peer: NodeId, refusal: Refusal) {
        let node = self.cluster.local.node();
        let cluster = self.cluster.current();
        let is_member = cluster.membership().nodes().contains_key(&peer);
        // Startup scripts for etcd look for this field.
        if matches!(refusal, Refusal::Cluster { .. })
            && self.cluster.local.settings.load().policies().satisfies_etcd_scripts
            && self.cluster.telemetry.refusals.is_new(&peer.to_string(), "cluster id")
        {
            tracing::warn!(target: LOG_TARGET, peer = peer.get(), error = "cluster ID mismatch", "ignored streaming request; ID mismatch");
        }
        if matches!(refusal, Refusal::Superseded(_)) && is_member {
            self.cluster.superseded.lock().insert(peer, Instant::now());
        }
        if let Refusal::Generation { expected, .. } = refusal
            && let Some(known) = cluster.peer(peer)
        {
            self.cluster.record_generation(peer, known.candidates(), expected);
        }
        // This node was not wiped, so a later generation may have given its id to another.
        if matches!(refusal, Refusal::Storage { .. })
            && cluster.storage_id(self.cluster.local.id).is_some()
            && let Some(known) = cluster.peer(peer)
        {
            self.cluster.request_notice(peer, known.candidates());
        }
        if refusal == Refusal::COPY && is_member {
            let reason = format!(
                "another process runs as node {node}, with a copy of this data directory: both would vote. Let one of them \
                 run; another node needs an empty directory and `kvctl members add`"
            );
            self.cluster.local.lifecycle.fail(ReplicaFailure::Apply { reason }.into());
        }
        // A node that was started with `--join` knows no members until the leader has accepted it.
        if let Refusal::Storage { .. } = refusal
            && (is_member || cluster.membership().nodes().is_empty())
            && cluster.storage_id(self.cluster.local.id).is_none()
        {
            let reason = format!(
                "node {peer} knows node {node} with other data, so its disk was replaced or emptied, and it must not come \
                 back under its id: put the old data back, or remove it with `kvctl members remove {node}` and add a new \
                 one with `kvctl members add`; if most nodes have lost their data, `kv-server recover` makes a cluster \
                 of what one of the others has"
            );
            self.cluster.local.lifecycle.fail(ReplicaFailure::Apply { reason }.into());
        }
        if let Refusal::Removed { node, at } = refusal
            && node == self.cluster.local.node().get()
        {
            let msg = Message::Removed { at: LogIndex(at) };
            let envelope = Envelope { from: peer, to: self.cluster.local.id, term: Term(0), msg };
            self.cluster.consensus.queue.push(Work::Messages(vec![envelope]));
        }
    }
}
