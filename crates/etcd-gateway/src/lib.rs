//! etcd's v3 API, over gRPC and over HTTP with JSON, as a front end of the node's [`Service`].
//!
//! ```text
//! HTTP/2 ─► application/grpc ─► grpc ─┬─► routes ─► kv, services ─► Service
//! HTTP   ─► POST /v3/…       ─► json ─┘
//! ```
//!
//! The gateway only translates. Revisions are the store's own, and every response is built from native ones.
//!
//! This crate is internal, and its API may change in any release.

#![expect(clippy::wildcard_enum_match_arm, reason = "every unexpected response is the same error")]

mod caller;
mod count_cache;
pub mod early;
mod errors;
mod header;
mod kv;
mod routes;
mod services;
mod transport;

use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::{Request, Response};
use kv_net::{IncomingBody, is_grpc};
use kv_service::{Operation, Protocol, RpcMetrics, Service, WAIT_MAX};
use kv_types::Login;
use tonic::{Code, Status};

use self::{
    caller::{Caller, DEFAULT_TIMEOUT, GatewayState},
    errors::GrpcResult,
    routes::Method,
    transport::{
        grpc, gzip, json,
        memory::{CallKind, CallPermit},
    },
};

pub use tonic::body::Body;

pub use self::transport::memory::Connection;

/// The etcd gateway of one node.
#[derive(Debug)]
pub struct Gateway {
    state: Arc<GatewayState>,
    routes: Vec<Route>,
}

/// A method, with everything that its calls share.
#[derive(Debug)]
struct Route {
    method: &'static Method,
    metrics: Arc<RpcMetrics>,
    action: Option<&'static str>,
    checks_credentials: bool,
}

impl Gateway {
    /// Creates a gateway in front of a service.
    #[must_use]
    pub fn new(service: Arc<Service>) -> Arc<Self> {
        let route = |method: &'static Method| Route {
            method,
            metrics: service.rpc_metrics(method.name, method.grpc_type),
            action: routes::action(method),
            checks_credentials: method.checks_credentials(),
        };
        let routes = Method::all().map(route).collect();
        Arc::new(Self { state: Arc::new(GatewayState::new(service)), routes })
    }

    /// Returns whether a request is for etcd's API.
    #[must_use]
    pub fn handles(request: &Request<IncomingBody>) -> bool {
        is_grpc(request) || json::method(request.uri().path()).is_some()
    }

    /// Returns the response that refuses a request because of its connection.
    #[must_use]
    pub fn unauthenticated(request: &Request<IncomingBody>, reason: &str) -> Response<Body> {
        error_response(is_grpc(request), Status::unauthenticated(reason))
    }

    /// Handles a request, given the credentials in its headers.
    ///
    /// The future is boxed here, so that it is compiled with this crate, rather than with the last one of the build.
    pub fn handle(
        self: Arc<Self>,
        request: Request<IncomingBody>,
        connection: Arc<Connection>,
        credentials: Option<Login>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.respond(request, connection, credentials))
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<IncomingBody>,
        connection: Arc<Connection>,
        credentials: Option<Login>,
    ) -> Response<Body> {
        let (service, is_grpc, path) =
            (&self.state.service, is_grpc(&request), request.uri().path());
        let uses_gzip = match gzip::is_requested(request.headers()) {
            Ok(uses_gzip) => uses_gzip,
            Err(status) => return error_response(is_grpc, status),
        };
        let protocol = if is_grpc { Protocol::Grpc } else { Protocol::Json };
        let route = self.routes.iter().find(|route| route.method.serves(path, is_grpc));
        let operation = routes::operation(path);
        let caller = Caller {
            uses_gzip,
            gateway: Arc::clone(&self.state),
            ctx: service.context(&connection.info, protocol),
            operation,
            action: route.and_then(|route| route.action).unwrap_or(operation.as_str()),
            timeout: match grpc::timeout(request.headers()) {
                Some(timeout) => timeout.min(WAIT_MAX),
                None if service.is_catching_up() => WAIT_MAX,
                None => DEFAULT_TIMEOUT,
            },
            needs_leader: ["hasleader", "grpc-metadata-hasleader"]
                .into_iter()
                .any(|name| request.headers().get(name).is_some_and(|it| it == "true")),
        };
        let kind = route.map_or(CallKind::Unary, |route| route.method.kind());
        let call = route.map(|route| route.metrics.start());
        // Admission comes first, because the next steps may wait.
        let permit = match connection.admit(&caller, kind, call) {
            Ok(permit) => Arc::new(permit),
            Err(status) => return error_response(is_grpc, status),
        };
        let credentials = credentials.filter(|_| route.is_some_and(|it| it.checks_credentials));
        match Self::serve(caller, Arc::clone(&permit), request, credentials).await {
            Ok(response) => {
                if matches!(kind, CallKind::Unary) {
                    permit.finish(Code::Ok);
                }
                response
            }
            Err(status) => {
                permit.finish(status.code());
                if let Some(error) = errors::unrecorded(&status) {
                    service.reject(&service.context(permit.conn(), protocol), operation, &error);
                }
                error_response(is_grpc, status)
            }
        }
    }

    /// Authenticates and routes an admitted call.
    async fn serve(
        mut caller: Caller,
        permit: Arc<CallPermit>,
        request: Request<IncomingBody>,
        credentials: Option<Login>,
    ) -> GrpcResult<Response<Body>> {
        let mut invalid_token = None;
        if let Some(login) = credentials {
            let is_watch_token = caller.operation == Operation::Watch && !login.token.is_empty();
            let token = is_watch_token.then(|| login.clone());
            match caller.identify(login).await {
                Err(_) if is_watch_token => invalid_token = token,
                result => result?,
            }
        }
        if caller.needs_leader && !caller.has_leader().await {
            return Err(errors::no_leader());
        }
        if let Some(token) = invalid_token {
            return Box::pin(routes::invalid_token_watch(caller, token, permit, request)).await;
        }
        match is_grpc(&request) {
            true => routes::grpc(caller, permit, request).await,
            // Boxed, to keep the future of the hot gRPC path small.
            false => Box::pin(routes::json(caller, permit, request)).await,
        }
    }
}

fn error_response(is_grpc: bool, status: Status) -> Response<Body> {
    if is_grpc { grpc::error_response(status) } else { json::error_response(&status) }
}
