//! [`MembersConfig`]: a node's name and URLs, and how it finds its cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

/// The settings of a node that is identified by a name and URLs instead of an id.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct MembersConfig {
    /// The node's name.
    pub name: String,
    /// The peer URLs of the nodes to contact, by name. If there are any, the node id and the initial members of
    /// [`ServerConfig`](super::server::ServerConfig) are ignored.
    pub peers: BTreeMap<String, Vec<String>>,
    /// The names of the nodes that stay learners when they first join. A node that replaces a member takes its role instead.
    pub standbys: BTreeSet<String>,
    /// The URLs at which peers reach this node. By default, its entry in `peers`.
    pub advertise_peer: Vec<String>,
    /// The URLs at which clients reach this node. By default, the host of its peer URL with the port that it listens on.
    pub advertise_client: Vec<String>,
    /// A text that distinguishes this cluster from others.
    pub token: String,
    /// The startup policy for an empty data directory.
    pub state: ClusterState,
    /// Whether etcd's Cluster service refuses changes unless a quorum has been connected for some time.
    pub strict_reconfig_check: bool,
    /// The limit on learners that etcd's Cluster service enforces.
    pub learners_max: Option<u64>,
    /// Set by the host process when it restarts a node that has failed because it was removed.
    pub after_removal: Option<AfterRemoval>,
}

/// The startup policy of a node with an empty data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClusterState {
    /// It bootstraps a cluster of the listed peers, without waiting for them.
    New,
    /// It joins a cluster that has added its peer URL.
    Existing,
    /// It bootstraps a cluster if all listed peers are empty, and otherwise adds itself to theirs.
    #[default]
    Auto,
}

/// The behaviour of a removed node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterRemoval {
    /// It only responds to health checks.
    StandBy,
    /// It joins the same cluster again, under a new id.
    Rejoin,
}

impl MembersConfig {
    /// Returns the defaults for the member `name`, in a cluster of `peers`.
    #[must_use]
    pub fn named(name: String, peers: BTreeMap<String, Vec<String>>) -> Self {
        Self { name, peers, ..Self::default() }
    }

    /// Returns whether the node adds, replaces and moves itself, and lets other nodes do so.
    #[must_use]
    pub fn is_auto(&self) -> bool {
        self.state == ClusterState::Auto && !self.peers.is_empty()
    }

    /// Returns the configured peer URLs of this node, which may be none.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        match self.peers.get(&self.name) {
            Some(listed) if self.advertise_peer.is_empty() => listed,
            Some(_) | None => &self.advertise_peer,
        }
    }

    /// Replaces port 0 in the URLs with the ports that the listeners were assigned.
    #[must_use]
    pub fn with_ports(mut self, client_port: u16, peer_port: u16) -> Self {
        let peer_urls = self.peers.values_mut().flatten().chain(&mut self.advertise_peer);
        let client_urls = self.advertise_client.iter_mut().map(|url| (url, client_port));
        for (url, port) in peer_urls.map(|url| (url, peer_port)).chain(client_urls) {
            if let Some(rest) = url.strip_suffix(":0").filter(|_| url.starts_with("http")) {
                *url = format!("{rest}:{port}");
            }
        }
        self
    }
}

impl FromStr for ClusterState {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found =
            [Self::New, Self::Existing, Self::Auto].into_iter().find(|it| it.to_string() == text);
        found.ok_or_else(|| {
            format!("invalid cluster state `{text}`: expected new, existing or auto")
        })
    }
}

impl fmt::Display for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::New => "new",
            Self::Existing => "existing",
            Self::Auto => "auto",
        })
    }
}
