//! The status of other nodes, fetched over their peer ports.
//!
//! Behind a load balancer or NAT, the client address of a member may be unreachable for clients and for other nodes alike.
//! Its peer address is reachable whenever the member is of any use to the cluster.

use std::{sync::Arc, time::Duration};

use raft_core::NodeId;
use raft_rpc::{
    AdminRequest, AdminResponse, ConnectOptions, Connection, Connector, Growing, Inspection,
    Purpose, Request, Response, SelfReport, Since as _, WireError, connect_forward, context_for,
};
use tokio::{sync::Semaphore, time::timeout};

use crate::node::{
    cluster::peers::Peer,
    handle::shared::Shared,
    monitor::{description::describe, status::StatusSource, summary::NodeView},
};

const TIMEOUT_MS: u32 = 1_200;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// Any client can request a status, and must not use up the connections of a peer port that way.
const CONNECTIONS_MAX: usize = 2;

/// Short-lived diagnostic connections to one peer.
#[derive(Debug)]
pub(crate) struct Dialer {
    connector: Arc<dyn Connector>,
    permits: Semaphore,
}

impl Dialer {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connector, permits: Semaphore::new(CONNECTIONS_MAX) }
    }
}

/// Returns the status of `node`, which may be this one.
pub(crate) async fn inspect(shared: &Shared, status: &StatusSource, node: u64) -> Inspection {
    if node == shared.node() {
        return inspect_self(shared, status).await;
    }
    let peer = NodeId::new(node).and_then(|id| shared.cluster.borrow().peer(id).cloned());
    let Some(peer) = peer else {
        return Inspection::Unreachable(format!("node {} does not know it", shared.id));
    };
    let link = peer.link.status();
    if !link.connected {
        return match shared.addresses.announced_by(peer.id) {
            Some(problem) => Inspection::Misaddressed(problem),
            None => Inspection::Unreachable(link.last_error.unwrap_or("not connected".to_owned())),
        };
    }
    match call(shared, &peer, AdminRequest::Inspect { node }).await {
        Ok(Some(Response::Admin(AdminResponse::Inspected(inspection)))) => inspection,
        Ok(Some(_) | None) => Inspection::Connected { release: link.release, levels: link.levels },
        Err(reason) => Inspection::Unreachable(reason),
    }
}

/// Serves a diagnostic request of the peer `from`. Returns `None` for any other request.
pub(crate) async fn serve_peer(
    shared: &Shared,
    status: &StatusSource,
    from: NodeId,
    request: &AdminRequest,
) -> Option<Response> {
    let inspection = if let AdminRequest::AnnounceMisaddressed { problem } = request {
        shared.addresses.record_announcement(from, problem.clone());
        Inspection::Misaddressed(problem.clone())
    } else if *request == (AdminRequest::Inspect { node: shared.node() }) {
        inspect_self(shared, status).await
    } else {
        return None;
    };
    Some(Response::Admin(AdminResponse::Inspected(inspection)))
}

/// Returns whether a request must not be forwarded to the leader, which would take it for the forwarder's own.
pub(crate) const fn is_diagnostic(request: &Request) -> bool {
    matches!(
        request,
        Request::Admin(AdminRequest::Inspect { .. } | AdminRequest::AnnounceMisaddressed { .. })
    )
}

pub(crate) fn misdirected() -> WireError {
    let reason = "an inspection must be sent alone, and only nodes announce their addresses";
    WireError::BadInput { reason: reason.to_owned() }
}

async fn inspect_self(shared: &Shared, source: &StatusSource) -> Inspection {
    let status = source.collect().await;
    let description = describe(shared, source).await;
    let view = NodeView::new(shared, &status, &description, source.disk_free());
    let node_json = serde_json::to_string(&view).unwrap_or_default();
    let report = SelfReport { status, description: Growing(description), node_json };
    Inspection::Report(Box::new(Growing(report)))
}

/// Sends one request to `peer`. Returns `None` if it completes the handshake, but is too old for the request.
pub(crate) async fn call(
    shared: &Shared,
    peer: &Peer,
    request: AdminRequest,
) -> Result<Option<Response>, String> {
    let exchange = async {
        let Dialer { connector, permits } = &*peer.dialer;
        let _permit = permits.acquire().await;
        let (hello, options) = (shared.hello(Purpose::Forward), ConnectOptions::default());
        let address = peer.link.status().address;
        let Connection { client, dispatch, version, .. } =
            connect_forward(&**connector, &address, &hello, peer.id, &options)
                .await
                .map_err(|error| error.to_string())?;
        if version < request.since() {
            return Ok(None);
        }
        tokio::select! {
            biased;
            response = client.administer(context_for(TIMEOUT), TIMEOUT_MS, request) => {
                let response = response.map_err(|error| error.to_string())?;
                response.map(Some).map_err(|error| error.to_string())
            }
            _closed = dispatch => Err("the connection was closed".to_owned()),
        }
    };
    timeout(TIMEOUT, exchange).await.unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()))
}
