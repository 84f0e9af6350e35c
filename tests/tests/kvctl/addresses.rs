//! Maps the addresses in transcripts to the real addresses of the nodes, and back.

use std::collections::BTreeMap;

use kv_server::testing::TestCluster;
use regex::{Captures, Regex};
use tests::cluster::free_ports;

/// The client and peer ports of node 1 in `kv-server dev`.
const CLIENT_PORT: u64 = 3331;
const PEER_PORT: u64 = 4331;

/// A map from documented addresses to real ones.
pub(crate) struct Addresses(BTreeMap<String, String>);

impl Addresses {
    /// Allocates addresses for five nodes that have not been started yet.
    pub(crate) fn free() -> Self {
        let mut addresses = Self(BTreeMap::new());
        let base = free_ports(5);
        for (id, port) in (1..).zip(base..base + 5) {
            let [client, peer] = [port, port + 1000].map(|port| format!("127.0.0.1:{port}"));
            addresses.insert(id, client, peer);
        }
        addresses
    }

    /// Returns the addresses of a cluster, plus those of a fifth node that a transcript may start.
    pub(crate) async fn of(cluster: &TestCluster) -> Self {
        let mut addresses = Self::free();
        for member in cluster.client().cluster().members().await.unwrap().members {
            addresses.insert(member.id, member.client_addr, member.peer_addr);
        }
        addresses
    }

    fn insert(&mut self, id: u64, client: String, peer: String) {
        for (first, address) in [(CLIENT_PORT, client), (PEER_PORT, peer)] {
            self.0.insert(format!("127.0.0.1:{}", first + id - 1), address);
        }
    }

    /// Returns the client port of node 1.
    pub(crate) fn base_port(&self) -> String {
        self.real("127.0.0.1:3331").replace("127.0.0.1:", "")
    }

    /// Returns the client endpoints of the cluster.
    pub(crate) fn endpoints(&self) -> String {
        self.real("127.0.0.1:3331,127.0.0.1:3332,127.0.0.1:3333,127.0.0.1:3334")
    }

    pub(crate) fn real(&self, text: &str) -> String {
        replaced(text, |address| self.0.get(address))
    }

    pub(crate) fn documented(&self, text: &str) -> String {
        replaced(text, |address| {
            self.0.iter().find(|(_, real)| *real == address).map(|(name, _)| name)
        })
    }
}

/// Replaces the addresses in `text`. An address followed by padding keeps its width, so tables stay aligned.
fn replaced<'a>(text: &str, other: impl Fn(&str) -> Option<&'a String>) -> String {
    let address = Regex::new(r"(127\.0\.0\.1:\d+)(   )?").unwrap();
    let replace = |found: &Captures<'_>| {
        let other = other(&found[1]).map_or(&found[1], String::as_str);
        if found.get(2).is_some() {
            format!("{other:0$}", found[0].len())
        } else {
            other.to_owned()
        }
    };
    address.replace_all(text, replace).into_owned()
}
