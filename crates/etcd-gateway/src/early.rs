//! The responses of a node that does not serve clients yet, and may not have a [`Gateway`](crate::Gateway).

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::{
    append_frame,
    messages::{HealthListResponse, HealthResponse, ServingStatus},
};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::{Request, Response, body::Frame};
use kv_net::{IncomingBody, is_grpc};
use tonic::{Status, body::Body};

use crate::transport::{grpc, json};

const HEALTH: &str = "/grpc.health.v1.Health/";

/// Returns the time that the client is prepared to wait, if it has said so.
#[must_use]
pub fn timeout(request: &Request<IncomingBody>) -> Option<Duration> {
    grpc::timeout(request.headers())
}

/// Tells a client to try another node. Patroni retries only after this code, and demotes its primary after any other.
#[must_use]
pub fn unavailable(request: &Request<IncomingBody>, reason: &str) -> Response<Body> {
    crate::error_response(is_grpc(request), Status::unavailable(reason))
}

/// Returns whether a request is for the health service.
#[must_use]
pub fn is_health_check(request: &Request<IncomingBody>) -> bool {
    let path = request.uri().path();
    path.starts_with(HEALTH) || json::method(path).is_some_and(|it| it.starts_with("health/"))
}

/// Responds to a health check. A watch continues with the response of `once_serving`.
pub fn not_serving(
    request: Request<IncomingBody>,
    reason: &str,
    once_serving: impl FnOnce(Request<IncomingBody>) -> BoxFuture<'static, Response<Body>>,
) -> Response<Body> {
    let (status, mut data) =
        (HealthResponse { status: ServingStatus::NotServing.into() }, Vec::new());
    let method = request.uri().path().strip_prefix(HEALTH);
    match method {
        Some("Check" | "Watch") => append_frame(&mut data, &status),
        Some("List") => {
            append_frame(
                &mut data,
                &HealthListResponse { statuses: [(String::new(), status)].into() },
            );
        }
        _ => return unavailable(&request, reason),
    }
    let rest = if method == Some("Watch") {
        once_serving(request).map(|it| BodyStream::new(it.into_body())).flatten_stream().boxed()
    } else {
        let end = async move {
            // Dropping an unfinished body would reset the stream.
            let mut body = request.into_body();
            while let Some(Ok(_frame)) = body.frame().await {}
            Ok(Frame::trailers(grpc::OK.clone()))
        };
        stream::once(end).boxed()
    };
    let frames = stream::iter([Ok(Frame::data(Bytes::from(data)))]).chain(rest);
    grpc::response(Body::new(StreamBody::new(frames)), false)
}
