//! The source address of a peer's connection, which tells where the peer is while its name does not.

use std::{
    net::{IpAddr, SocketAddr},
    pin::pin,
    time::Duration,
};

use kv_net::{Connector as _, tls::Certificate};
use kv_replica::peer_addresses;
use raft_core::NodeId;
use raft_rpc::{Hello, Purpose, handshake};
use tokio::time::timeout;

use super::PeerPort;
use crate::cluster::locator::{Sighting, port_of_name};

/// The time that the resolver gets before the peer is dialled back.
const RESOLVER_WAIT: Duration = Duration::from_millis(100);
/// Must be shorter than the handshake timeout of the dialler, so that it learns the reason for a refusal.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_millis(700);

impl PeerPort {
    /// Records where the admitted member `node` may listen, for as long as the result is kept.
    pub(super) fn record_source(
        &self,
        node: NodeId,
        theirs: &Hello,
        source: &str,
    ) -> Vec<Sighting> {
        let cluster = self.cluster.current();
        // A link's address is dialled in its own right, and may be a new one.
        let listen = theirs.address.as_ref().filter(|_| theirs.purpose == Purpose::Forward);
        let listen = listen.and_then(|it| it.parse::<SocketAddr>().ok()).map(|it| it.ip());
        let ips: Vec<IpAddr> = source.parse().ok().into_iter().chain(listen).collect();
        let mut names = peer_addresses(cluster.membership(), node);
        // The leader may have been added while this node was away.
        if names.is_empty() && theirs.purpose == Purpose::Raft {
            names.extend(theirs.address.clone());
        }
        let record = |name: &String| self.cluster.locator.record(name, theirs.start, &ips);
        let sightings: Vec<_> = names.iter().filter_map(record).collect();
        // A link that connects has its own nudge.
        if let Some(peer) = cluster.peer(node).filter(|_| theirs.purpose != Purpose::Raft)
            && sightings.iter().any(|it| it.is_new)
        {
            peer.link.nudge();
        }
        sightings
    }

    /// Completes etcd's check of the source address, `by_name`, which fails or hangs if this node's resolver does. A member
    /// that has returned also passes if the host at `source` serves a certificate for the member's name.
    pub(super) async fn check_source(
        &self,
        by_name: impl Future<Output = Result<(), String>>,
        certificate: &Certificate,
        theirs: &Hello,
        source: &str,
    ) -> Result<(), String> {
        let mut by_name = pin!(by_name);
        let has_returned = || async {
            let found = self.has_returned(certificate, theirs, source);
            matches!(timeout(DIAL_BACK_TIMEOUT, found).await, Ok(Some(())))
        };
        match timeout(RESOLVER_WAIT, &mut by_name).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) if has_returned().await => Ok(()),
            Ok(refused) => refused,
            Err(_slow) => kv_runtime::select! {
                Ok(()) = &mut by_name => Ok(()),
                true = has_returned() => Ok(()),
                else => Err(format!("its certificate is that of {certificate}, but none of its names resolves to {source} in time")),
            },
        }
    }

    async fn has_returned(
        &self,
        certificate: &Certificate,
        theirs: &Hello,
        source: &str,
    ) -> Option<()> {
        let (node, ip) = (theirs.node?, source.parse().ok()?);
        let (cluster, locator) = (self.cluster.current(), &self.cluster.locator);
        let recorded = cluster.storage_id(node).or_else(|| self.pins.known(node))?;
        (recorded == theirs.storage?.0).then_some(())?;
        let names = peer_addresses(cluster.membership(), node).into_iter();
        let (port, name) = names
            .filter(|name| certificate.fits(name))
            .find_map(|name| Some((port_of_name(&name)?, name)))?;
        if locator.has_seen(&name, theirs.start, ip) {
            return Some(());
        }
        // A member that is running has not moved.
        (!self.processes.is_active(node)).then_some(())?;
        let io = locator.connect(&SocketAddr::new(ip, port).to_string()).await.ok()?;
        let mut io = self.tls.as_ref()?.verify_server(&name, io).await?;
        // Without a handshake, the peer would log a broken connection. Its response may wait for its own resolver.
        let ours = Hello { purpose: Purpose::Discovery, ..Hello::of_client(None) };
        drop(kv_runtime::spawn(async move { drop(handshake::dial(&mut io, &ours).await) }));
        Some(())
    }
}
