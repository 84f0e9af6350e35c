//! The parts of etcd's API that etcd 3.4 cannot be compared with, and the behavior under `etcd.strict`.

mod headers;
mod http;
mod maintenance;
mod range_stream;
mod stream_errors;

use std::{net::TcpListener, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Request, Response, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use kv_server::{Node, config::OperationsConfig, server::Listeners};
use raft_rpc::TcpConnector;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpStream, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Nodes with custom settings.
struct Nodes {
    running: Vec<Node>,
    /// The peer and the client address of each node.
    addresses: Vec<(String, String)>,
    adjust: fn(&mut OperationsConfig),
    dir: TempDir,
}

impl Nodes {
    async fn start(size: usize, adjust: fn(&mut OperationsConfig)) -> Self {
        let bind = || TcpListener::bind("127.0.0.1:0").unwrap();
        let address = |socket: &TcpListener| socket.local_addr().unwrap().to_string();
        let sockets: Vec<_> =
            (0..size).map(|_| Listeners { client: bind(), peer: bind() }).collect();
        let addresses = sockets.iter().map(|it| (address(&it.peer), address(&it.client))).collect();
        let mut nodes =
            Self { running: Vec::new(), addresses, adjust, dir: TempDir::new().unwrap() };
        for sockets in sockets {
            nodes.start_next(Some(sockets)).await;
        }
        for node in &nodes.running {
            node.client().get("-").timeout(TIMEOUT).await.unwrap();
        }
        nodes
    }

    /// Starts the first node that is not running.
    async fn start_next(&mut self, sockets: Option<Listeners>) {
        let id = self.running.len() as u64 + 1;
        let mut builder = Node::builder(id, self.dir.path().join(id.to_string())).unwrap();
        for (id, (peer, client)) in (1..).zip(&self.addresses) {
            builder = builder.member(id, peer, client).unwrap();
        }
        let node = builder.operate(self.adjust).start_with(sockets, Arc::new(TcpConnector));
        self.running.push(node.await.unwrap());
    }

    async fn stop_last(&mut self) {
        self.running.pop().unwrap().shutdown().await.unwrap();
    }

    fn at(&self, index: usize) -> &str {
        &self.addresses[index].1
    }
}

/// Sends a request such as `GET /health`, and returns the response as soon as its head has arrived.
async fn open(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Response<Incoming> {
    let io = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = http1::handshake(io).await.unwrap();
    drop(tokio::spawn(connection));
    let (method, path) = request.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let request = request.body(Full::new(Bytes::copy_from_slice(body))).unwrap();
    timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap()
}

async fn send(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> (u16, HeaderMap, Bytes) {
    let (head, body) = open(address, request, headers, body).await.into_parts();
    let body = timeout(TIMEOUT, body.collect()).await.unwrap().unwrap();
    (head.status.as_u16(), head.headers, body.to_bytes())
}

async fn get(address: &str, path: &str) -> (u16, String) {
    let (status, _headers, body) = send(address, &format!("GET {path}"), &[], b"").await;
    (status, String::from_utf8(body.into()).unwrap())
}

/// Calls a method of the JSON API.
async fn post(address: &str, method: &str, body: &str) -> Value {
    let (_status, _headers, body) =
        send(address, &format!("POST /v3/{method}"), &[], body.as_bytes()).await;
    serde_json::from_slice(&body).unwrap()
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polled = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, polled).await.expect(what);
}
