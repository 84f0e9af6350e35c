//! etcd's JSON mapping, for clients without gRPC: `POST /v3/…`.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::{Full, StreamBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::Frame,
    header::{CONTENT_TYPE, HeaderValue, ORIGIN},
};
use kv_net::IncomingBody;
use kv_service::BodyMemory;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tokio::task::coop::consume_budget;
use tonic::{Code, Status, body::Body};

use etcd_wire::first_message;

use super::reply::json_len;
use crate::{
    caller::Caller,
    errors::{GrpcResult, rejected},
    transport::{
        grpc::Messages,
        memory::{CallPermit, Cover, meter},
        reply::{Encoded, Reply},
        request_body::{RequestBody, cover, message_bytes_max},
    },
};

/// Returns the method that a path names, if it belongs to this API.
pub(crate) fn method(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

async fn read_body(
    caller: &Caller,
    request: Request<IncomingBody>,
    permit: &Arc<CallPermit>,
) -> GrpcResult<(Bytes, BodyMemory)> {
    // Guards against CSRF: any site can make a browser send such a request, but the browser always adds this header.
    if request.headers().contains_key(ORIGIN) {
        return Err(Status::permission_denied(
            "not for pages in a browser, unless `etcd.cors` lists their origin",
        ));
    }
    if request.method() != Method::POST {
        return Err(Status::unimplemented("only POST"));
    }
    // Base64 adds a third, and field names add some more.
    let limit = message_bytes_max(caller) * 3 / 2;
    let mut body = RequestBody::new(caller, request.into_body(), permit);
    let size = body.fill_to_end(caller, limit).await?;
    if size > limit {
        return Err(caller.reject_size(size, limit, "etcd.max-request-bytes"));
    }
    Ok(body.take(caller, size))
}

/// Reads the object in a request; an empty body yields the default. The caller must hold the reservation until the call
/// ends.
pub(crate) async fn read_one<Q: DeserializeOwned + Default>(
    caller: &Caller,
    request: Request<IncomingBody>,
    permit: &Arc<CallPermit>,
) -> GrpcResult<(Q, BodyMemory)> {
    let (body, mut memory) = read_body(caller, request, permit).await?;
    // Each list item but the first follows a comma.
    let items = body.iter().filter(|byte| **byte == b',').count();
    cover(caller, &mut memory, body.len(), items).await?;
    // As in etcd, anything after the first object is ignored.
    let decode = || first_message(&body).map(|it| it.map(|(message, _length)| message));
    let object = caller.service().offload().run(body.len(), decode).await;
    let object = object.unwrap_or_else(|| Ok(Q::default()));
    Ok((object.map_err(|error| malformed(&error))?, memory))
}

/// Validates the concatenated objects in a request, and returns a stream that decodes them one at a time.
pub(crate) async fn read_all<Q: DeserializeOwned + Default + Send>(
    caller: &Caller,
    request: Request<IncomingBody>,
    permit: &Arc<CallPermit>,
) -> GrpcResult<impl Stream<Item = GrpcResult<Q>> + Unpin + Send + use<Q>> {
    let (mut body, mut memory) = read_body(caller, request, permit).await?;
    cover(caller, &mut memory, body.len(), 0).await?;
    let mut memory = Some(memory);
    body.truncate(validate_all::<Q>(&body).await?);
    Ok(stream::iter(std::iter::from_fn(move || {
        let Some(Ok((object, length))) = first_message::<Q>(&body) else {
            drop((std::mem::take(&mut body), memory.take()));
            return None;
        };
        body = body.slice(length..);
        Some(Ok(object))
    })))
}

/// Decodes and discards concatenated objects, and returns their length. As in etcd, what follows them is ignored. A body can hold
/// a hundred thousand, so other connections are served in between.
async fn validate_all<Q: DeserializeOwned + Default>(body: &[u8]) -> GrpcResult<usize> {
    let mut end = 0;
    while (end == 0 || body[end..].trim_ascii_start().starts_with(b"{"))
        && let Some(length) =
            first_message::<Q>(&body[end..]).map(|it| it.map(|(_object, length)| length))
    {
        end += length.map_err(|error| malformed(&error))?;
        consume_budget().await;
    }
    Ok(end)
}

/// Returns the response to a unary call.
pub(crate) async fn respond(caller: &Caller, reply: impl Reply) -> GrpcResult<Response<Body>> {
    let bytes = reply.indivisible_bytes();
    let encoded = caller.service().offload().run(bytes, || reply.into_json(caller.account()));
    Ok(response(StatusCode::OK, into_body(caller, encoded.await?, bytes)))
}

fn into_body(caller: &Caller, encoded: Encoded, chunk_bytes: usize) -> Body {
    let chunks = match encoded {
        Encoded::Whole(data) => return Body::new(Full::new(data)),
        Encoded::Chunks(chunks) => chunks,
    };
    let frames = stream::unfold((caller.clone(), chunks), move |(caller, mut chunks)| async move {
        let chunk = caller.service().offload().run(chunk_bytes, || chunks.next()).await?;
        Some((chunk.map(Frame::data), (caller, chunks)))
    });
    Body::new(StreamBody::new(frames.boxed()))
}

/// Returns the response to a streaming call: one object per line, up to the first error.
pub(crate) fn respond_all<A: Messages + Serialize + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<A>> + Send + 'static,
) -> Response<Body> {
    let (measurer, encoder) = (caller.clone(), caller.clone());
    let sized = responses.and_then(move |response| measure(measurer.clone(), response));
    let lines = meter(caller, permit, sized).then(move |next| encode_line(encoder.clone(), next));
    response(StatusCode::OK, Body::new(StreamBody::new(lines)))
}

