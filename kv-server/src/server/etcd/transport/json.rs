//! The same methods over HTTP with JSON, for clients without gRPC: `POST /v3/…`.

use std::convert::Infallible;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header::{CONTENT_TYPE, HeaderValue, ORIGIN},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tonic::{Code, Status, body::Body};

use crate::server::{
    etcd::{Caller, Outcome, errors},
    http::JSON,
};

/// Whether a path is one of these.
pub(crate) fn method(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

pub(crate) async fn answer(caller: Caller, request: Request<Incoming>) -> Response<Body> {
    // A page of any site can make a browser send such a request, but not without this header.
    if request.headers().contains_key(ORIGIN) {
        return refuse(&Status::permission_denied("not for pages in a browser"));
    }
    if request.method() != Method::POST {
        return refuse(&Status::unimplemented("only POST"));
    }
    let path = request.uri().path().to_owned();
    // Base64 takes a third more, and names take some.
    let bytes_max = caller.message_bytes_max() * 3 / 2;
    let Ok(body) = Limited::new(request.into_body(), bytes_max).collect().await else {
        return refuse(&errors::too_large());
    };
    let method = method(&path).unwrap_or_default();
    let answer = caller.over_http(method, &body.to_bytes()).await;
    answer.unwrap_or_else(|status| refuse(&status))
}

/// Answers one object with another.
pub(crate) async fn one<Q, A, F>(
    body: &[u8],
    method: impl FnOnce(Q) -> F,
) -> Outcome<Response<Body>>
where
    Q: DeserializeOwned + Default,
    A: Serialize,
    F: Future<Output = Outcome<A>>,
{
    let answer = method(read(body)?).await?;
    object(serde_json::to_vec(&answer))
}

fn object(answer: serde_json::Result<Vec<u8>>) -> Outcome<Response<Body>> {
    let answer = answer.map_err(errors::internal)?;
    Ok(reply(StatusCode::OK, Body::new(Full::new(Bytes::from(answer)))))
}

/// The object of a body, which may be left out if it says nothing.
pub(crate) fn read<Q: DeserializeOwned + Default>(body: &[u8]) -> Outcome<Q> {
    match body {
        b"" => Ok(Q::default()),
        body => serde_json::from_slice(body).map_err(|error| malformed(&error)),
    }
}

/// The objects of a body, one behind the other.
pub(crate) fn all<Q: DeserializeOwned + Send>(
    body: &[u8],
) -> Outcome<impl Stream<Item = Outcome<Q>> + Unpin + Send + use<Q>> {
    let requests = serde_json::Deserializer::from_slice(body).into_iter::<Q>();
    let requests = requests.map(|request| request.map_err(|error| malformed(&error)));
    let requests = requests.collect::<Outcome<Vec<Q>>>()?;
    Ok(stream::iter(requests.into_iter().map(Ok)))
}

/// An object a line, as long as there are answers.
pub(crate) fn lines<A: Serialize>(
    answers: impl Stream<Item = Outcome<A>> + Send + 'static,
) -> Response<Body> {
    let lines = answers.map(|answer| {
        let line = match answer {
            Ok(answer) => json!({ "result": answer }),
            Err(status) => json!({ "error": describe(&status) }),
        };
        Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{line}\n"))))
    });
    reply(StatusCode::OK, Body::new(StreamBody::new(lines)))
}

fn malformed(error: &serde_json::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn describe(status: &Status) -> serde_json::Value {
    let (code, text) = (status.code() as i32, status.message());
    json!({ "error": text, "code": code, "message": text })
}

pub(crate) fn refuse(status: &Status) -> Response<Body> {
    let http = match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    reply(http, Body::new(Full::new(Bytes::from(describe(status).to_string()))))
}

fn reply(status: StatusCode, body: Body) -> Response<Body> {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    answer
}
