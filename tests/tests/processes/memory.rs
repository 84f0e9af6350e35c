//! A node stays within its memory under loads that once exhausted it, while another client keeps writing.
//!
//! By default, the loads and the budget are a quarter of their full size. With `FULL_LOAD=1`, the budget is the one that a
//! process limit of 512 MiB implies, and the node's peak resident memory must stay below that limit.

use std::fs;

use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{
        RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
        WatchRequest, WatchResponse, Watching,
    },
};
use futures::{StreamExt as _, future::join_all, stream};
use kv_client::{Client, Credentials, Revision, admin::Secret, prefix, transaction::put};
use tests::{
    cluster::{Cluster, node},
    process::wait_for,
    programs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    net::TcpStream,
};

const MIB: usize = 1 << 20;
/// The memory of an idle node, rounded up.
pub(crate) const IDLE_BYTES: usize = 96 * MIB;
const WATCH: &str = "etcdserverpb.Watch/Watch";
const RESOURCE_EXHAUSTED: Option<i32> = Some(8);

fn scaled(full: usize) -> usize {
    if std::env::var_os("FULL_LOAD").is_some() { full } else { full / 4 }
}

/// Returns a size from a node's `/proc/PID/status`.
pub(crate) fn status_bytes(cluster: &Cluster, id: u64, field: &str) -> usize {
    let status =
        fs::read_to_string(format!("/proc/{}/status", cluster.process(node(id)).id())).unwrap();
    let size = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    size.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
}

struct Node {
    cluster: Cluster,
    writer: Client,
}

impl Node {
    async fn start() -> Self {
        let mut cluster = Cluster::new(programs!(), 1).await;
        let size = |full: usize| format!("{}MiB", scaled(full));
        cluster.set_extra_arguments(&[
            "--limits-client-memory",
            &size(128),
            "--storage-memtable",
            &size(64),
            "--storage-block-cache",
            &size(128),
        ]);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        Self { writer: cluster.client().await, cluster }
    }

    /// Runs a load next to a writer, and checks the peak memory while the load's result is still alive.
    async fn survives<T>(&self, name: &str, load: impl Future<Output = T>) -> T {
        let write = async || self.writer.put("other", "value").await.unwrap();
        let writes = async {
            loop {
                write().await;
            }
        };
        let result = tokio::select! {
            result = load => result,
            never = writes => never,
        };
        write().await;
        let peak = status_bytes(&self.cluster, 1, "VmHWM:");
        println!("{name}: {} MiB", peak / MIB);
        assert!(peak < IDLE_BYTES + scaled(512 * MIB - IDLE_BYTES), "{name}: {} MiB", peak / MIB);
        result
    }

    async fn etcd(&self) -> Channel {
        Channel::connect(&self.cluster.endpoint(node(1))).await.unwrap()
    }

    /// Sends a JSON request without its last `missing` bytes.
    async fn post(&self, path: &str, body: &str, missing: usize) -> TcpStream {
        let mut stream = TcpStream::connect(self.cluster.endpoint(node(1))).await.unwrap();
        let length = body.len() + missing;
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        // The node closes the connection if it rejects the request early.
        drop(stream.write_all(request.as_bytes()).await);
        stream
    }

    /// Returns the status and size of the response to a JSON range request.
    async fn list(&self, body: &str) -> (String, u64) {
        let (mut stream, mut head) = (self.post("kv/range", body, 0).await, [0; 12]);
        stream.read_exact(&mut head).await.unwrap();
        (
            String::from_utf8_lossy(&head[9..]).into_owned(),
            copy(&mut stream, &mut sink()).await.unwrap(),
        )
    }
}

