//! Applies the [shared rules](kv_types::health) to the reports that this client has collected.

use kv_types::health::{Cluster, Health, Member, is_redacted};

use crate::admin::cluster::{ClusterStatus, NodeReport};

/// The source of the information about a node.
///
/// [Example](NodeReport)
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Contact {
    /// Neither this client nor any node that responded can reach it.
    None,
    /// It is running, but not at its registered address. Its `status` has the explanation.
    Misaddressed,
    /// It is running, but serves nobody until it rejoins after a takeover.
    Superseded,
    /// It is connected to another node, but has sent it no status.
    Connected {
        /// That node.
        via: u64,
    },
    /// Another node has relayed its status.
    Relayed {
        /// That node.
        via: u64,
    },
    /// It has responded to this client.
    Direct,
}

impl NodeReport {
    /// Returns whether its status and description lack the details that only operators may see. [Example](ClusterStatus::voters)
    pub fn is_redacted(&self) -> bool {
        self.status.as_ref().is_ok_and(is_redacted)
    }

    /// Returns whether the node is known to be running and reachable. [Example](ClusterStatus::voters)
    pub const fn is_up(&self) -> bool {
        !matches!(self.contact, Contact::None | Contact::Misaddressed | Contact::Superseded)
    }

    /// Returns whether the node could take part in an election now. [Example](ClusterStatus::voters)
    pub fn can_vote(&self) -> bool {
        self.member().is_some_and(|member| member.can_vote())
    }

    fn member(&self) -> Option<Member<'_>> {
        Some(Member {
            id: self.id?,
            is_voter: self.voter == Some(true),
            is_up: self.is_up(),
            status: self.status.as_ref().ok(),
            description: &self.details,
        })
    }
}

/// Returns the input of the rules.
pub(crate) fn rules(nodes: &[NodeReport]) -> Cluster<'_> {
    nodes.iter().filter_map(NodeReport::member).collect()
}

impl ClusterStatus {
    /// For [tools](crate::tools).
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) fn rules(&self) -> Cluster<'_> {
        rules(&self.nodes)
    }

    /// Returns the verdict of the rules. For [tools](crate::tools).
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) fn health(&self) -> Health {
        self.rules().health()
    }

    /// Returns whether a quorum could rely on a node. [Example](ClusterStatus::voters)
    pub fn is_node_healthy(&self, node: &NodeReport) -> bool {
        node.id.is_some_and(|id| self.rules().is_healthy(id))
    }
}
