//! The command lines of the nodes.

use std::fmt::Write as _;

use raft_core::NodeId;

use super::Cluster;

impl Cluster {
    /// Returns the initial members in the format of `--cluster`.
    #[must_use]
    pub fn member_list(&self) -> String {
        let mut list = String::new();
        for (id, _) in self.nodes.iter().filter(|(_, node)| node.joined.is_none()) {
            let comma = if list.is_empty() { "" } else { "," };
            write!(list, "{comma}{id}={}/{}", self.peer_address(*id), self.endpoint(*id)).unwrap();
        }
        list
    }

    /// Returns a node's command-line arguments.
    #[must_use]
    pub fn arguments(&self, id: NodeId) -> Vec<String> {
        let node = &self.nodes[&id];
        let mut arguments: Vec<String> = [
            "run",
            "--exit-on-stdin-close",
            "--id",
            &id.to_string(),
            "--data-dir",
            node.directory.to_str().unwrap(),
            "--listen-client",
            &self.endpoint(id),
            "--listen-peer",
            &self.peer_address(id),
        ]
        .map(str::to_owned)
        .into();
        arguments.extend(match &node.joined {
            None => vec!["--cluster".to_owned(), self.member_list()],
            Some(id) => vec!["--join".to_owned(), "--cluster-id".to_owned(), id.clone()],
        });
        let own = |argument: &String| argument.replace("{node}", &id.to_string());
        arguments.extend(self.extra_arguments.iter().map(own));
        arguments
    }
}
