//! The requests that reach a node while it opens its data directory.

use std::time::Duration;

use etcd_wire::{
    client::{Answers, CallError, Channel},
    messages::{HealthResponse, Nothing, PutRequest, PutResponse, Watching},
};
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use kv_runtime::spawn;
use kv_test_client::in_time;
use kv_testbed::{Calls, Cluster, Setup, Stall, until};
use raft_rpc::{ConnectOptions, connect_client};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    etcd::{create, next, watch},
    etcd_api::get,
    http::KeptAlive,
};

/// The statuses of gRPC's health service.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// Runs `test` with a cluster of one whose start is stuck in its first sync, until the test drops the stall.
fn while_starting(test: impl AsyncFnOnce(&Cluster, Stall)) {
    Setup::nodes(1).run_from_start(async |cluster| {
        cluster.kill(1);
        cluster.wipe(1);
        let stall = cluster.disk(1).stall_calls(Calls::Syncs("main"));
        tokio::join!(cluster.restart(1), async {
            until("the start is stuck", async || stall.has_blocked()).await;
            in_time(test(cluster, stall)).await;
        });
    });
}

pub(crate) async fn grpc_put(channel: Channel) -> Result<PutResponse, CallError> {
    channel
        .ask("etcdserverpb.KV/Put", &PutRequest { key: "a".into(), ..PutRequest::default() })
        .await
}

/// There are more of them than a port admits handshakes.
#[test]
fn json_requests_wait_while_probes_are_answered() {
    while_starting(async |cluster, stall| {
        let put = async |headers| {
            let mut client = KeptAlive::over(cluster.dial(1).await);
            client.send_put(headers).await;
            client
        };
        let clients = join_all((0..270).map(|_| put(""))).await;
        assert_eq!(get((cluster, 1), "/livez").await.0, 200);
        assert_eq!(get((cluster, 1), "/readyz").await, (503, "starting\n".to_owned()));

        let mut hurried = put("grpc-timeout: 1m\r\n").await;
        let response = hurried.receive().await;
        assert!(response.contains(" 503 ") && response.contains(r#""code":14"#), "{response}");

        drop(stall);
        hurried.send_put("").await;
        for mut client in clients.into_iter().chain([hurried]) {
            client.receive_ok().await;
        }
    });
}

#[test]
fn grpc_calls_wait_while_health_checks_on_their_connection_are_answered() {
    while_starting(async |cluster, stall| {
        let channel = cluster.etcd(1).await;
        let (put, watcher) = (spawn(grpc_put(channel.clone())), channel.clone());
        let watching = spawn(async move { watch(&watcher).await });
        let health: HealthResponse =
            channel.ask("grpc.health.v1.Health/Check", &Nothing {}).await.unwrap();
        assert_eq!(health.status, NOT_SERVING);
        let mut statuses: Answers<HealthResponse> =
            channel.begin("grpc.health.v1.Health/Watch", &Nothing {}).await.unwrap();
        assert_eq!(statuses.next().await.unwrap().unwrap().status, NOT_SERVING);

        drop(stall);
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
    while_starting(async |cluster, stall| {
        let channels = join_all((0..16).map(|_| cluster.etcd(1))).await;
        let mut puts: FuturesUnordered<_> =
            channels.into_iter().cycle().take(1_025).map(grpc_put).collect();
        let rejected = puts.next().await.unwrap().unwrap_err();
        assert_eq!(rejected.message, "starting; 1024 requests are waiting, the limit");
        drop(stall);
        puts.for_each(async |put| drop(put.unwrap())).await;
    });
}

/// It would take the node's preface as the signal to send calls here, rather than to its other endpoints.
#[test]
fn grpc_library_is_not_told_that_the_endpoint_is_ready() {
    while_starting(async |cluster, stall| {
        let mut stream = cluster.dial(1).await;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        assert_eq!(get((cluster, 1), "/livez").await.0, 200);
        timeout(Duration::from_millis(100), stream.read_u8()).await.unwrap_err();
        drop(stall);
        stream.read_u8().await.expect("the preface arrives");
    });
}

#[test]
fn native_client_is_refused_at_once_and_retries() {
    while_starting(async |cluster, stall| {
        let builder = cluster.client_builder(&[1]);
        let put = spawn(async { builder.connect().await?.put("a", "1").await });
        let (address, options) = (cluster.endpoint(1), ConnectOptions::default());
        let refused =
            connect_client(&**cluster.connector(), &address, None, &options).await.unwrap_err();
        assert!(refused.to_string().contains("is starting"), "{refused}");
        drop(stall);
        put.await.unwrap().unwrap();
    });
}
