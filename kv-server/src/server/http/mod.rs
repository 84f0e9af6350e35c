//! The HTTP front end: health checks, metrics and the web console. Requests for etcd's API go on to its gateway.
//!
//! The first bytes of a connection distinguish HTTP from the native protocol, so both share the client port.

pub(crate) mod handover;
mod origins;
mod probes;

use std::{
    pin::pin,
    sync::{Arc, OnceLock},
};

use futures::{FutureExt as _, future::BoxFuture};
use hyper::{
    Method, Request, Response, StatusCode,
    header::{ACCEPT, ALLOW, HeaderValue},
};
use kv_console::{
    Console,
    credentials::{self, authenticate, error_response},
};
use kv_net::{IncomingBody, is_grpc};
use kv_node::start::Node;
use kv_service::{ConnInfo, ETCD_CLUSTER_VERSION, ETCD_VERSION, Format, Service};
use kv_telemetry::plaintext::{Plain, PlainText, RemoteEnd};
use tokio::sync::Notify;

use crate::server::{
    http::{handover::HttpConnection, origins::Screened},
    net::http_connection::HttpOptions,
};

#[cfg(feature = "etcd")]
use etcd_gateway::{Connection, Gateway};

#[cfg(feature = "etcd")]
pub(crate) use etcd_gateway::Body;
pub(crate) use kv_console::response::{HttpResponse, JSON, TEXT, reply};

/// Returns whether the first bytes of a connection are HTTP, whose methods are uppercase. A native `Hello` starts with
/// its length, which is at most 4,096.
pub(crate) fn is_http(first: [u8; 4]) -> bool {
    first.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b' ')
}

/// Routes HTTP requests.
#[derive(Debug)]
pub(crate) struct HttpService {
    service: Arc<Service>,
    plaintext: Arc<PlainText>,
    console: Console,
    /// `None` if etcd's API is disabled.
    #[cfg(feature = "etcd")]
    etcd: Option<Arc<Gateway>>,
}

/// The state of one HTTP connection.
pub(crate) struct HttpClient {
    conn: Arc<ConnInfo>,
    trust: Trust,
    protocols: Protocols,
    /// The address, if the connection would be refused once TLS is required.
    plaintext_from: Option<Arc<str>>,
    /// Set by the first request that is not a probe. Probes are exempt from TLS.
    plaintext: OnceLock<Plain>,
    called_etcd: Notify,
    #[cfg(feature = "etcd")]
    etcd: Arc<Connection>,
}

impl HttpClient {
    pub(crate) fn new(
        conn: Arc<ConnInfo>,
        trust: Trust,
        protocols: Protocols,
        plaintext_from: Option<Arc<str>>,
    ) -> Self {
        Self {
            #[cfg(feature = "etcd")]
            etcd: Connection::new(Arc::clone(&conn)),
            conn,
            trust,
            protocols,
            plaintext_from,
            plaintext: OnceLock::new(),
            called_etcd: Notify::new(),
        }
    }

    /// Completes when the client has called etcd's API.
    pub(crate) async fn called_etcd(&self) {
        self.called_etcd.notified().await;
    }
}

/// The protocols that a client listener serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocols {
    All,
    /// gRPC and the native protocol.
    Rpc,
    /// HTTP without gRPC.
    Http,
}

impl Protocols {
    /// Returns the response to a request that belongs on another listener.
    fn refuse(self, request: &Request<IncomingBody>) -> Option<HttpResponse> {
        let reason = match self {
            Self::Rpc if !is_grpc(request) => "this listener serves gRPC, and HTTP has its own\n",
            Self::Http if is_grpc(request) => "this listener serves HTTP, and gRPC has its own\n",
            Self::All | Self::Rpc | Self::Http => return None,
        };
        Some(reply(StatusCode::NOT_FOUND, TEXT, reason))
    }
}

/// The result of checking a connection against the node's TLS requirements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trust {
    /// The connection meets all requirements.
    Sufficient,
    /// TLS is required, but the connection is plaintext.
    NoTls,
    /// A client certificate is required, but none was presented.
    NoCertificate,
    /// The cluster has revoked the client's certificate.
    Revoked,
}

