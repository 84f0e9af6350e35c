//! Decides whether the certificate of an incoming peer connection belongs to the node that it claims to be.
//!
//! The signature alone is not enough, because the same CA often signs the certificates of clients.

use std::{net::IpAddr, time::Duration};

use futures::{StreamExt as _, stream};
use kv_config::tls::PeerVerify;
use kv_net::{
    Io,
    tls::{Certificate, Holder},
};
use kv_types::units::host_of;
use raft_core::NodeId;
use tokio::{net::lookup_host, time::timeout};

use super::NodeTls;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const LOOKUPS_AT_ONCE: usize = 8;

/// The known addresses of a peer that has connected.
#[derive(Debug)]
pub(crate) enum Known {
    /// It is a member, with these addresses.
    Member(Vec<String>),
    /// This node has no membership yet.
    Nothing { advertised: Option<String> },
    /// It is not in this node's membership, which may be out of date.
    Stranger { advertised: Option<String>, has_leader: bool },
}

impl NodeTls {
    /// Returns whether a peer may join as the node at `address`, which is `host:port` or a URL. `certificate` is `None` if peers
    /// are not authenticated. A `kv://node` certificate is refused, because the node is about to get a new id.
    #[must_use]
    pub fn peer_may_be_at(&self, certificate: Option<&Certificate>, address: &str) -> bool {
        certificate.is_none_or(|it| it.holder.is_none() && self.host_rule.permits(it, address))
    }

    /// Sets the peer addresses that a joining node was configured with, which it trusts until it knows the members.
    pub fn expect_peers(&self, addresses: Vec<String>) {
        *self.configured_peers.lock() = addresses;
    }

    /// Checks that `certificate` identifies `node`.
    pub(crate) fn check_peer(
        &self,
        certificate: &Certificate,
        node: NodeId,
        known: Known,
    ) -> Result<(), String> {
        let claim =
            format!("its certificate is that of {certificate}, but it says that it is node {node}");
        match &certificate.holder {
            Some(holder) if *holder == Holder::Node(node) => return Ok(()),
            Some(_) => return Err(claim),
            None if self.host_rule.exempts(certificate) => return Ok(()),
            None => {}
        }
        let mut addresses = self.configured_peers.lock().clone();
        // The peer chooses this address itself, so the certificate must at least be a server's.
        let if_server =
            |advertised: Option<String>| advertised.filter(|_| certificate.is_for_servers);
        match known {
            Known::Member(registered) => addresses = registered,
            Known::Nothing { advertised } if addresses.is_empty() => {
                addresses.extend(if_server(advertised));
            }
            // The leader may have been added while this node was away.
            Known::Stranger { advertised, has_leader: false } => {
                addresses.extend(if_server(advertised))
            }
            Known::Stranger { has_leader: true, .. } => addresses.clear(),
            Known::Nothing { .. } => {}
        }
        match addresses.iter().find(|address| self.host_rule.permits(certificate, address)) {
            Some(_address) => Ok(()),
            None if addresses.is_empty() => Err(format!("{claim}, which is not a known member")),
            None => Err(format!("{claim} at {}", addresses.join(" or "))),
        }
    }

    /// Checks that `certificate` could belong to a node, for a peer that has no id yet.
    pub(crate) fn check_applicant(&self, certificate: &Certificate) -> Result<(), String> {
        let could_be_node = match &certificate.holder {
            Some(holder) => matches!(holder, Holder::Node(_)),
            None => !certificate.hosts.is_empty() || self.host_rule.exempts(certificate),
        };
        let refusal = || format!("its certificate is that of {certificate}, and not of a node");
        could_be_node.then_some(()).ok_or_else(refusal)
    }

    /// Performs a TLS handshake as the client. Returns the stream if the server's certificate is valid for the host of `address`.
    pub(crate) async fn verify_server(&self, address: &str, io: Io) -> Option<Io> {
        let dialler = self.now.load().dialler.clone()?;
        let (io, holder) = dialler.secure(address, io).await.ok()?;
        // A certificate with a node id is valid for any host.
        holder.is_none().then_some(io)
    }

    /// Checks, if the node follows etcd, that a peer connects from a host in its certificate. The known peer `addresses`
    /// stand in for wildcards, which etcd matches by a reverse lookup.
    pub(crate) async fn check_source(
        &self,
        certificate: &Certificate,
        mut addresses: Vec<String>,
        from: &str,
    ) -> Result<(), String> {
        let applies = self.policy.checks_peer_source && self.config.peer_verify == PeerVerify::Host;
        // A Unix socket has no source address.
        let Some(from) = from.parse::<IpAddr>().ok().filter(|_| applies) else { return Ok(()) };
        if certificate.hosts.is_empty() || certificate.fits(&from.to_string()) {
            return Ok(());
        }
        addresses.extend(self.configured_peers.lock().iter().cloned());
        let known = addresses.iter().filter(|it| certificate.fits(it)).map(|it| host_of(it));
        let listed = certificate.hosts.iter().filter(|it| !it.contains('*')).cloned();
        let names: Vec<String> = known.chain(listed).collect();
        let resolves = |name: String| async move {
            let found = lookup_host((name, 0)).await;
            found.is_ok_and(|mut found| found.any(|it| it.ip().to_canonical() == from))
        };
        let any = stream::iter(names)
            .map(resolves)
            .buffer_unordered(LOOKUPS_AT_ONCE)
            .any(std::future::ready);
        match timeout(LOOKUP_TIMEOUT, any).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(format!(
                "its certificate is that of {certificate}, but it connects from {from}: add that address, or set \
                 --peer-skip-client-san-verification"
            )),
        }
    }
}
