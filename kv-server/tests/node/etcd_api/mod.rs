//! The parts of etcd's API that etcd 3.4 cannot be compared with, and the behavior under `etcd.strict`.

mod headers;
mod http;
mod maintenance;
mod range_stream;
mod stream_errors;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Request, Response, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use kv_testbed::{Cluster, TIMEOUT};
use serde_json::Value;
use tokio::time::timeout;

/// A node of a cluster.
type At<'a> = (&'a Cluster, u64);

/// Sends a request such as `GET /health`, and returns the response as soon as its head has arrived.
async fn open(
    at: At<'_>,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Response<Incoming> {
    let io = TokioIo::new(at.0.dial(at.1).await);
    let (mut sender, connection) = http1::handshake(io).await.unwrap();
    drop(kv_runtime::spawn(connection));
    let (method, path) = request.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let request = request.body(Full::new(Bytes::copy_from_slice(body))).unwrap();
    timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap()
}

pub(crate) async fn send(
    at: At<'_>,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> (u16, HeaderMap, Bytes) {
    let (head, body) = open(at, request, headers, body).await.into_parts();
    let body = timeout(TIMEOUT, body.collect()).await.unwrap().unwrap();
    (head.status.as_u16(), head.headers, body.to_bytes())
}

pub(crate) async fn get(at: At<'_>, path: &str) -> (u16, String) {
    let (status, _headers, body) = send(at, &format!("GET {path}"), &[], b"").await;
    (status, String::from_utf8(body.into()).unwrap())
}

/// Calls a method of the JSON API.
async fn post(at: At<'_>, method: &str, body: &str) -> Value {
    let (_status, _headers, body) =
        send(at, &format!("POST /v3/{method}"), &[], body.as_bytes()).await;
    serde_json::from_slice(&body).unwrap()
}
