//! The status of a node as relayed by another, for clients that cannot reach every member.

use serde::{Deserialize, Serialize};

use crate::{Growing, Levels, NodeDescription, NodeStatus};

/// The response to [`AdminRequest::Inspect`](crate::AdminRequest::Inspect).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Inspection {
    /// The node responded.
    Report(Box<Growing<SelfReport>>),
    /// The node completed a handshake, but its release cannot report over the peer port.
    Connected {
        /// The node's release.
        release: String,
        /// The node's feature levels.
        levels: Levels,
    },
    /// The node is running, but is unreachable at its registered address: a description, a colon, and the remedy.
    Misaddressed(String),
    /// The node did not respond, for this reason.
    Unreachable(String),
}

/// Everything that a node reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SelfReport {
    /// The response to `status`.
    pub status: NodeStatus,
    /// The response to `describe`.
    pub description: Growing<NodeDescription>,
    /// The body of its `/node.json`, for the web console.
    pub node_json: String,
}
