//! etcd's API. The requests go to a running node, so that they also reach validation and the state machine.

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::Prefix;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request,
    client::conn::http2::{SendRequest, handshake},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kv_server::testing::TestCluster;
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::{RUNTIME, first_line};

/// The gRPC names and JSON paths of the unary methods, except those that block or would lock the fuzzer out.
const UNARY: [(&str, &str); 19] = [
    ("etcdserverpb.KV/Range", "kv/range"),
    ("etcdserverpb.KV/Put", "kv/put"),
    ("etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("etcdserverpb.KV/Txn", "kv/txn"),
    ("etcdserverpb.KV/Compact", "kv/compaction"),
    ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("etcdserverpb.Cluster/MemberList", "cluster/member/list"),
    ("etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("etcdserverpb.Auth/UserGrantRole", "auth/user/grant"),
    ("etcdserverpb.Auth/RoleAdd", "auth/role/add"),
    ("etcdserverpb.Auth/RoleGet", "auth/role/get"),
    ("etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant"),
    ("etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Resign", "election/resign"),
];
const STREAMS: [(&str, &str); 3] = [
    ("etcdserverpb.Watch/Watch", "watch"),
    ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("etcdserverpb.KV/RangeStream", "kv/rangestream"),
];
/// A unary call that takes longer than this hangs.
const HANG: Duration = Duration::from_secs(60);
/// How long a stream is followed. It need not respond at all.
const STREAM_TIME: Duration = Duration::from_millis(5);
/// The node is replaced after this many requests, before its keys, leases and roles slow it down.
const REQUESTS_PER_NODE: u32 = 5_000;

struct Session {
    _cluster: TestCluster,
    sender: SendRequest<Full<Bytes>>,
    requests: u32,
}

impl Session {
    async fn start() -> Self {
        // libFuzzer's `main`, unlike Rust's, lets a write to a closed socket end the process.
        drop(signal(SignalKind::pipe()).unwrap());
        let cluster = TestCluster::start(1).await.unwrap();
        let stream = TcpStream::connect(&cluster.endpoints()[0]).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Self { _cluster: cluster, sender, requests: 0 }
    }

    /// Returns whether the call succeeded.
    async fn call(&mut self, request: Request<Full<Bytes>>, is_stream: bool) -> bool {
        self.requests += 1;
        self.sender.ready().await.expect("the connection stays open");
        let response = self.sender.send_request(request);
        let is_ok = async {
            let (head, body) = response.await.expect("every request gets a response").into_parts();
            body.collect().await.expect("a response is complete");
            head.status.is_success() && !head.headers.contains_key("grpc-status")
        };
        if is_stream {
            timeout(STREAM_TIME, is_ok).await.unwrap_or(true)
        } else {
            timeout(HANG, is_ok).await.expect("a unary call ends")
        }
    }
}

fn post(path: &str, headers: &[(&str, &str)], body: Vec<u8>, is_stream: bool) -> bool {
    static SESSION: Mutex<Option<Session>> = Mutex::new(None);
    let mut session = SESSION.lock();
    let request = Request::post(format!("http://localhost/{path}"));
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    session.take_if(|it| it.requests == REQUESTS_PER_NODE);
    let session = session.get_or_insert_with(|| RUNTIME.block_on(Session::start()));
    RUNTIME.block_on(session.call(request.body(body.into()).unwrap(), is_stream))
}

/// Returns the methods, each with whether it is a stream.
fn methods() -> impl Iterator<Item = ((&'static str, &'static str), bool)> {
    UNARY.map(|it| (it, false)).into_iter().chain(STREAMS.map(|it| (it, true)))
}

/// Makes a gRPC call. The first byte selects the method. The second says whether the rest is a message (0), a compressed
/// message (1), or the whole body with its framing.
pub fn grpc_bodies(input: &[u8]) -> bool {
    let [method, framing, rest @ ..] = input else { return false };
    let Some(((name, _), is_stream)) = methods().nth(usize::from(*method)) else { return false };
    let prefix = Prefix { is_compressed: *framing == 1, length: rest.len() }.encode();
    let body = if *framing <= 1 { [&prefix, rest].concat() } else { rest.to_vec() };
    let encoding = if framing % 2 == 1 { "gzip" } else { "identity" };
    post(
        name,
        &[("content-type", "application/grpc"), ("grpc-encoding", encoding)],
        body,
        is_stream,
    )
}

/// Makes a JSON call. The first line of the input is the method's path.
pub fn json_bodies(input: &[u8]) -> bool {
    let (path, body) = first_line(input);
    let method = methods().find(|((_, known), _)| known.as_bytes() == path);
    method.is_some_and(|((_, path), is_stream)| {
        post(&format!("v3/{path}"), &[], body.to_vec(), is_stream)
    })
}