fn watch(key: usize) -> WatchRequest {
    let create = WatchCreateRequest { key: key.to_string().into(), ..Default::default() };
    WatchRequest { request: Some(Watching::Create(create)) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn listings_take_turns_or_are_rejected() {
    let (node, value) = (Node::start().await, Bytes::from(vec![b'v'; 100_000]));
    for number in 0..scaled(2_000) {
        let prefix = if number < scaled(600) { "a" } else { "b" };
        node.writer.put(format!("{prefix}{number}"), value.clone()).await.unwrap();
    }
    let request = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let list = async || {
        node.etcd()
            .await
            .ask::<RangeResponse>("etcdserverpb.KV/Range", &request)
            .await
            .map(|it| it.kvs.len())
    };
    let listed = node.survives("gRPC listings", join_all([(); 8].map(|()| list()))).await;
    assert!(listed.iter().any(Result::is_ok), "{listed:?}");
    for result in listed {
        assert!(
            result
                .as_ref()
                .map_or_else(|error| error.code == RESOURCE_EXHAUSTED, |keys| *keys == scaled(600)),
            "{result:?}"
        );
    }

    let list = || node.list(r#"{"key":"YQ==","range_end":"Yg=="}"#);
    let listed = node.survives("JSON listings", join_all([(); 8].map(|()| list()))).await;
    let is_complete =
        |(status, bytes): &(String, u64)| status == "200" && *bytes > scaled(80_000_000) as u64;
    assert!(
        listed.iter().any(is_complete) && listed.iter().all(|it| is_complete(it) || it.0 == "429"),
        "{listed:?}"
    );

    let all = node.list(r#"{"key":"YQ==","range_end":"Yw=="}"#);
    assert_eq!(node.survives("a listing over the budget", all).await.0, "429");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_and_bloated_transactions_are_rejected() {
    let node = Node::start().await;
    let body = format!(r#"{{"key":"YQ==","value":"{}"#, "A".repeat(1_900_000));
    let uploads =
        stream::iter(0..scaled(600)).then(|_| node.post("kv/put", &body, 2)).collect::<Vec<_>>();
    drop(node.survives("stalled uploads", uploads).await);

    let (etcd, txn) = (
        node.etcd().await,
        TxnRequest { success: vec![RequestOp::default(); 400_000], ..Default::default() },
    );
    let rejected = node
        .survives(
            "a transaction of empty operations",
            etcd.ask::<TxnResponse>("etcdserverpb.KV/Txn", &txn),
        )
        .await;
    assert!(rejected.unwrap_err().message.contains("too many"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn streams_and_watches_are_bounded() {
    let node = Node::start().await;
    let etcd = node.etcd().await;
    let open = async |key| {
        let mut responses = etcd
            .stream::<WatchResponse>(WATCH, stream::iter([watch(key)]).chain(stream::pending()))
            .await
            .unwrap();
        let created = responses.next().await;
        (created.map(|it| !it.unwrap().canceled).map_err(|error| error.code), responses)
    };
    let streams = node
        .survives(
            "streams",
            stream::iter(0..scaled(25_000)).map(open).buffered(64).collect::<Vec<_>>(),
        )
        .await;
    assert_eq!((&streams[0].0, &streams.last().unwrap().0), (&Ok(true), &Err(RESOURCE_EXHAUSTED)));
    drop((streams, node));

    let node = Node::start().await;
    let count = scaled(250_000);
    let mut responses = node
        .etcd()
        .await
        .stream::<WatchResponse>(WATCH, stream::iter(0..count).map(watch))
        .await
        .unwrap();
    let created = async {
        let mut created = 0;
        for _ in 0..count {
            let response = responses.next().await.unwrap().unwrap();
            assert!(
                !response.canceled || response.cancel_reason.contains("limits.client-memory"),
                "{response:?}"
            );
            created += usize::from(!response.canceled);
        }
        created
    };
    let created = node.survives("watches", created).await;
    assert!((scaled(10_000)..count).contains(&created), "{created}");
    drop(responses);

    let body = r#"{"create_request":{"key":"YQ=="}}"#.repeat(scaled(90_000));
    let stalled = async || {
        let mut stream = node.post("watch", &body, 0).await;
        stream.read_u8().await.map(|_| stream)
    };
    node.survives("JSON watch bodies", join_all([stalled(), stalled()])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_logins_are_bounded() {
    let mut node = Node::start().await;
    let access = node.writer.access();
    access.add_user("ci", Secret::Key("key".to_owned())).await.unwrap();
    access.grant("ci", "root").await.unwrap();
    let builder = Client::builder().endpoints([node.cluster.endpoint(self::node(1))]);
    node.writer = builder.credentials(Credentials::password("ci", "key")).connect().await.unwrap();
    node.writer.access().enable().await.unwrap();
    let logins = async {
        for round in 0..scaled(160) {
            // A verified password would need no hash, and the same wrong one would be throttled.
            let body = format!(r#"{{"name":"user{round}","password":"correct horse"}}"#);
            let login = || node.post("auth/authenticate", &body, 0);
            let _abandoned = join_all([(); 8].map(|()| login())).await;
            // The node starts on them during this round trip.
            node.writer.put("paced", "value").await.unwrap();
        }
    };
    node.survives("abandoned logins", logins).await;
}

/// Checks resident memory, as a cgroup does. `ulimit -d` would also count address space that the allocator reserves and
/// never touches, which varies by 100 MiB with the scheduling of threads.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn small_nodes_store_and_delete_more_than_their_memory() {
    const KEYS: u64 = 3_500;
    let mut cluster = Cluster::new(programs!(), 3).await;
    let arguments =
        "--memory 128MiB --storage-memtable 8MiB --storage-block-cache 8MiB --network-threads 1";
    cluster.set_extra_arguments(&Vec::from_iter(arguments.split(' ')));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (client, value) = (cluster.client().await, Bytes::from(vec![b'v'; 100_000]));
    let put = async |key| drop(client.put(format!("k/{key}"), value.clone()).await.unwrap());
    stream::iter(0..KEYS).for_each_concurrent(16, put).await;
    client.delete(prefix("k/")).await.unwrap();
    assert_eq!(cluster.wait_for_equal_states().await.revision, Revision(KEYS + 2));
    let peaks = [1, 2, 3].map(|id| status_bytes(&cluster, id, "VmHWM:") / MIB);
    assert!(peaks.iter().all(|&peak| peak < 200), "{peaks:?} MiB for 350 MB of data");
}

#[tokio::test(flavor = "multi_thread")]
async fn smallest_node_has_room_for_the_largest_transaction_and_its_events() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--memory", "128MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    let items = || (0..16).map(|it| (format!("k/{it}"), kv_test_client::value(1_040_000)));
    for (key, value) in items() {
        client.put(key, value).await.unwrap();
    }
    let create = WatchCreateRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    let requests = stream::iter([WatchRequest { request: Some(Watching::Create(create)) }]);
    let etcd = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
    let mut responses =
        etcd.stream::<WatchResponse>(WATCH, requests.chain(stream::pending())).await.unwrap();
    assert!(responses.next().await.unwrap().unwrap().created);

    let puts = items().map(|(key, value)| put(key, value));
    client.txn().then(puts).commit().await.unwrap();
    let mut events = 0;
    while events < 16 {
        events += responses.next().await.unwrap().unwrap().events.len();
    }
    // Without the program's code. It is about 117 MiB, and a flush that coincides may add a tenth.
    let heap = status_bytes(&cluster, 1, "VmHWM:") - status_bytes(&cluster, 1, "RssFile:");
    assert!(heap < 140 * MIB, "{} MiB", heap / MIB);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_idle_node_returns_its_caches() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&[
        "--memory",
        "1GiB",
        "--storage-memtable",
        "2MiB",
        "--storage-flush-idle",
        "2s",
    ]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (client, value) = (cluster.client().await, Bytes::from(vec![b'v'; 100_000]));
    for number in 0..900 {
        client.put(number.to_string(), value.clone()).await.unwrap();
    }
    for number in 0..900 {
        assert!(client.get(number.to_string()).await.unwrap().is_some());
    }
    let heap = || status_bytes(&cluster, 1, "RssAnon:");
    let loaded = heap();
    wait_for("the cache of 90 MB to be freed", || (heap() + 50 * MIB < loaded).then_some(()));
}
