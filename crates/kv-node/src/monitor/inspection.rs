//! The status of other nodes, fetched over their peer ports.
//!
//! Behind a load balancer or NAT, the client address of a member may be unreachable for clients and for other nodes alike.
//! Its peer address is reachable whenever the member is of any use to the cluster.

use kv_types::{AdminRequest, AdminResponse, Growing, Inspection, Request, Response, SelfReport};
use raft_core::NodeId;

use crate::monitor::{Monitor, description::describe, summary::NodeSummary};

/// Returns the status of `node`, which may be this one.
pub async fn inspect(monitor: &Monitor, node: u64) -> Inspection {
    if node == monitor.local.node().get() {
        return inspect_self(monitor).await;
    }
    let peer = NodeId::new(node).and_then(|id| monitor.cluster.current().peer(id).cloned());
    let Some(peer) = peer else {
        return Inspection::Unreachable(format!("node {} does not know it", monitor.local.id));
    };
    let link = peer.link.status();
    if !link.connected {
        return match monitor.telemetry.addresses.announced_by(peer.id) {
            Some(problem) => Inspection::Misaddressed(problem),
            None => Inspection::Unreachable(link.last_error.unwrap_or("not connected".to_owned())),
        };
    }
    match monitor.cluster.diagnose(&peer, AdminRequest::Inspect { node }).await {
        Ok(Response::Admin(AdminResponse::Inspected(inspection))) => inspection,
        Ok(_) => Inspection::Connected { release: link.release, levels: link.levels },
        Err(reason) => Inspection::Unreachable(reason),
    }
}

/// Serves a diagnostic request of the peer `from`. Returns `None` for any other request.
pub(crate) async fn serve_peer(
    monitor: &Monitor,
    from: NodeId,
    request: &AdminRequest,
) -> Option<Response> {
    let inspection = if let AdminRequest::AnnounceMisaddressed { problem } = request {
        monitor.telemetry.addresses.record_announcement(from, problem.clone());
        Inspection::Misaddressed(problem.clone())
    } else if let AdminRequest::Inspect { node } = request {
        // This takes one more hop at most, to the node itself.
        inspect(monitor, *node).await
    } else {
        return None;
    };
    Some(Response::Admin(AdminResponse::Inspected(inspection)))
}

/// Returns whether a request must not be forwarded to the leader, which would take it for the forwarder's own.
pub const fn is_diagnostic(request: &Request) -> bool {
    matches!(
        request,
        Request::Admin(AdminRequest::Inspect { .. } | AdminRequest::AnnounceMisaddressed { .. })
    )
}

async fn inspect_self(monitor: &Monitor) -> Inspection {
    let status = monitor.status().await;
    let description = describe(monitor).await;
    let view = NodeSummary::new(monitor, &status, &description);
    let node_json = serde_json::to_string(&view).unwrap_or_default();
    let report = SelfReport { status, description: Growing(description), node_json };
    Inspection::Report(Box::new(Growing(report)))
}
