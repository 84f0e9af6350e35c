//! Checks the lists of listeners, and derives the single addresses that [`ServerConfig`](super::ServerConfig) has.

use std::net::{Ipv4Addr, SocketAddr};

use super::{ListenAddress, ListenConfig, ListenSocket, OperationsConfig, Scheme};

/// Reports sockets that are listed for two purposes, and Unix sockets for peers.
pub(super) fn check(listen: &ListenConfig, found: &mut Vec<(&'static str, String)>) {
    let lists = [
        ("node.listen-client", &listen.client),
        ("node.listen-peer", &listen.peer),
        ("http.separate", &listen.http),
    ];
    let mut seen: Vec<(&str, &ListenSocket)> = Vec::new();
    for (name, list) in lists {
        let is_fixed =
            |it: &&ListenAddress| it.stand_in().is_none_or(|address| address.port() != 0);
        for ListenAddress { socket, .. } in list.iter().filter(is_fixed) {
            if let Some((other, _socket)) = seen.iter().find(|(_name, other)| *other == socket) {
                found
                    .push((name, format!("{other} and {name} are both {socket}, but must differ")));
            }
            seen.push((name, socket));
        }
    }
    if let Some(unix) = listen.peer.iter().find(|address| address.stand_in().is_none()) {
        found.push((
            "node.listen-peer",
            format!("node.listen-peer is {unix}, but nodes connect only over TCP"),
        ));
    }
}

/// Returns the address that represents a list, or `None` if it is empty.
pub(super) fn primary(list: &[ListenAddress]) -> Option<SocketAddr> {
    let only_unix = list.first().map(|_unix| (Ipv4Addr::LOCALHOST, 0).into());
    list.iter().find_map(ListenAddress::stand_in).or(only_unix)
}

/// Drops the lists that a single address describes, so that a program can still change that address after resolving.
pub(super) fn simplify(operations: &mut OperationsConfig) {
    let take_single = |list: &mut Vec<ListenAddress>| {
        let [ListenAddress { socket: ListenSocket::Ip(address), scheme: Scheme::Unspecified }] =
            list[..]
        else {
            return None;
        };
        list.clear();
        Some(address)
    };
    take_single(&mut operations.listen.client);
    take_single(&mut operations.listen.peer);
    operations.http_listen = take_single(&mut operations.listen.probes);
}
