//! Tracks clients and peers that connect without TLS, so that an operator can find them before requiring it.

use std::sync::Arc;

use raft_core::NodeId;

use crate::recent::{Open, Recent};

/// The remote end of a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RemoteEnd {
    /// A client, identified by its address.
    Client(Arc<str>),
    /// Another node.
    Peer(NodeId),
}

/// The clients and peers that have recently connected without TLS.
pub type PlainText = Recent<RemoteEnd>;

/// A guard that counts a plaintext connection as open until it is dropped.
pub type Plain = Open<RemoteEnd>;

impl PlainText {
    /// Returns the peers that are connected without TLS, and the clients that were within the last hour.
    pub fn all(&self) -> (Vec<u64>, Vec<String>) {
        let (mut peers, mut clients) = (Vec::new(), Vec::new());
        for (who, idle) in self.list() {
            match who {
                RemoteEnd::Peer(node) => peers.extend(idle.is_none().then_some(node.get())),
                RemoteEnd::Client(from) => clients.push(from.to_string()),
            }
        }
        (peers, clients)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_are_remembered_after_disconnect() {
        let all = Arc::new(PlainText::default());
        let (node, client) = (NodeId::new(3).unwrap(), RemoteEnd::Client("10.0.0.9".into()));
        let open = [all.connected(RemoteEnd::Peer(node)), all.connected(client.clone())];
        let clients = vec!["10.0.0.9".to_owned()];
        assert_eq!(all.all(), (vec![3], clients.clone()));
        drop(open);
        assert_eq!(all.all(), (Vec::new(), clients));
    }
}
