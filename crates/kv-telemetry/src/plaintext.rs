//! Tracks clients and peers that connect without TLS, so that an operator can find them before requiring it.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use raft_core::NodeId;

/// The time for which a disconnected client is remembered.
const REMEMBERED: Duration = Duration::from_secs(60 * 60);
/// Beyond this many, the oldest is forgotten.
const REMEMBERED_MAX: usize = 1_000;

/// The remote end of a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RemoteEnd {
    /// A client, identified by its address.
    Client(Arc<str>),
    /// Another node.
    Peer(NodeId),
}

/// The clients and peers that have recently connected without TLS.
#[derive(Debug, Default)]
pub struct PlainText(Mutex<BTreeMap<RemoteEnd, Seen>>);

#[derive(Debug)]
struct Seen {
    connections: usize,
    last: Instant,
}

/// A guard that counts a plaintext connection as open until it is dropped.
#[derive(Debug)]
pub struct Plain {
    all: Arc<PlainText>,
    who: RemoteEnd,
}

impl PlainText {
    /// Records a new plaintext connection.
    pub fn connected(self: &Arc<Self>, who: RemoteEnd) -> Plain {
        let mut all = self.0.lock();
        let now = Instant::now();
        all.retain(|_who, seen| seen.connections > 0 || now - seen.last < REMEMBERED);
        if all.len() >= REMEMBERED_MAX
            && let Some((oldest, _)) = all.iter().min_by_key(|(_who, seen)| seen.last)
        {
            let oldest = oldest.clone();
            all.remove(&oldest);
        }
        let seen = all.entry(who.clone()).or_insert(Seen { connections: 0, last: now });
        seen.connections += 1;
        drop(all);
        Plain { all: Arc::clone(self), who }
    }

    /// Returns the peers that are connected without TLS, and the clients that were within the last hour.
    pub fn all(&self) -> (Vec<u64>, Vec<String>) {
        let (mut peers, mut clients) = (Vec::new(), Vec::new());
        for (who, seen) in &*self.0.lock() {
            match who {
                RemoteEnd::Peer(node) if seen.connections > 0 => peers.push(node.get()),
                RemoteEnd::Client(from)
                    if seen.connections > 0 || seen.last.elapsed() < REMEMBERED =>
                {
                    clients.push(from.to_string());
                }
                RemoteEnd::Peer(_) | RemoteEnd::Client(_) => {}
            }
        }
        (peers, clients)
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        if let Some(seen) = self.all.0.lock().get_mut(&self.who) {
            seen.connections = seen.connections.saturating_sub(1);
            seen.last = Instant::now();
        }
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
        for number in 0..2 * REMEMBERED_MAX {
            drop(all.connected(RemoteEnd::Client(number.to_string().into())));
        }
        assert!(all.0.lock().len() <= REMEMBERED_MAX);
    }
}
