//! Serves the HTTP connections that arrive before the node serves clients.
//!
//! Requests for etcd's API wait, because most of its clients do not retry. Health checks and all other requests are answered at
//! once, with the node's activity.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use hyper::{Request, Response};
use kv_net::{IncomingBody, Io, Port};
use tokio::time::sleep;

use crate::server::{
    http::{
        self, Body, HttpResponse, Trust,
        handover::{EarlyConnection, HttpConnection, LateHandler},
    },
    listen::{accept::PortState, lobby::Lobby, permit::Permit, socket::Remote},
    net::{
        handshake_limit::HandshakePermit,
        http_connection::{HTTP2, HttpOptions},
        http2_frame::read_until_request,
        prefixed_io::replay,
    },
};

/// The limit on waiting HTTP/2 requests, each of which may buffer a stream's window. HTTP/1 has one per connection.
pub(crate) const HELD_STREAMS_MAX: usize = 1_024;
/// The interval at which a waiting client looks at the node's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Lobby {
    /// Serves a connection until the node can take it over. Returns `None` if it has ended by then.
    pub(super) async fn hold(
        self: &Arc<Self>,
        (first, io): ([u8; 4], Io),
        options: HttpOptions,
        remote: &Remote,
        port: &PortState,
        handshake_permit: HandshakePermit,
    ) -> Option<(HttpConnection, Permit)> {
        // At the limit, the connection keeps its handshake permit instead, so that a probe still gets a response.
        let acquired = port.connections.acquire().await;
        let permit = acquired.map_or(Permit::Handshake(handshake_permit), Permit::Client);
        let (mut io, tracked) = port.connections.clients.track(io);
        let held = async {
            if first == HTTP2 {
                io = self.defer_preface(io, remote, port).await?;
            }
            if self.closed_to(remote).is_none() {
                return Some(HttpConnection::new(first, io));
            }
            let (this, client) = (Arc::clone(self), Arc::new(remote.clone()));
            let respond = move |request, handler| {
                Arc::clone(&this).respond(request, Arc::clone(&client), handler).boxed()
            };
            let early = EarlyConnection::new(first, io, options, respond);
            early.serve_until(self.opened_to(remote), port.closed()).await
        };
        let connection = kv_runtime::select! {
            connection = held => connection?,
            () = tracked.evicted() => return None,
            () = permit.evicted() => return None,
        };
        Some((connection, permit))
    }

    /// Keeps an HTTP/2 connection silent until the client sends a request, or the node opens.
    ///
    /// A gRPC library takes the server's preface to mean that the endpoint is ready. Until then, it sends its calls to its other
    /// endpoints, or holds them itself. Calls that were drawn here could miss their deadlines while other nodes are serving.
    async fn defer_preface(&self, mut io: Io, remote: &Remote, port: &PortState) -> Option<Io> {
        let no_node_serves = async {
            while !self.cluster_awaits_auth(remote).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        let mut read = HTTP2.to_vec();
        kv_runtime::select! {
            biased;
            () = self.opened_to(remote) => {}
            result = read_until_request(&mut io, &mut read) => result.ok()?,
            () = no_node_serves => {}
            () = port.closed() => return None,
        }
        Some(replay(read.split_off(HTTP2.len()), io))
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<IncomingBody>,
        remote: Arc<Remote>,
        handler: LateHandler,
    ) -> Response<Body> {
        let Some(activity) = self.closed_to(&remote) else { return handler.call(request).await };
        #[cfg(feature = "etcd")]
        if etcd_gateway::Gateway::handles(&request) {
            return self.hold_call(request, &remote, &activity, handler).await;
        }
        let response = match self.superseded_metrics(&request, &remote).await {
            Some(response) => response,
            None => http::while_starting(&request, activity),
        };
        #[cfg(feature = "etcd")]
        let response = response.map(Body::new);
        response
    }

    /// Serves the metrics of a superseded node, which may wait for days, and whose alarm says why.
    async fn superseded_metrics(
        &self,
        request: &Request<IncomingBody>,
        remote: &Remote,
    ) -> Option<HttpResponse> {
        let node = self.node.get().filter(|it| it.service.view().client_gate().is_superseded())?;
        let is_admitted =
            node.trust(remote, Port::Client) == Trust::Sufficient && !node.awaits_auth(remote);
        if !is_admitted || !http::is_metrics(request) {
            return None;
        }
        let conn = node.service.connect(Arc::clone(&remote.address), remote.transport.clone());
        Some(node.http.handle_probe(request, &conn).await)
    }
}