/// Like [`respond_all`], but waits for the first response. If that is an error, it sets the status code.
pub(crate) async fn respond_all_with_status<A: Messages + Serialize + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<A>> + Send + 'static,
) -> Response<Body> {
    let (first, rest) = responses.boxed().into_future().await;
    let status = match &first {
        Some(Err(status)) => http_status(status),
        Some(Ok(_)) | None => StatusCode::OK,
    };
    let mut response = respond_all(caller, permit, stream::iter(first).chain(rest));
    *response.status_mut() = status;
    response
}

/// Returns the size of a response's line, and the response with that size.
async fn measure<A: Messages + Serialize>(
    caller: Caller,
    result: A,
) -> GrpcResult<(usize, (usize, A))> {
    let (bytes, line) = (result.bytes(), Line { result });
    let bytes = caller.service().offload().run(bytes, || json_len(&line) + 1).await;
    Ok((bytes, (bytes, line.result)))
}

async fn encode_line<A: Messages + Serialize>(
    caller: Caller,
    next: GrpcResult<((usize, A), Cover)>,
) -> serde_json::Result<Frame<Bytes>> {
    let (mut line, memory) = match next {
        Ok(((length, result), memory)) => {
            let (bytes, mut line) = (result.bytes(), Vec::with_capacity(length));
            let encode = || serde_json::to_writer(&mut line, &Line { result });
            caller.service().offload().run(bytes, encode).await?;
            (line, memory)
        }
        Err(status) => {
            (serde_json::to_vec(&json!({ "error": describe(&status) }))?, Cover::default())
        }
    };
    line.push(b'\n');
    line.shrink_to_fit();
    Ok(Frame::data(caller.account().attach(line, memory)))
}

/// A successful response in a stream.
#[derive(Serialize)]
struct Line<A> {
    result: A,
}

fn malformed(error: &serde_json::Error) -> Status {
    rejected(Status::invalid_argument(error.to_string()))
}

fn describe(status: &Status) -> serde_json::Value {
    let (code, text) = (status.code() as i32, status.message());
    json!({ "error": text, "code": code, "message": text })
}

pub(crate) fn error_response(status: &Status) -> Response<Body> {
    let body = Body::new(Full::new(Bytes::from(describe(status).to_string())));
    let mut response = response(http_status(status), body);
    response.headers_mut().extend(status.metadata().clone().into_headers());
    response
}

fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use etcd_wire::messages::WatchRequest;
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn validation_of_many_objects_yields() {
        let body = r#"{"create_request":{"key":"YQ=="}}"#.repeat(1_000) + "{";
        let mut validation = std::pin::pin!(validate_all::<WatchRequest>(body.as_bytes()));
        assert!((&mut validation).now_or_never().is_none());
        assert_eq!(validation.await.unwrap_err().code(), Code::InvalidArgument);
    }
}
