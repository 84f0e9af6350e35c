//! [`Response`]: the outcome of a query in a round of discovery.

use raft_core::NodeId;

use super::message::{Reply, View};

/// The result of querying one node.
#[derive(Clone, Debug)]
pub struct Response {
    /// The node's name in the list. A leader that is not listed has none.
    pub name: Option<String>,
    /// The URL that was queried.
    pub url: String,
    /// The reply, or the reason why there is none.
    pub reply: Result<Reply, String>,
}

impl Response {
    /// Returns the node's view, if it belongs to a cluster.
    pub(super) const fn view(&self) -> Option<&View> {
        match &self.reply {
            Ok(Reply::Member(view)) => Some(view),
            Ok(
                Reply::Vacant { .. }
                | Reply::Admitted(_)
                | Reply::Committed(_)
                | Reply::HasToken(_),
            )
            | Err(_) => None,
        }
    }
}

pub(super) fn already_bootstrapped(id: NodeId) -> String {
    format!(
        "member {id:x} has already been bootstrapped, so this node has lost its data: remove that member, add it again, and start the node with the cluster state `existing`",
        id = id.get()
    )
}
