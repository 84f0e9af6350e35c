//! The requests that reach a node while it opens its data directory.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread::{self, JoinHandle},
};

use futures::{StreamExt as _, stream, stream::FuturesUnordered};
use kv_client::Client;
use kv_server::{Listeners, Server, config::ServerConfig};
use raft_core::NodeInfo;
use raft_rpc::{
    ConnectOptions, TcpConnector, connect_client,
    etcd::{
        client::{Answers, CallError, Channel},
        messages::{HealthResponse, Nothing, PutRequest, PutResponse, Watching},
    },
};
use tempfile::TempDir;
use tokio::{runtime::Runtime, time::timeout};

use crate::{
    cluster::{TIMEOUT, node, until},
    etcd::{create, next, watch},
    gated_disk::{GatedDisk, Stall},
    http::{KeptAlive, get},
};

/// The statuses of gRPC's health service.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// A cluster of one whose start is stuck in its first sync.
struct Starting {
    address: SocketAddr,
    stall: Stall,
    thread: JoinHandle<(Server, TempDir)>,
}

impl Starting {
    fn new() -> Self {
        let bind = || TcpListener::bind("127.0.0.1:0").unwrap();
        let (sockets, dir) = (Listeners { client: bind(), peer: bind() }, TempDir::new().unwrap());
        let [address, peer] = [&sockets.client, &sockets.peer].map(|it| it.local_addr().unwrap());
        let info = NodeInfo {
            peer_addr: peer.to_string(),
            client_addr: address.to_string(),
            storage_id: None,
        };
        let config = ServerConfig::new(
            node(1),
            dir.path().join("node"),
            address,
            peer,
            [(node(1), info)].into(),
        );
        let disk = Arc::new(GatedDisk::default());
        let stall = disk.stall_syncs("");
        let thread = thread::spawn(move || {
            (Server::start_on(&config, sockets, Arc::new(TcpConnector), disk).unwrap(), dir)
        });
        until("the start is stuck", || stall.has_blocked());
        Self { address, stall, thread }
    }

    fn finish(self) -> (Server, TempDir) {
        drop(self.stall);
        self.thread.join().unwrap()
    }
}

pub(crate) async fn grpc_put(channel: Channel) -> Result<PutResponse, CallError> {
    channel
        .ask("etcdserverpb.KV/Put", &PutRequest { key: "a".into(), ..PutRequest::default() })
        .await
}

fn run<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    runtime.block_on(async { timeout(TIMEOUT, future).await.expect("in time") })
}

/// There are more of them than a port admits handshakes.
#[test]
fn json_requests_wait_while_probes_are_answered() {
    let starting = Starting::new();
    let clients = [(); 270].map(|()| {
        let mut client = KeptAlive::connect(starting.address).unwrap();
        client.send_put("").unwrap();
        client
    });
    assert_eq!(get(starting.address, "/livez").0, 200);
    assert_eq!(get(starting.address, "/readyz"), (503, "starting\n".to_owned()));

    let mut hurried = KeptAlive::connect(starting.address).unwrap();
    hurried.send_put("grpc-timeout: 1m\r\n").unwrap();
    let response = hurried.receive().unwrap();
    assert!(response.contains(" 503 ") && response.contains(r#""code":14"#), "{response}");

    let _node = starting.finish();
    hurried.send_put("").unwrap();
    for mut client in clients.into_iter().chain([hurried]) {
        let response = client.receive().unwrap();
        assert!(response.contains("200 OK"), "{response}");
    }
}

#[test]
fn grpc_calls_wait_while_health_checks_on_their_connection_are_answered() {
    let (starting, runtime) = (Starting::new(), Runtime::new().unwrap());
    let channel = run(&runtime, Channel::connect(&starting.address.to_string())).unwrap();
    let (put, watcher) = (runtime.spawn(grpc_put(channel.clone())), channel.clone());
    let watching = runtime.spawn(async move { watch(&watcher).await });
    let mut statuses = run(&runtime, async {
        let health: HealthResponse =
            channel.ask("grpc.health.v1.Health/Check", &Nothing {}).await.unwrap();
        assert_eq!(health.status, NOT_SERVING);
        let mut statuses: Answers<HealthResponse> = channel
            .stream("grpc.health.v1.Health/Watch", stream::iter([Nothing {}]))
            .await
            .unwrap();
        assert_eq!(statuses.next().await.unwrap().unwrap().status, NOT_SERVING);
        statuses
    });
    let _node = starting.finish();
    run(&runtime, async {
        put.await.unwrap().unwrap();
        while statuses.next().await.unwrap().unwrap().status != SERVING {}
        let (requests, mut responses) = watching.await.unwrap();
        requests.send(Watching::Create(create("a"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        grpc_put(channel).await.unwrap();
        assert_eq!(next(&mut responses).await.events.len(), 1);
    });
}

#[test]
fn only_the_calls_beyond_the_limit_are_rejected() {
    let (starting, runtime) = (Starting::new(), Runtime::new().unwrap());
    let connect = |()| run(&runtime, Channel::connect(&starting.address.to_string())).unwrap();
    let channels = [(); 16].map(connect);
    let mut puts: FuturesUnordered<_> =
        channels.into_iter().cycle().take(1_025).map(grpc_put).collect();
    let rejected = run(&runtime, puts.next()).unwrap().unwrap_err();
    assert_eq!(rejected.message, "starting; 1024 requests are waiting, the limit");
    let _node = starting.finish();
    run(&runtime, puts.for_each(async |put| drop(put.unwrap())));
}

/// It would take the node's preface as the signal to send calls here, rather than to its other endpoints.
#[test]
fn grpc_library_is_not_told_that_the_endpoint_is_ready() {
    let starting = Starting::new();
    let mut stream = TcpStream::connect(starting.address).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    // Connections are served in order.
    assert_eq!(get(starting.address, "/livez").0, 200);
    stream.set_nonblocking(true).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    let _node = starting.finish();
    until("the preface arrives", || stream.read(&mut [0]).is_ok_and(|read| read == 1));
    drop(stream);
}

#[test]
fn native_client_is_refused_at_once_and_retries() {
    let (starting, runtime) = (Starting::new(), Runtime::new().unwrap());
    let address = starting.address.to_string();
    let builder = Client::builder().endpoints([&address]).timeout(TIMEOUT);
    let put = runtime.spawn(async { builder.connect().await?.put("a", "1").await });
    let options = ConnectOptions { connect_timeout: TIMEOUT, ..ConnectOptions::default() };
    let refused =
        run(&runtime, connect_client(&TcpConnector, &address, None, &options)).err().unwrap();
    assert!(refused.to_string().contains("is starting"), "{refused}");
    let _node = starting.finish();
    run(&runtime, put).unwrap().unwrap();
}
