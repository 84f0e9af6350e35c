//! Registers the new addresses of members that were restarted with them.
//!
//! Settings alone prove nothing: after `members move` or etcd's `member update`, they are older than the membership. So a member
//! is moved by its peers, on three conditions: it advertises the address, they have connected to it there, and it does not
//! respond at a registered one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use kv_replica::{peer_addresses, url_address};
use kv_telemetry::jobs::BackgroundJob;
use kv_types::{AdminRequest, Fault, Growing, MemberChange, MemberUpdate};
use raft_core::{Membership, NodeId};
use tokio::time::{Instant, sleep};

use crate::{
    base::presence::Caller,
    cluster::peers::{Cluster, Peer},
    discovery::token_guard,
    dispatch::dispatcher::Job,
    monitor::Monitor,
};

const LOG_TARGET: &str = "kv_server::server::addresses";

const TICK: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of refusals at which they are logged. A few are normal until all members of a swap have connected.
const REFUSALS_REPORTED: u32 = 10;

/// The task that registers new addresses.
pub(crate) struct Relocator {
    monitor: Arc<Monitor>,
    /// The connections that were made to a registered address, by the `changes` of their link. They say nothing about an address
    /// that was registered ahead of a move.
    registered: BTreeMap<NodeId, u64>,
    /// The peers that had moved at the last tick. One that merely lags behind the log advertises its old address for a moment.
    suspects: BTreeSet<NodeId>,
    /// Whether this node's entry in `node.cluster` has yet to be registered.
    is_pending: bool,
}

impl Relocator {
    pub(crate) fn new(monitor: Arc<Monitor>) -> Self {
        let is_pending = monitor.local.destination.is_some();
        Self { monitor, registered: BTreeMap::new(), suspects: BTreeSet::new(), is_pending }
    }

    /// Runs until the node shuts down.
    pub(crate) async fn run(mut self) {
        let lifecycle = Arc::clone(&self.monitor.local.lifecycle);
        let ticks = async {
            let mut refusals = 0_u32;
            loop {
                sleep(TICK).await;
                let Err(error @ Fault::ChangeRefused { retry_after_ms: 0, .. }) = self.tick().await
                else {
                    refusals = 0;
                    continue;
                };
                self.monitor.local.jobs.failed(BackgroundJob::Relocation, &error);
                refusals = refusals.saturating_add(1);
                if refusals == REFUSALS_REPORTED {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot register the new addresses of members; retrying");
                }
            }
        };
        kv_runtime::select! {
            biased;
            () = lifecycle.winding_down() => {}
            () = ticks => {}
        }
    }

    async fn tick(&mut self) -> Result<(), Fault> {
        let cluster = self.monitor.cluster.current();
        let suspects = self.suspects(&cluster);
        if self.monitor.consensus.role().leader.is_none() {
            return Ok(());
        }
        let (monitor, membership) = (Arc::clone(&self.monitor), cluster.membership());
        token_guard::release_if_confirmed(&monitor.local, membership).await;
        let gone = join_all(suspects.iter().map(|(peer, _)| has_left(&monitor, membership, peer)));
        let moved = suspects.iter().zip(gone.await).filter(|(_, has_left)| *has_left);
        let mut moved: BTreeMap<_, _> =
            moved.map(|((peer, to), _)| (peer.id, to.clone())).collect();
        moved.extend(self.own_move(membership, &moved).map(|to| (monitor.local.id, to)));
        // The probes take time, in which another node may have done the work.
        if moved.is_empty() || membership != monitor.cluster.current().membership() {
            return Ok(());
        }
        let changes =
            moved.iter().filter_map(|(id, to)| self.change(membership, *id, to)).collect();
        let (job, deadline) = (
            Job::Admin(AdminRequest::ChangeMembers { changes }, Caller::NODE),
            Instant::now() + TIMEOUT,
        );
        let batch = monitor.dispatcher.dispatch([job].into_iter(), deadline, None);
        let outcome = batch.wait_until(deadline).await.pop().flatten();
        outcome.ok_or(Fault::Timeout { node: monitor.local.node() })??;
        for (id, address) in moved {
            tracing::info!(target: LOG_TARGET, member = id.get(), address, "registered the new address of a member");
        }
        Ok(())
    }

