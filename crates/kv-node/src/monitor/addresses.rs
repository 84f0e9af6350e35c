//! Detection of a node that was restarted at an address other than the one in the membership.
//!
//! A listen address that differs from the registered one proves nothing, since NAT may lie in between. But every node dials
//! every other, so a node that no peer has connected to since its start is not where they expect it. It raises an alarm, and
//! announces the problem to its peers, because clients cannot find it either.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use kv_types::{AdminRequest, units::Address};
use raft_core::NodeInfo;
use tokio::{net::UdpSocket, time::sleep};

use crate::{
    cluster::{locator::port_of_name, peers::Peer},
    monitor::Monitor,
};

const LOG_TARGET: &str = "kv_server::server::addresses";

const TICK: Duration = Duration::from_secs(1);
/// The number of ticks that peers get to connect.
const GRACE_TICKS: u32 = 3;
/// The task that compares the listen addresses with the membership.
pub(crate) struct AddressMonitor {
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) client_addr: SocketAddr,
    pub(crate) peer_addr: SocketAddr,
}

impl AddressMonitor {
    /// Runs until the node shuts down.
    pub(crate) async fn run(self) {
        let Self { monitor, .. } = &self;
        let mut suspect_ticks = 0_u32;
        loop {
            kv_runtime::select! {
                biased;
                () = monitor.local.lifecycle.winding_down() => return,
                () = sleep(TICK) => {}
            }
            let cluster = monitor.cluster.current();
            let Some(registered) = cluster.membership().nodes().get(&monitor.local.id) else {
                continue;
            };
            let connected: Vec<&Peer> =
                cluster.peers().iter().filter(|peer| peer.link.status().connected).collect();
            // The peers of a new node may not have started yet.
            let advertised =
                monitor.cluster.destination().or(monitor.cluster.own_address(&cluster));
            let looks_moved = !monitor.local.may_bootstrap
                && advertised.is_some_and(|it| differs(self.peer_addr, &it));
            let is_unreached =
                !cluster.peers().is_empty() && !monitor.telemetry.addresses.was_reached();
            let is_suspect = is_unreached && (looks_moved || !connected.is_empty());
            suspect_ticks = if is_suspect { suspect_ticks.saturating_add(1) } else { 0 };
            if !is_unreached {
                self.update_client_hint(registered, cluster.peers().is_empty());
            }
            if suspect_ticks < GRACE_TICKS {
                monitor.telemetry.addresses.set_problem(None);
                continue;
            }
            let problem = self.explain(registered, self.source_ip(&connected).await);
            monitor.telemetry.addresses.set_problem(Some(problem.clone()));
            let request = AdminRequest::AnnounceMisaddressed { problem };
            // Best effort: the next tick repeats it.
            join_all(connected.iter().map(|it| monitor.cluster.diagnose(it, request.clone())))
                .await;
        }
    }

    fn update_client_hint(&self, registered: &NodeInfo, is_alone: bool) {
        let NodeInfo { peer_addr, client_addr, .. } = registered;
        // A node with `node.peers` publishes its own client address.
        let is_fixed = self.monitor.local.members.peers.is_empty() && !client_addr.is_empty();
        let local = &self.monitor.local;
        let is_moving = local.destination.is_some()
            && local
                .listed
                .get(&local.id)
                .is_some_and(|it| !differs(self.client_addr, &it.client_addr));
        let hint = (is_fixed && !is_moving && differs(self.client_addr, client_addr)).then(|| {
            let (id, listen) = (self.monitor.local.id, self.client_addr);
            let client = suggest(listen, client_addr, None);
            let peer = if is_alone { &suggest(self.peer_addr, peer_addr, None) } else { peer_addr };
            format!(
                "it listens for clients on {listen}, but is registered at {client_addr}: if it is being moved there, restart it \
                 with the new `listen-client` and `listen-peer`; otherwise, unless that address is forwarded, \
                 run `kvctl members move {id} {peer}/{client}`"
            )
        });
        let previous = self.monitor.telemetry.addresses.replace_client_hint(hint.clone());
        if let Some(hint) = hint.filter(|hint| Some(hint) != previous.as_ref()) {
            tracing::info!(target: LOG_TARGET, "this node may have moved; {hint}");
        }
    }