impl Trust {
    /// Returns the reason for refusing the connection, if any.
    pub(crate) const fn refusal_reason(self) -> Option<&'static str> {
        match self {
            Self::Sufficient => None,
            Self::NoTls => Some("takes only connections with TLS: kvctl needs --tls-ca"),
            Self::NoCertificate => {
                Some("asks clients for a certificate: kvctl needs --tls-cert and --tls-key")
            }
            Self::Revoked => Some("refuses this client certificate, which is revoked"),
        }
    }
}

#[cfg(not(feature = "etcd"))]
pub(crate) type Body = http_body_util::Full<bytes::Bytes>;

impl HttpService {
    pub(crate) fn new(node: &Node, service: Arc<Service>) -> Self {
        Self {
            plaintext: Arc::clone(&node.telemetry().plaintext),
            console: Console::new(Arc::clone(&service)),
            #[cfg(feature = "etcd")]
            etcd: service.view().settings().etcd.then(|| Gateway::new(Arc::clone(&service))),
            service,
        }
    }

    /// Serves a connection until the client closes it or `stop` completes.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut connection: HttpConnection,
        client: Arc<HttpClient>,
        stop: impl Future<Output = ()>,
    ) -> hyper::Result<()> {
        let options = HttpOptions::for_clients(&self.service.view().settings());
        let account = Arc::clone(client.conn.account());
        let handle = move |mut request: Request<IncomingBody>| match origins::screen(
            self.service.view(),
            &client.conn,
            &mut request,
        ) {
            Screened::Serve(None) => self.route(request, &client),
            Screened::Serve(Some(cors)) => {
                let response = self.route(request, &client).map(|mut response| {
                    cors.apply(response.headers_mut());
                    response
                });
                response.boxed()
            }
            Screened::Respond(response) => {
                #[cfg(feature = "etcd")]
                let response = response.map(Body::new);
                std::future::ready(response).boxed()
            }
        };
        connection.io = account.meter(connection.io);
        let served = pin!(connection.serve(options, stop, handle));
        account.unless_stalled(served).await.unwrap_or(Ok(()))
    }

    fn route(
        self: &Arc<Self>,
        request: Request<IncomingBody>,
        client: &Arc<HttpClient>,
    ) -> BoxFuture<'static, Response<Body>> {
        if let Some(response) = client.protocols.refuse(&request) {
            #[cfg(feature = "etcd")]
            let response = response.map(Body::new);
            return std::future::ready(response).boxed();
        }
        if let Some(from) = client.plaintext_from.as_ref().filter(|_| !is_probe(&request)) {
            client
                .plaintext
                .get_or_init(|| self.plaintext.connected(RemoteEnd::Client(Arc::clone(from))));
        }
        #[cfg(feature = "etcd")]
        if let Some(gateway) = self.etcd.as_ref().filter(|_| Gateway::handles(&request)) {
            client.called_etcd.notify_one();
            if let Some(reason) = client.trust.refusal_reason() {
                return std::future::ready(Gateway::unauthenticated(&request, reason)).boxed();
            }
            let credentials = credentials::from_headers(request.headers());
            return Arc::clone(gateway).handle(request, Arc::clone(&client.etcd), credentials);
        }
        let (this, client) = (Arc::clone(self), Arc::clone(client));
        let response = async move { this.handle(request, &client).await };
        #[cfg(feature = "etcd")]
        let response = response.map(|response| response.map(Body::new));
        response.boxed()
    }

    async fn handle(&self, request: Request<IncomingBody>, client: &HttpClient) -> HttpResponse {
        let conn = &client.conn;
        if client.trust == Trust::Sufficient && request.method() == Method::POST {
            match request.uri().path() {
                "/login" => return credentials::log_in(&self.service, conn, request).await,
                "/logout" => {
                    return match kv_console::refuse_other_origin(&request) {
                        Some(refused) => refused,
                        None => credentials::log_out(&self.service, conn, request.headers()).await,
                    };
                }
                _ => {}
            }
        }
        if !kv_console::allows_method(&request)
            && let Some(refused) = refuse_method(request.method())
        {
            return refused;
        }
        if !is_probe(&request)
            && let Some(reason) = client.trust.refusal_reason()
        {
            return reply(StatusCode::FORBIDDEN, TEXT, format!("{reason}\n"));
        }
        match self.monitoring(&request, conn).await {
            Some(response) => response,
            None => self.console.handle(request, conn).await.unwrap_or_else(|| not_found("/, ")),
        }
    }

    /// Handles a request on the port that serves only health checks and metrics.
    pub(crate) async fn handle_probe(
        &self,
        request: &Request<IncomingBody>,
        conn: &Arc<ConnInfo>,
    ) -> HttpResponse {
        if let Some(refused) = refuse_method(request.method()) {
            return refused;
        }
        self.monitoring(request, conn).await.unwrap_or_else(|| not_found(""))
    }

    /// Handles the routes for supervisors and monitoring. Returns `None` for any other.
    async fn monitoring(
        &self,
        request: &Request<IncomingBody>,
        conn: &Arc<ConnInfo>,
    ) -> Option<HttpResponse> {
        let query = request.uri().query().unwrap_or_default();
        Some(match request.uri().path() {
            "/health" => probes::health(&self.service, query).await,
            "/version" => version(),
            _ if is_metrics(request) => {
                self.metrics(request, conn).await.unwrap_or_else(|response| response)
            }
            path => probes::probe(&self.service, path, query).await?,
        })
    }

    async fn metrics(
        &self,
        request: &Request<IncomingBody>,
        conn: &Arc<ConnInfo>,
    ) -> Result<HttpResponse, HttpResponse> {
        let is_open = self.service.view().settings().open_metrics;
        let ctx = match is_open {
            true => self.service.internal_context(),
            false => authenticate(&self.service, conn, request.headers()).await?,
        };
        if request.uri().path() == "/debug/vars" {
            let vars = self.service.debug_vars(&ctx).await;
            return Ok(reply(
                StatusCode::OK,
                JSON,
                vars.map_err(|error| error_response(&ctx, &error))?,
            ));
        }
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let format = Format::accepted(accept.unwrap_or_default());
        let text = self
            .service
            .metrics(&ctx, format)
            .await
            .map_err(|error| error_response(&ctx, &error))?;
        Ok(reply(StatusCode::OK, format.content_type(), text))
    }
}