    /// Returns the members that are connected at an address that they advertise, but that is not registered.
    fn suspects<'a>(&mut self, cluster: &'a Cluster) -> Vec<(&'a Peer, String)> {
        let (previous, mut found) = (std::mem::take(&mut self.suspects), Vec::new());
        self.registered.retain(|id, _| cluster.peer(*id).is_some());
        for peer in cluster.peers() {
            let (link, known) = (peer.link.status(), peer_addresses(cluster.membership(), peer.id));
            if !link.connected || known.is_empty() {
                continue;
            }
            if known.contains(&link.address) {
                self.registered.insert(peer.id, link.changes);
            } else if self.registered.get(&peer.id) != Some(&link.changes)
                && peer.advertised.last() == Some(&link.address)
            {
                self.suspects.insert(peer.id);
                found.extend(previous.contains(&peer.id).then_some((peer, link.address)));
            }
        }
        found
    }

    /// Returns this node's new address, in the cases in which no peer can register it.
    fn own_move(
        &mut self,
        membership: &Membership,
        others: &BTreeMap<NodeId, String>,
    ) -> Option<String> {
        let local = &self.monitor.local;
        let registered = peer_addresses(membership, local.id);
        // Members that have swapped their addresses must move together.
        if others.values().any(|address| registered.contains(address)) {
            return local.configured_address().filter(|it| !registered.contains(it));
        }
        let (listed, info) = (local.listed.get(&local.id)?, membership.nodes().get(&local.id)?);
        let has_peer_addr = info.peer_addr == listed.peer_addr;
        self.is_pending &= !has_peer_addr || info.client_addr != listed.client_addr;
        // A peer without the list knows only the new peer address.
        (self.is_pending && (has_peer_addr || membership.nodes().len() == 1))
            .then(|| listed.peer_addr.clone())
    }

    /// Returns the change that moves member `id` to the peer address `to`.
    fn change(&self, membership: &Membership, id: NodeId, to: &str) -> Option<MemberChange> {
        let local = &self.monitor.local;
        let attributes = membership.attributes().get(&id);
        let old_url = attributes.and_then(|it| it.peer_urls.first());
        let Some((attributes, old_url)) = attributes.zip(old_url) else {
            let listed = local.listed.get(&id).filter(|it| it.peer_addr == to);
            let client_addr = listed.or(membership.nodes().get(&id))?.client_addr.clone();
            return Some(MemberChange::Move {
                id: id.get(),
                peer_addr: to.to_owned(),
                client_addr,
            });
        };
        let is_new = |url: &String| url_address(url).is_ok_and(|it| it == to);
        let listed = local.members.peers.get(&attributes.name).filter(|it| it.iter().any(is_new));
        let scheme = if old_url.starts_with("https:") { "https" } else { "http" };
        let peer_urls = listed.cloned().unwrap_or_else(|| vec![format!("{scheme}://{to}")]);
        // The member publishes its name and client URLs itself.
        let (name, client_urls) = (String::new(), Vec::new());
        let update = MemberUpdate { id: id.get(), name, peer_urls, client_urls };
        Some(MemberChange::Update(Growing(update)))
    }
}

/// Returns whether `peer` responds at none of its registered addresses.
async fn has_left(monitor: &Monitor, membership: &Membership, peer: &Peer) -> bool {
    let registered = peer_addresses(membership, peer.id);
    let probes = registered.iter().map(|address| monitor.cluster.responds_at(peer, address));
    !join_all(probes).await.contains(&true)
}