    fn explain(&self, registered: &NodeInfo, ip: Option<IpAddr>) -> String {
        let (id, expected) = (self.monitor.local.id, &registered.peer_addr);
        let peer = suggest(self.peer_addr, expected, ip);
        if peer == *expected {
            let name = if port_of_name(expected).is_some() {
                "that this name resolves to the node, "
            } else {
                ""
            };
            return format!(
                "the node is running, but its peers cannot connect to it at {expected}: check {name}the firewall, and their logs"
            );
        }
        let client = suggest(self.client_addr, &registered.client_addr, ip);
        format!(
            "the node is running at {peer}, but its peers expect it at {expected} and cannot connect: if it has moved, run \
             `kvctl members move {id} {peer}/{client}` (this needs a quorum), or restart it at the old address; if most \
             nodes have moved, {}",
            self.move_all()
        )
    }

    /// Describes the step that brings back a cluster whose members have all moved.
    fn move_all(&self) -> String {
        let local = &self.monitor.local;
        match local.hello.cluster.filter(|_| local.members.peers.is_empty()) {
            Some(id) => format!("restart each with all new addresses in `--cluster`, and with `--cluster-id {id}`"),
            None => "restart each with all new URLs in `--peers`, or in etcd's `--initial-cluster` and `--initial-advertise-peer-urls`".to_owned(),
        }
    }

    /// Returns the local address of the route to a peer, if this node listens on all interfaces. Sends no packet.
    async fn source_ip(&self, connected: &[&Peer]) -> Option<IpAddr> {
        let wildcard = Some(self.peer_addr.ip()).filter(IpAddr::is_unspecified)?;
        let peer = connected.first()?.link.status().address;
        let socket = UdpSocket::bind((wildcard, 0)).await.ok()?;
        socket.connect(peer).await.ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    }
}

/// Returns whether `registered` cannot lead to `listen` without forwarding. Host names are not resolved.
fn differs(listen: SocketAddr, registered: &str) -> bool {
    let other_ip = |it: SocketAddr| !listen.ip().is_unspecified() && it.ip() != listen.ip();
    let port = registered.parse::<Address>().ok().map(|it| it.port());
    port != Some(listen.port()) || registered.parse().is_ok_and(other_ip)
}

/// Returns the address to register for `listen`. A wildcard is replaced by `ip`, or else by the registered host. A host name is
/// kept, because it outlives the address and certificates depend on it, unless it is `localhost` and the node has left loopback.
fn suggest(listen: SocketAddr, registered: &str, ip: Option<IpAddr>) -> String {
    let is_replaceable = |ip: &IpAddr| {
        port_of_name(registered).is_none()
            || registered.starts_with("localhost:") && !ip.is_loopback()
    };
    match Some(listen.ip()).filter(|ip| !ip.is_unspecified()).or(ip).filter(is_replaceable) {
        Some(ip) => SocketAddr::new(ip, listen.port()).to_string(),
        None => registered.parse::<Address>().map_or_else(
            |_unknown| listen.to_string(),
            |it| it.with_port(listen.port()).to_string(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_host_names_differ_only_by_port() {
        for (listen, registered, expected) in [
            ("10.0.0.1:1", "10.0.0.1:1", false),
            ("10.0.0.2:1", "10.0.0.1:1", true),
            ("0.0.0.0:1", "10.0.0.1:1", false),
            ("[::]:2", "[::1]:1", true),
            ("10.0.0.2:1", "kv-1:1", false),
            ("10.0.0.2:2", "kv-1:1", true),
        ] {
            assert_eq!(
                differs(listen.parse().unwrap(), registered),
                expected,
                "{listen} {registered}"
            );
        }
    }

    #[test]
    fn a_wildcard_is_never_suggested() {
        let wildcard = "0.0.0.0:2".parse().unwrap();
        assert_eq!(suggest(wildcard, "kv-1:1", None), "kv-1:2");
        assert_eq!(suggest(wildcard, "10.0.0.1:1", "10.0.0.7".parse().ok()), "10.0.0.7:2");
    }

    #[test]
    fn a_host_name_is_kept() {
        for (listen, registered, expected) in [
            ("0.0.0.0:2", "kv-1:1", "kv-1:2"),
            ("10.0.0.7:1", "kv-1:1", "kv-1:1"),
            ("127.0.0.1:2", "localhost:1", "localhost:2"),
            ("10.0.0.7:1", "localhost:1", "10.0.0.7:1"),
        ] {
            assert_eq!(
                suggest(listen.parse().unwrap(), registered, "10.0.0.7".parse().ok()),
                expected
            );
        }
    }
}
