//! Introductions: brief connections whose handshake gives a peer another address of this node.
//!
//! A link advertises the registered address, which is the only one that a new member can rely on. A peer that cannot connect to
//! it needs one of two others:
//!
//! * **The configured address**, if the node was restarted with one that the membership does not have yet. The peer's link dials
//!   it like any advertised address.
//! * **The listen address**, if the registered name is stale. The peer tries the source address of this node's connections by
//!   itself, but on a host with several addresses, or behind a proxy, the node does not listen there.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures::future::join_all;
use kv_net::{Connector, first_success};
use kv_replica::url_address;
use raft_core::NodeId;
use raft_rpc::{Hello, LinkStatus, Purpose, handshake};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{ClusterHandle, locator::port_of_name};

/// The time that the peer gets to register this node's link, whose connection keeps the introduction alive.
const GRACE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);

/// The resources of the tasks that introduce this node.
#[derive(Clone)]
pub(crate) struct Introducer {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) connector: Arc<dyn Connector>,
}

impl Introducer {
    /// Introduces this node to `peer` whenever that is necessary, until the link ends.
    pub(crate) async fn follow_link(self, peer: NodeId, mut link: watch::Receiver<LinkStatus>) {
        while link.wait_for(|status| status.connected).await.is_ok() {
            let address = link.borrow_and_update().address.clone();
            kv_runtime::select! {
                _changed = link.changed() => {}
                () = self.introduce_until_reached(peer, &address) => {}
            }
            if link.has_changed().is_err() {
                return;
            }
        }
    }

    /// Never completes.
    async fn introduce_until_reached(&self, peer: NodeId, address: &str) {
        let is_reached = || self.cluster.current().peer(peer).is_some_and(|it| it.is_incoming);
        sleep(GRACE).await;
        loop {
            // A new member may know this node only by what it advertises, and the settings may be older than the membership.
            let is_new = self.cluster.consensus.is_leader()
                && self
                    .cluster
                    .current()
                    .membership()
                    .nodes()
                    .get(&peer)
                    .is_none_or(|it| it.client_addr.is_empty());
            if let Some(configured) = self.cluster.destination().filter(|_| !is_new) {
                self.introduce(Some(peer), address, Purpose::Raft, configured).await;
            }
            // A peer that has connected needs it too, in case its resolver fails before its next connection.
            let own = self.cluster.own_address(&self.cluster.current());
            if let Some(listen) = own.and_then(|own| self.listen_address(&own)) {
                self.introduce(Some(peer), address, Purpose::Forward, listen.to_string()).await;
            }
            sleep(RETRY_PAUSE).await;
            if is_reached() {
                return std::future::pending().await;
            }
        }
    }

    /// Connects to the nodes in `node.peers` while this node has no membership, and therefore no link that would reveal it.
    pub(crate) async fn await_leader(self) {
        let members = &self.cluster.local.members;
        let own = kv_replica::main_address(members.peer_urls()).ok();
        let Some(own) = own.filter(|own| port_of_name(own).is_some()) else { return };
        let own = self.listen_address(&own).map_or(own, |listen| listen.to_string());
        let others = members.peers.iter().filter(|(name, _)| **name != members.name);
        let others: Vec<_> =
            others.flat_map(|(_, urls)| urls).filter_map(|url| url_address(url).ok()).collect();
        loop {
            sleep(RETRY_PAUSE / 2).await;
            if !self.cluster.current().peers().is_empty()
                || self.cluster.local.lifecycle.is_winding_down()
                || !self.cluster.current().membership().nodes().is_empty()
            {
                return;
            }
            let introduce = |to| self.introduce(None, to, Purpose::Forward, own.clone());
            join_all(others.iter().map(String::as_str).map(introduce)).await;
        }
    }

    /// Returns the listen address if it can stand in for the host name in `registered`.
    fn listen_address(&self, registered: &str) -> Option<SocketAddr> {
        let listen = self.cluster.local.peer_addr;
        (port_of_name(registered) == Some(listen.port()) && !listen.ip().is_unspecified())
            .then_some(listen)
    }

    /// Sends a handshake that advertises `own`. Failures are left to the link, which reports them.
    async fn introduce(&self, peer: Option<NodeId>, address: &str, purpose: Purpose, own: String) {
        let ours = &Hello { address: Some(own), ..self.cluster.hello(purpose) };
        let attempt = |route: Arc<dyn Connector>| async move {
            let mut io = route.connect_to(address, peer).await.map_err(drop)?;
            let (theirs, _version) = handshake::dial(&mut io, ours).await.map_err(drop)?;
            theirs.check_answer(ours, peer).map_err(drop)
        };
        let attempts = async {
            let mut routes = self.connector.per_address(address).await.ok()?;
            if routes.is_empty() {
                routes.push(Arc::clone(&self.connector));
            }
            first_success(routes.into_iter().map(attempt).collect()).await.ok()
        };
        let _best_effort = timeout(TIMEOUT, attempts).await;
    }
}
