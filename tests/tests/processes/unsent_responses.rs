//! A burst of large responses keeps a node below twice `node.memory`, however slowly its clients read.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::{CallError, Channel},
    messages::*,
};
use futures::{StreamExt as _, future::join_all, stream};
use kv_client::{Client, prefix};
use kv_types::{
    Condition, Consistency, Fault, GetRequest, Request, Response, TimedRequest, WriteOperation,
    WriteRequest,
};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, TcpConnector, connect_client, context_for};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::wait_for,
    programs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::memory::{IDLE_BYTES, status_bytes};

const MIB: usize = 1 << 20;
const RESOURCE_EXHAUSTED: Option<i32> = Some(8);

async fn start(size: u16) -> Cluster {
    let mut cluster = Cluster::new(programs!(), size).await;
    let arguments = "--memory 128MiB --limits-value 8MiB --raft-election 2s";
    cluster.set_extra_arguments(&Vec::from_iter(arguments.split(' ')));
    cluster.start_all();
    cluster
}

fn check_peak(cluster: &Cluster, load: &str) {
    for id in cluster.ids() {
        let peak = status_bytes(cluster, id.get(), "VmHWM:") / MIB;
        println!("{load}: node {id} took {peak} MiB");
        assert!(peak < 256, "{load}: node {id} took {peak} MiB");
    }
}

/// Waits until a node has returned most memory of a load to the kernel. The allocator keeps free memory for a second, which would
/// count towards the peak of the next load.
fn wait_for_release(cluster: &Cluster, id: NodeId) {
    let heap = || status_bytes(cluster, id.get(), "RssAnon:");
    wait_for("the heap to shrink", || (heap() < IDLE_BYTES).then_some(()));
}

/// Waits until the memory that a node has reserved for clients satisfies a condition.
async fn wait_for_reserved(cluster: &Cluster, id: NodeId, is_expected: impl Fn(usize) -> bool) {
    let reached = wait_until(WAIT_LIMIT, async || {
        let mut socket = TcpStream::connect(cluster.endpoint(id)).await.unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        let bytes = text.lines().find_map(|line| line.strip_prefix("kv_client_memory_bytes "));
        let bytes = bytes.unwrap().parse().unwrap();
        if is_expected(bytes) { Ok(()) } else { Err(format!("{bytes} bytes are reserved")) }
    });
    reached.await.unwrap();
}

fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// Returns a compare-and-swap in Kubernetes' form that fails, and so returns the value.
fn failing_swap(key: &Bytes) -> TxnRequest {
    let (target, operand) = (CompareTarget::Mod.into(), Some(Operand::ModRevision(1)));
    let put = PutRequest { key: key.clone(), ..Default::default() };
    TxnRequest {
        compare: vec![Compare { target, key: key.clone(), operand, ..Default::default() }],
        success: vec![RequestOp { request: Some(Operation::Put(put)) }],
        failure: vec![RequestOp { request: Some(Operation::Range(get(key))) }],
    }
}

/// A request that returns the value of a key.
#[derive(Clone, Copy, Debug)]
enum Load {
    Get,
    FailedSwap,
    Put,
    Delete,
    DeleteRange,
}

