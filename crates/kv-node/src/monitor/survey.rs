//! The reports that an operator collects from all members through one of them. They need no leader.

use std::sync::Arc;

use futures::future::join_all;
use kv_types::{Growing, NodeQuery, NodeReply, Survey};
use raft_core::NodeId;

use super::user_usage;
use crate::monitor::{Monitor, diagnostics};

/// The connections of one node that are listed. Those of seven nodes then fit in a frame.
const CLIENTS_MAX: usize = 5_000;

/// Returns the report of each member, or the reason why there is none.
pub async fn survey(
    monitor: &Arc<Monitor>,
    survey: Survey,
) -> Vec<(u64, Result<NodeReply, String>)> {
    let mut nodes = Vec::from_iter(monitor.cluster.current().membership().nodes().keys().copied());
    if let Err(at) = nodes.binary_search(&monitor.local.id) {
        nodes.insert(at, monitor.local.id);
    }
    let report = async |node: u64| (node, ask(monitor, node, NodeQuery::Report(survey)).await);
    join_all(nodes.into_iter().map(NodeId::get).map(report)).await
}

/// Sends a query to `node`, which may be this one.
///
/// # Errors
/// The reason why it has not responded.
pub async fn ask(monitor: &Arc<Monitor>, node: u64, query: NodeQuery) -> Result<NodeReply, String> {
    if node == monitor.local.node().get() {
        return Ok(respond(monitor, query).await);
    }
    let peer = NodeId::new(node).and_then(|id| monitor.cluster.current().peer(id).cloned());
    let peer = peer.ok_or("it is not a member")?;
    let link = peer.link.status();
    if !link.connected {
        return Err(link.last_error.unwrap_or("not connected".to_owned()));
    }
    monitor.cluster.query(&peer, query).await
}

/// Responds to a query about this node.
pub(crate) async fn respond(monitor: &Arc<Monitor>, query: NodeQuery) -> NodeReply {
    match query {
        NodeQuery::Report(Survey::Clients) => {
            let all = monitor.clients.report(&monitor.auth.live.now());
            let total = all.len() as u64;
            NodeReply::Clients {
                listed: all.into_iter().take(CLIENTS_MAX).map(Growing).collect(),
                total,
            }
        }
        NodeQuery::Report(Survey::Events) => {
            NodeReply::Events(monitor.local.events.list().into_iter().map(Growing).collect())
        }
        NodeQuery::Report(Survey::Users) => {
            let users = user_usage::of_users(monitor).into_iter();
            NodeReply::Users(users.map(|it| (it.user, it.resource, it.used)).collect())
        }
        NodeQuery::Report(Survey::Diagnostics) => {
            NodeReply::Diagnostics(diagnostics::collect(monitor).await)
        }
        NodeQuery::Disconnect(id) => NodeReply::Disconnected(monitor.clients.disconnect(id)),
    }
}