/// Returns the response of a node that does not serve clients yet, because of its `activity`.
pub(crate) fn while_starting(request: &Request<IncomingBody>, activity: String) -> HttpResponse {
    let refused = refuse_method(request.method()).filter(|_| request.method() != Method::POST);
    refused.unwrap_or_else(|| match request.uri().path() {
        "/livez" | "/livez/serializable_read" => reply(StatusCode::OK, TEXT, "ok\n"),
        "/version" => version(),
        "/health" => probes::etcd_health(&Err(activity)),
        _ => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, activity + "\n"),
    })
}

/// Returns whether a request is for the metrics, in either form.
pub(crate) fn is_metrics(request: &Request<IncomingBody>) -> bool {
    matches!(request.uri().path(), "/metrics" | "/debug/vars")
}

fn is_probe(request: &Request<IncomingBody>) -> bool {
    probes::is_probe(request.uri().path())
}

/// Returns a 405 response for any method but GET and HEAD.
fn refuse_method(method: &Method) -> Option<HttpResponse> {
    if [Method::GET, Method::HEAD].contains(method) {
        return None;
    }
    let mut refused = reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET and HEAD\n");
    refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    Some(refused)
}

/// Returns the response to `/version`. Some of etcd's clients reject additional fields.
fn version() -> HttpResponse {
    let body = serde_json::json!({ "etcdserver": ETCD_VERSION, "etcdcluster": ETCD_CLUSTER_VERSION, "storage": ETCD_CLUSTER_VERSION });
    reply(StatusCode::OK, JSON, body.to_string())
}

/// Returns a 404 response that lists the routes, preceded by those in `more`.
fn not_found(more: &str) -> HttpResponse {
    let paths =
        format!("not found; there are {more}/livez, /readyz, /health, /version and /metrics\n");
    reply(StatusCode::NOT_FOUND, TEXT, paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_is_never_detected_as_http() {
        for method in [*b"GET ", *b"HEAD", *b"POST", *b"PRI "] {
            assert!(is_http(method), "{}", method.escape_ascii());
        }
        for length in 0..=4_096_u32 {
            assert!(!is_http(length.to_le_bytes()), "{length}");
        }
        assert!(!is_http([0x16, 3, 1, 2]), "TLS");
    }
}