impl Load {
    async fn send(self, etcd: &Channel, key: &Bytes) -> Result<Vec<KeyValue>, CallError> {
        let delete = async |range_end| {
            let delete = DeleteRangeRequest { key: key.clone(), range_end, prev_kv: true };
            let response = etcd.ask::<DeleteRangeResponse>("etcdserverpb.KV/DeleteRange", &delete);
            Ok(response.await?.prev_kvs)
        };
        match self {
            Self::Get => {
                Ok(etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &get(key)).await?.kvs)
            }
            Self::FailedSwap => {
                let mut response: TxnResponse =
                    etcd.ask("etcdserverpb.KV/Txn", &failing_swap(key)).await?;
                let outcome = response.responses.pop().unwrap().response;
                let Some(Outcome::Range(range)) = outcome else { unreachable!("{outcome:?}") };
                Ok(range.kvs)
            }
            Self::Put => {
                let put = PutRequest { key: key.clone(), prev_kv: true, ..Default::default() };
                let response: PutResponse = etcd.ask("etcdserverpb.KV/Put", &put).await?;
                Ok(Vec::from_iter(response.prev_kv))
            }
            Self::Delete => delete(Bytes::new()).await,
            Self::DeleteRange => delete([key, &b"~"[..]].concat().into()).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn burst_of_large_responses_is_served_or_rejected_without_effect() {
    const KEYS: usize = 300;
    let mut cluster = start(3).await;
    let leader = cluster.wait_for_agreement().await.node;
    let follower = cluster.others(leader)[0];
    // Gigabytes of writes can stall a shared disk for longer than the default timeout.
    let kv = Client::builder().endpoints([cluster.endpoint(leader)]).timeout(WAIT_LIMIT);
    let (kv, value) = (kv.connect().await.unwrap(), Bytes::from(vec![b'v'; MIB]));
    let keys = Vec::from_iter((0..KEYS).map(|number| Bytes::from(format!("{number:03}"))));
    for (id, loads) in [
        (leader, &[Load::Get, Load::FailedSwap, Load::Delete][..]),
        (follower, &[Load::FailedSwap, Load::Put, Load::DeleteRange]),
    ] {
        let put = async |key: &Bytes| drop(kv.put(key.clone(), value.clone()).await.unwrap());
        stream::iter(&keys).for_each_concurrent(4, put).await;
        let etcd = Channel::connect(&cluster.endpoint(id)).await.unwrap();
        for load in loads {
            let check = async |key: &Bytes| match load.send(&etcd, key).await {
                Ok(items) => {
                    assert_matches!(&*items, [it] if it.key == key && it.value == value);
                    true
                }
                Err(error) => {
                    assert_eq!(error.code, RESOURCE_EXHAUSTED, "{load:?}: {error:?}");
                    false
                }
            };
            let served = join_all(keys.iter().map(check)).await;
            assert!(served.contains(&true), "{load:?}");
            for (key, _) in keys.iter().zip(&served).filter(|(_, is_served)| !**is_served) {
                assert!(kv.get(key.clone()).await.unwrap().unwrap().value == value, "{load:?}");
            }
            check_peak(&cluster, &format!("{load:?} through node {id}"));
            if let Load::Put = load {
                stream::iter(&keys).for_each_concurrent(4, put).await;
            }
        }
    }

    // The native client sends these in batches, and repeats the writes whose responses do not fit.
    let put = async |key: &Bytes| drop(kv.put(key.clone(), value.clone()).await.unwrap());
    stream::iter(&keys[..100]).for_each_concurrent(4, put).await;
    let patient = Client::builder().endpoints([cluster.endpoint(follower)]).timeout(4 * WAIT_LIMIT);
    let patient = patient.connect().await.unwrap();
    let read_and_delete = async |key: &Bytes| {
        assert!(patient.get(key.clone()).await.unwrap().unwrap().value == value);
        let deleted = patient.delete(key.clone()).previous().await.unwrap();
        assert!(deleted.previous.unwrap().value == value);
    };
    join_all(keys[..100].iter().map(read_and_delete)).await;
    check_peak(&cluster, "native batches");
    for id in [leader, follower] {
        wait_for_reserved(&cluster, id, |bytes| bytes == 0).await;
    }
}

fn put_if_absent(key: &'static str) -> Request {
    let (key, value, condition) = (key.into(), Bytes::new(), Condition::Absent);
    let operation = WriteOperation::Put { key, value, condition, return_previous: false };
    Request::Write(WriteRequest { tag: None, operation })
}

/// Sends one native batch, without retries. Returns `None` if the connection ends.
async fn execute(
    address: &str,
    requests: impl IntoIterator<Item = Request>,
) -> Option<Vec<Result<Response, Fault>>> {
    let options = ConnectOptions { connect_timeout: WAIT_LIMIT, ..ConnectOptions::default() };
    let connection = connect_client(&TcpConnector, address, None, &options).await.unwrap();
    let batch = requests.into_iter().map(|request| TimedRequest { timeout_ms: 100_000, request });
    tokio::select! {
        responses = connection.client.execute(context_for(10 * WAIT_LIMIT), batch.collect()) => responses.ok(),
        _ended = connection.dispatch => None,
    }
}

/// A client that requests the value of the key `k`, and stops reading.
#[derive(Clone, Copy, Debug)]
enum Stalled {
    Grpc,
    GrpcWatch,
    Http(&'static str, &'static str),
    NativeGet,
    NativeSwap,
}

impl Stalled {
    /// Runs until it is dropped, or the node closes the connection.
    async fn run(self, endpoint: String) {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = proxy.local_addr().unwrap().to_string();
        let forward = async {
            let mut client = proxy.accept().await.unwrap().0;
            let mut server = TcpStream::connect(endpoint).await.unwrap();
            let ((mut requests, mut to_client), (responses, mut to_server)) =
                (client.split(), server.split());
            let mut handshake = responses.take(4 << 10);
            drop(tokio::join!(
                copy(&mut requests, &mut to_server),
                copy(&mut handshake, &mut to_client)
            ));
        };
        tokio::join!(forward, self.request(&address));
    }

    async fn request(self, address: &str) {
        let key = Bytes::from("k");
        match self {
            Self::Grpc => {
                drop(Load::FailedSwap.send(&Channel::connect(address).await.unwrap(), &key).await)
            }
            Self::GrpcWatch => {
                let create = WatchCreateRequest { key, start_revision: 1, ..Default::default() };
                let requests =
                    stream::iter([WatchRequest { request: Some(Watching::Create(create)) }]);
                let etcd = Channel::connect(address).await.unwrap();
                let responses = etcd.stream::<WatchResponse>("etcdserverpb.Watch/Watch", requests);
                let mut responses = responses.await.unwrap();
                while let Ok(Some(_)) = responses.next().await {}
            }
            Self::Http(line, body) => {
                let mut socket = TcpStream::connect(address).await.unwrap();
                let length = body.len();
                let request = format!(
                    "{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}"
                );
                socket.write_all(request.as_bytes()).await.unwrap();
                drop(socket.read_to_end(&mut Vec::new()).await);
            }
            Self::NativeGet => {
                let consistency = Consistency::Linearizable;
                let get = Request::Get(GetRequest { key, revision: None, consistency });
                drop(execute(address, [get]).await);
            }
            Self::NativeSwap => drop(execute(address, [put_if_absent("k")]).await),
        }
    }
}

/// The value is larger than the buffers of a socket.
async fn start_with_large_value() -> Cluster {
    let mut cluster = start(1).await;
    cluster.wait_for_agreement().await;
    cluster.client().await.put("k", vec![b'v'; 8 * MIB]).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn clients_that_do_not_read_hold_up_only_large_responses() {
    let cluster = start_with_large_value().await;
    let (kv, endpoint) = (cluster.client().await, cluster.endpoint(node(1)));
    let (etcd, small) = (Channel::connect(&endpoint).await.unwrap(), Bytes::from("small"));
    for stalled in [
        Stalled::Grpc,
        Stalled::GrpcWatch,
        Stalled::Http("POST /v3/kv/range", r#"{"key":"aw=="}"#),
        Stalled::Http("POST /v3/watch", r#"{"create_request":{"key":"aw==","start_revision":1}}"#),
        Stalled::Http("GET /api/key?key=k", ""),
        Stalled::NativeGet,
        Stalled::NativeSwap,
    ] {
        let mut clients = JoinSet::from_iter([(); 40].map(|()| stalled.run(endpoint.clone())));
        wait_for_reserved(&cluster, node(1), |bytes| bytes > 32 * MIB).await;
        for _ in 0..20 {
            kv.put("small", vec![b's'; 10_000]).await.unwrap();
            assert!(kv.get("small").await.unwrap().is_some());
            for load in [Load::Get, Load::FailedSwap, Load::Delete] {
                assert_eq!(load.send(&etcd, &small).await.unwrap().len(), 1, "{stalled:?}");
            }
        }
        check_peak(&cluster, &format!("{stalled:?}"));
        clients.shutdown().await;
        wait_for_reserved(&cluster, node(1), |bytes| bytes == 0).await;
        wait_for_release(&cluster, node(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn clients_that_do_not_read_lose_their_memory_to_others() {
    let cluster = start_with_large_value().await;
    let endpoint = cluster.endpoint(node(1));
    let kv = cluster.client().await;
    kv.put("large", vec![b'l'; 8 * MIB]).await.unwrap();
    kv.put("medium", vec![b'm'; 10_000]).await.unwrap();
    let stalled = [Stalled::Grpc, Stalled::NativeGet].into_iter().cycle().take(6);
    let _clients = JoinSet::from_iter(stalled.map(|it| it.run(endpoint.clone())));
    wait_for_reserved(&cluster, node(1), |bytes| bytes > 48 * MIB).await;

    // The delete is applied before its response turns out not to fit. It outlasts the usual timeout, and a compaction.
    let etcd = Channel::connect(&endpoint).await.unwrap();
    let compact = async {
        let is_deleted = async || match kv.count(prefix("k")).await.unwrap().count {
            0 => Ok(()),
            _ => Err("the key exists".to_owned()),
        };
        wait_until(WAIT_LIMIT, is_deleted).await.unwrap();
        let request = CompactionRequest { revision: 5, physical: false };
        etcd.ask::<HeaderResponse>("etcdserverpb.KV/Compact", &request).await.unwrap();
        execute(&endpoint, ["medium", "large"].map(put_if_absent)).await.unwrap()
    };
    let key = Bytes::from("k");
    let delete = tokio::time::timeout(Duration::from_secs(100), Load::Delete.send(&etcd, &key));
    let (deleted, refused) = tokio::join!(delete, compact);
    assert_eq!(deleted.unwrap().unwrap()[0].value.len(), 8 * MIB);
    let size = |response| match response {
        Ok(Response::Refused { current: Some(current), .. }) => Ok(current.value.len()),
        other => Err(other),
    };
    assert_eq!(Vec::from_iter(refused.into_iter().map(size)), [Ok(10_000), Ok(8 * MIB)]);
    wait_for_reserved(&cluster, node(1), |bytes| bytes < 48 * MIB).await;
}
