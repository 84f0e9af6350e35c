//! Applies the [shared rules](kv_types::health) to the reports that this client has collected.

use kv_types::health::{Cluster, Member};
pub(crate) use kv_types::health::{Health, is_redacted};

use crate::cluster::{ClusterStatus, NodeReport};

/// The source of the information about a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contact {
    /// Neither this client nor any node that responded can reach it.
    None,
    /// It is running, but not at its registered address. Its `status` has the explanation.
    Misaddressed,
    /// It is connected to another node, but one of the two is too old to relay a status.
    Connected {
        via: u64,
    },
    Relayed {
        via: u64,
    },
    Direct,
}

impl NodeReport {
    /// Returns whether its status and description lack the details that only operators may see.
    pub(crate) fn is_redacted(&self) -> bool {
        self.status.as_ref().is_ok_and(is_redacted)
    }

    /// Returns whether the node is known to be running and reachable.
    pub(crate) const fn is_up(&self) -> bool {
        !matches!(self.contact, Contact::None | Contact::Misaddressed)
    }

    #[cfg(feature = "cli")]
    pub(crate) fn can_vote(&self) -> bool {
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
    pub(crate) fn rules(&self) -> Cluster<'_> {
        rules(&self.nodes)
    }

    pub(crate) fn health(&self) -> Health {
        self.rules().health()
    }

    /// Returns whether a quorum could rely on a node.
    #[cfg(feature = "cli")]
    pub(crate) fn is_node_healthy(&self, node: &NodeReport) -> bool {
        node.id.is_some_and(|id| self.rules().is_healthy(id))
    }
}
