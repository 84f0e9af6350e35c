//! The command lines of the nodes.

use raft_core::NodeId;

use super::Cluster;

/// How a node learns its identity and its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// From `--id` and `--cluster`.
    Numbered,
    /// From `--name` and `--peers`.
    Named,
    /// From etcd's flags.
    Etcd,
}

impl Cluster {
    /// Sets the mode for nodes started from now on.
    pub const fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// Lists the first `count` nodes as the initial members for nodes started from now on.
    pub const fn set_listed(&mut self, count: usize) {
        self.listed = count;
    }

    /// Returns a node's name.
    #[must_use]
    pub fn name(id: NodeId) -> String {
        format!("kv-{id}")
    }

    /// Returns a node's peer address as a URL.
    #[must_use]
    pub fn peer_url(&self, id: NodeId) -> String {
        format!("http://{}", self.peer_address(id))
    }

    /// Returns the initial members in the format of `--cluster`.
    #[must_use]
    pub fn member_list(&self) -> String {
        self.list(|id| format!("{id}={}/{}", self.peer_address(id), self.endpoint(id)))
    }

    /// Returns the initial members in the format of `--peers` and `--initial-cluster`.
    #[must_use]
    pub fn peer_list(&self) -> String {
        self.list(|id| format!("{}={}", Self::name(id), self.peer_url(id)))
    }

    fn list(&self, entry: impl Fn(NodeId) -> String) -> String {
        let initial = self.nodes.iter().filter(|(_, node)| node.joined.is_none());
        Vec::from_iter(initial.take(self.listed).map(|(id, _)| entry(*id))).join(",")
    }

    /// Returns a node's command-line arguments.
    #[must_use]
    pub fn arguments(&self, id: NodeId) -> Vec<String> {
        let (node, name) = (&self.nodes[&id], Self::name(id));
        let (client, peer) = (self.endpoint(id), self.peer_address(id));
        let run =
            format!("run --exit-on-stdin-close --listen-client {client} --listen-peer {peer}");
        let line = match (self.mode, &node.joined) {
            (Mode::Numbered, None) => format!("{run} --id {id} --cluster {}", self.member_list()),
            (Mode::Numbered, Some(cluster)) => format!("{run} --id {id} --join --cluster-id {cluster}"),
            (Mode::Named, _) => format!("{run} --name {name} --peers {}", self.peer_list()),
            (Mode::Etcd, _) => format!(
                "etcd --name {name} --listen-client-urls http://{client} --advertise-client-urls http://{client}
                 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} --initial-cluster {}",
                self.peer_list()
            ),
        };
        let words = line.split_whitespace().chain(["--data-dir", node.directory.to_str().unwrap()]);
        let extra = self.extra_arguments.iter().map(|it| it.replace("{node}", &id.to_string()));
        words.map(str::to_owned).chain(extra).collect()
    }
}
