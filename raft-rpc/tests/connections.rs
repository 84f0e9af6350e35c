//! End-to-end tests over in-process streams: handshake, refusals, limits, the request loop and the link.
//! They run on tokio's paused clock, so waiting takes no real time.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use kv_types::*;
use kv_types::{LeaseId, Revision};
use raft_core::{Envelope, LogIndex, Message, NodeId, Term, Ticket};
use raft_rpc::*;
use tarpc::context::Context;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{Semaphore, mpsc, watch},
};
use tokio_util::codec::Decoder as _;

use crate::stub::Executes;

const LIMIT: usize = 64 * 1024;
const CLUSTER: ClusterId = ClusterId(0xc1);

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("not zero")
}

fn hello(id: u64, purpose: Purpose) -> Hello {
    Hello::of_node(node(id), CLUSTER, 0, StorageId(id.into()), purpose)
}

fn pair() -> (Io, Io) {
    let (a, b) = tokio::io::duplex(LIMIT);
    (Box::new(a), Box::new(b))
}

/// Performs the listener's side of the handshake as node 1 on `port`.
async fn accept_on(port: Port, mut io: Io) -> Result<Hello, HandshakeError> {
    let ours = hello(1, Purpose::Raft);
    let (received, _version) = handshake::receive(&mut io, &ours, port).await?;
    let refusal = received.check_received(&ours, port).err();
    handshake::answer(&mut io, &Hello { purpose: received.purpose, refusal, ..ours }).await?;
    match refusal {
        Some(refusal) => Err(refusal.into()),
        None => Ok(received),
    }
}

async fn dial_and_accept(ours: Hello, port: Port) -> (HandshakeError, HandshakeError) {
    let (mut a, b) = pair();
    let (dialled, accepted) = tokio::join!(handshake::dial(&mut a, &ours), accept_on(port, b));
    (dialled.expect_err("refused"), accepted.expect_err("refused"))
}

#[tokio::test(start_paused = true)]
async fn mismatched_hellos_are_refused() {
    let other_cluster = Hello { cluster: Some(ClusterId(0xc2)), ..hello(2, Purpose::Raft) };
    let cases = [
        (
            other_cluster,
            Port::Peer,
            "belongs to cluster 000000000000000000000000000000c2, expected 000000000000000000000000000000c1",
        ),
        (
            hello(1, Purpose::Raft),
            Port::Peer,
            "node 1 is this node's own id; two nodes were started with it, or it dials itself",
        ),
        (Hello::of_client(None), Port::Peer, "the peer port takes no client connections"),
        (hello(2, Purpose::Raft), Port::Client, "the client port takes no raft connections"),
        (
            hello(2, Purpose::Snapshot),
            Port::Client,
            "the client port takes no snapshot connections",
        ),
        (
            Hello { generation: 1, ..hello(2, Purpose::Raft) },
            Port::Peer,
            "belongs to generation 1 of the cluster, expected 0",
        ),
        (
            Hello { node: None, ..hello(2, Purpose::Raft) },
            Port::Peer,
            "node 0 is no member of this cluster",
        ),
        (
            Hello::of_client(Some(ClusterId(9))),
            Port::Client,
            "belongs to cluster 00000000000000000000000000000009, expected 000000000000000000000000000000c1",
        ),
    ];
    for (ours, port, text) in cases {
        let (dialled, accepted) = dial_and_accept(ours, port).await;
        assert_eq!(dialled.to_string(), text);
        assert_eq!(accepted.to_string(), text);
    }
}

#[tokio::test(start_paused = true)]
async fn client_learns_the_cluster_id() {
    let (mut a, b) = pair();
    let client = Hello::of_client(None);
    let (dialled, accepted) =
        tokio::join!(handshake::dial(&mut a, &client), accept_on(Port::Client, b));
    assert_eq!(dialled.expect("admitted").0.cluster, Some(CLUSTER));
    assert_eq!(accepted.expect("admitted").purpose, Purpose::Client);
}

#[tokio::test(start_paused = true)]
async fn other_protocols_get_no_response() {
    let cases: [(&[u8], &str); 3] = [
        (
            b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
            "not this protocol: the first bytes announce a handshake of 542393671 bytes, limit is 4096",
        ),
        (
            &[0xff; 64],
            "not this protocol: the first bytes announce a handshake of 4294967295 bytes, limit is 4096",
        ),
        (
            &[12, 0, 0, 0, b'x', b'x', b'x', b'x', b'x', b'x', b'x', b'x', 1, 0, 0, 0],
            "not this protocol: a handshake begins with [78, 78, 78, 78, 78, 78, 78, 78]",
        ),
    ];
    for (bytes, text) in cases {
        let (mut a, b) = pair();
        a.write_all(bytes).await.expect("the buffer has capacity");
        assert_eq!(accept_on(Port::Peer, b).await.expect_err("refused").to_string(), text);
        let mut answer = Vec::new();
        a.read_to_end(&mut answer).await.expect("closed");
        assert!(answer.is_empty(), "responded with {answer:02x?}");
    }
    let (_silent, b) = pair();
    let error = accept_on(Port::Peer, b).await.expect_err("refused");
    assert_eq!(error.to_string(), "no handshake within 1000 ms");
    let (mut a, b) = pair();
    a.write_all(&[8, 0]).await.expect("the buffer has capacity");
    drop(a);
    let error = accept_on(Port::Peer, b).await.expect_err("refused");
    assert_eq!(error.to_string(), "the connection was closed before the handshake was answered");
}

#[test]
fn length_prefix_allocates_no_memory() {
    let mut buffer = BytesMut::with_capacity(64);
    buffer.extend_from_slice(&32_000_000_u32.to_le_bytes());
    buffer.extend_from_slice(&[1; 20]);
    let before = buffer.capacity();
    let decoded =
        ServerCodec::<NativeRequest, NativeResponse>::new(CLIENT_FRAME_BYTES).decode(&mut buffer);
    assert_matches!(decoded, Ok(None), "the frame is not complete: {decoded:?}");
    assert_eq!(buffer.capacity(), before, "memory was allocated before the bytes arrived");
}

/// A service that counts `execute` calls and responds once `gate` grants a permit.
#[derive(Clone)]
struct Gated {
    gate: Arc<Semaphore>,
    started: Arc<AtomicUsize>,
    order: mpsc::Sender<u32>,
    response_bytes: usize,
}

type Responses = BoxFuture<'static, Vec<Outcome<Response>>>;

impl Gated {
    async fn execute(self, batch: Vec<TimedRequest>) -> Vec<Result<Response, Fault>> {
        self.started.fetch_add(1, Ordering::Relaxed);
        self.order.try_send(batch[0].timeout_ms).expect("the channel is large enough");
        self.gate.acquire().await.expect("never closed").forget();
        let value = Bytes::from(vec![0; self.response_bytes]);
        let item = KeyValue {
            key: Bytes::new(),
            value,
            create_revision: Revision::ZERO,
            mod_revision: Revision::ZERO,
            version: 0,
            lease: LeaseId::NONE,
        };
        vec![Ok(Response::Value { revision: Revision(1), found: Some(item) })]
    }

    fn serve(self) -> ServeNative<Executes<impl FnOnce(Vec<TimedRequest>) -> Responses + Clone>> {
        Executes(move |batch| self.execute(batch).boxed()).serve()
    }
}

fn timed(number: u32) -> Vec<TimedRequest> {
    let get = GetRequest {
        key: Bytes::from_static(b"k"),
        revision: None,
        consistency: Consistency::Linearizable,
    };
    vec![TimedRequest { timeout_ms: number, request: Request::Get(get) }]
}

fn overloaded(request: &NativeRequest) -> Option<NativeResponse> {
    let NativeRequest::Execute { batch } = request else { return None };
    Some(NativeResponse::Execute(vec![
        Err(Fault::Overloaded { node: node(1), retry_after_ms: 5 });
        batch.len()
    ]))
}

struct Fixture {
    client: NativeClient,
    gate: Arc<Semaphore>,
    started: Arc<AtomicUsize>,
    order: mpsc::Receiver<u32>,
    served: tokio::task::JoinHandle<Result<(), FrameError>>,
    stop: tokio::sync::oneshot::Sender<()>,
}

fn start(in_flight_max: usize, response_bytes: usize) -> Fixture {
    let version = NEWEST_VERSION;
    let (a, b) = pair();
    let (order_sender, order) = mpsc::channel(64);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let (gate, started) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
    let handler = Gated {
        gate: Arc::clone(&gate),
        started: Arc::clone(&started),
        order: order_sender,
        response_bytes,
    };
    let served = kv_runtime::spawn(async move {
        let stop = async { drop(stopped.await) };
        serve(server_transport(b, version, LIMIT), handler.serve(), in_flight_max, overloaded, stop)
            .await
    });
    let client =
        NativeClient::new(tarpc::client::Config::default(), client_transport(a, version, LIMIT))
            .spawn();
    Fixture { client, gate, started, order, served, stop }
}

fn soon() -> Context {
    context_for(Duration::from_secs(5))
}

#[tokio::test(start_paused = true)]
async fn handlers_start_in_order_and_overload_is_rejected() {
    let mut fixture = start(4, 1);
    let calls: Vec<_> = (0..6)
        .map(|number| {
            let client = fixture.client.clone();
            async move { client.execute(soon(), timed(number)).await }
        })
        .collect();
    let responses = kv_runtime::spawn(futures::future::join_all(calls));
    for number in 0..4 {
        assert_eq!(fixture.order.recv().await, Some(number), "in order");
    }
    fixture.gate.add_permits(4);
    let responses = responses.await.expect("no panic");
    let refused = responses
        .iter()
        .filter(|answer| {
            matches!(answer.as_deref(), Ok([Err(Fault::Overloaded { retry_after_ms: 5, .. })]))
        })
        .count();
    assert_eq!(refused, 2, "four wait, two are refused: {responses:?}");
    assert_eq!(fixture.started.load(Ordering::Relaxed), 4, "rejected requests never start");
}

#[tokio::test(start_paused = true)]
async fn handlers_outlive_deadline_and_shutdown() {
    let mut fixture = start(4, 1);
    let context = context_for(Duration::from_millis(10));
    let client = fixture.client.clone();
    let late = kv_runtime::spawn(async move { client.execute(context, timed(1)).await });
    assert_eq!(fixture.order.recv().await, Some(1));
    let answer = late.await.expect("no panic");
    assert_matches!(answer, Err(tarpc::client::RpcError::DeadlineExceeded));
    fixture.stop.send(()).expect("it serves");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!fixture.served.is_finished(), "the handler is waited for");
    fixture.gate.add_permits(1);
    fixture.served.await.expect("no panic").expect("a clean end");
    assert_eq!(fixture.gate.available_permits(), 0, "the handler ran to its end");
}

#[tokio::test(start_paused = true)]
async fn oversized_response_fails_only_its_call() {
    let fixture = start(4, LIMIT);
    fixture.gate.add_permits(1);
    let answer = fixture.client.execute(soon(), timed(1)).await;
    let Err(tarpc::client::RpcError::Server(error)) = &answer else {
        panic!("expected a failure: {answer:?}")
    };
    assert!(error.detail.contains("does not fit a frame of 65536 bytes"), "{error}");
    fixture.client.ping(soon()).await.expect("the connection stays usable");
}

#[tokio::test(start_paused = true)]
async fn oversized_request_fails_only_its_call() {
    let fixture = start(4, 1);
    let mut batch = timed(1);
    if let Request::Get(get) = &mut batch[0].request {
        get.key = Bytes::from(vec![0; LIMIT]);
    }
    let answer = fixture.client.execute(soon(), batch).await;
    assert_matches!(answer, Err(tarpc::client::RpcError::Send(_)));
    fixture.client.ping(soon()).await.expect("the connection stays usable");
}

#[tokio::test(start_paused = true)]
async fn invalid_frames_close_the_connection() {
    let cases: [(Vec<u8>, &str); 3] = [
        (
            u32::MAX.to_le_bytes().to_vec(),
            "a frame of 4294967295 bytes is announced, limit is 65536",
        ),
        ([&9_u32.to_le_bytes()[..], &[77; 9]].concat(), "77 is no kind of frame here"),
        ([&16_u32.to_le_bytes()[..], &[1; 8], &[0xff; 8]].concat(), "cannot be read"),
    ];
    for (bytes, text) in cases {
        let (mut a, b) = pair();
        let (order, _kept) = mpsc::channel(1);
        let handler = Gated {
            gate: Arc::new(Semaphore::new(0)),
            started: Arc::default(),
            order,
            response_bytes: 0,
        };
        let served = serve(
            server_transport(b, NEWEST_VERSION, LIMIT),
            handler.serve(),
            4,
            overloaded,
            std::future::pending(),
        );
        a.write_all(&bytes).await.expect("the buffer has capacity");
        let error = served.await.expect_err("refused").to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn delayed_responses_flush_on_probe_or_timeout() {
    let (mut a, b) = pair();
    let (sink, _delivered) = mpsc::channel(64);
    let accepted = AcceptedPeer { io: b, max_frame_bytes: LIMIT, on_congestion: || {} };
    let served = kv_runtime::spawn(serve_peer(accepted, Recorder(sink), std::future::pending()));
    // An empty batch: kind, id, time left, variant 0, no messages, and whether it is a probe.
    let request = |is_probe: bool| {
        [16, 0, 0, 0, 1, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, is_probe.into()]
    };
    const RESPONSE_BYTES: usize = 4 + 9 + 1;
    let started = tokio::time::Instant::now();
    let mut responses = [0; 3 * RESPONSE_BYTES];
    for is_probe in [false, false, true] {
        a.write_all(&request(is_probe)).await.expect("the buffer has capacity");
    }
    a.read_exact(&mut responses).await.expect("answered");
    assert_eq!(started.elapsed(), Duration::ZERO, "the response to the probe flushes the others");
    a.write_all(&request(false)).await.expect("the buffer has capacity");
    a.read_exact(&mut responses[..RESPONSE_BYTES]).await.expect("answered");
    let waited = started.elapsed().as_millis();
    assert!((400..=402).contains(&waited), "held back for {waited} ms");
    served.abort();
}

/// A peer that records what is delivered.
#[derive(Clone)]
struct Recorder(mpsc::Sender<Vec<Envelope>>);

impl Peer for Recorder {
    async fn deliver(self, _: Context, batch: Vec<Envelope>) {
        self.0.send(batch).await.expect("the test reads");
    }
}

struct Owner {
    broken: mpsc::Sender<NodeId>,
    known: StorageId,
    address: watch::Sender<Option<String>>,
}

impl Owner {
    /// Creates the owner of a link to node 2 with storage id `known`, and a receiver of disconnect events.
    fn new(known: u128) -> (Arc<Self>, mpsc::Receiver<NodeId>) {
        let (broken, disconnects) = mpsc::channel(8);
        let address = watch::Sender::new(None);
        (Arc::new(Self { broken, known: StorageId(known), address }), disconnects)
    }
}

impl LinkOwner for Owner {
    fn hello(&self) -> Hello {
        Hello { address: self.address.borrow().clone(), ..hello(1, Purpose::Raft) }
    }

    fn outdated<'a>(&'a self, said: &'a Hello) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut address = self.address.subscribe();
            address.wait_for(|now| *now != said.address).await.expect("the owner lives");
        })
    }

    fn admit<'a>(&'a self, answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>> {
        let found = answer.storage;
        Box::pin(async move {
            match found {
                Some(found) if found != self.known => {
                    Err(Refusal::Storage { found: found.0, expected: self.known.0 }.into())
                }
                Some(_) | None => Ok(()),
            }
        })
    }

    fn broken(&self, peer: NodeId) {
        self.broken.try_send(peer).expect("the test reads");
    }

    fn refused(&self, _peer: NodeId, _refusal: Refusal) {}
}

fn message(number: u64) -> Envelope {
    let msg = Message::ReadIndexReply { id: Ticket(number), index: LogIndex(number) };
    Envelope { from: node(1), to: node(2), term: Term(1), msg }
}

/// Accepts one connection as `id` and serves it until dropped.
async fn accept_as(
    id: u64,
    listener: &mut InProcessListener,
    sink: mpsc::Sender<Vec<Envelope>>,
) -> tokio::task::JoinHandle<()> {
    let mut io = listener.accept().await.expect("the connector lives");
    let ours = hello(id, Purpose::Raft);
    let (received, version) =
        handshake::receive(&mut io, &ours, Port::Peer).await.expect("a hello");
    handshake::answer(&mut io, &Hello { purpose: received.purpose, ..ours }).await.expect("sent");
    kv_runtime::spawn(async move {
        let transport = server_transport(io, version, LIMIT);
        let overloaded = |_: &PeerRequest| Some(PeerResponse::Delivered);
        drop(
            serve(transport, Recorder(sink).serve(), 64, overloaded, std::future::pending()).await,
        );
    })
}

async fn until(watch: &mut watch::Receiver<LinkStatus>, connected: bool) -> LinkStatus {
    watch
        .wait_for(|status| {
            status.connected == connected && (connected || status.last_error.is_some())
        })
        .await
        .expect("the link lives")
        .clone()
}

#[tokio::test(start_paused = true)]
async fn link_redials_and_preserves_order() {
    let connector = InProcessConnector::default();
    let (owner, mut broken) = Owner::new(2);
    let (link, task) = Link::new(
        node(2),
        "peer-2".to_owned(),
        Arc::new(connector.clone()),
        owner,
        LinkOptions::new(LIMIT),
        7,
    );
    let running = kv_runtime::spawn(task.run());
    let mut watch = link.watch();

    let status = until(&mut watch, false).await;
    assert_eq!(
        status.last_error.as_deref(),
        Some("cannot connect to peer-2: no listener in this process")
    );
    assert_eq!(
        (status.changes, link.send(vec![message(0)])),
        (0, Err(Dropped)),
        "a broken link drops batches"
    );

    let mut listener = connector.listen("peer-2").await;
    let (sink, mut delivered) = mpsc::channel(64);
    let server = accept_as(2, &mut listener, sink.clone()).await;
    assert_eq!(until(&mut watch, true).await.changes, 1);
    for number in 1..=20 {
        link.send(vec![message(number)]).expect("connected");
    }
    let mut got = Vec::new();
    while got.len() < 20 {
        got.extend(delivered.recv().await.expect("delivered"));
    }
    assert_eq!(got, (1..=20).map(message).collect::<Vec<_>>());

    server.abort();
    let status = until(&mut watch, false).await;
    assert_eq!(status.changes, 2);
    assert_eq!(broken.recv().await, Some(node(2)), "the owner is notified");

    let _server = accept_as(2, &mut listener, sink).await;
    assert_eq!(until(&mut watch, true).await.changes, 3);
    link.send(vec![message(21)]).expect("connected");
    assert_eq!(
        delivered.recv().await,
        Some(vec![message(21)]),
        "nothing of the old connection is left"
    );
    drop(link);
    running.await.expect("the task ends with its last link");
}

#[tokio::test(start_paused = true)]
async fn link_reconnects_when_its_address_changes() {
    let connector = InProcessConnector::default();
    let mut listener = connector.listen("peer-2").await;
    let (owner, _broken) = Owner::new(2);
    let (_link, task) = Link::new(
        node(2),
        "peer-2".to_owned(),
        Arc::new(connector),
        Arc::<Owner>::clone(&owner),
        LinkOptions::new(LIMIT),
        7,
    );
    drop(kv_runtime::spawn(task.run()));
    let mut greeted = async || {
        let mut io = listener.accept().await.expect("the connector lives");
        let ours = hello(2, Purpose::Raft);
        let (theirs, _version) =
            handshake::receive(&mut io, &ours, Port::Peer).await.expect("a hello");
        handshake::answer(&mut io, &ours).await.expect("sent");
        (theirs.address, io)
    };
    let (address, _first) = greeted().await;
    assert_eq!(address, None);
    owner.address.send_replace(Some("peer-1".to_owned()));
    let (address, _second) = greeted().await;
    assert_eq!(address.as_deref(), Some("peer-1"));
}

#[tokio::test(start_paused = true)]
async fn link_rejects_wrong_node_or_storage() {
    for (answers_as, known, text) in [
        (3, 3, "peer-2: node 3 answers, expected node 2"),
        (
            2,
            0xbad,
            "peer-2: storage id is 00000000000000000000000000000002, known is 00000000000000000000000000000bad; a node whose data was lost needs a new id",
        ),
    ] {
        let connector = InProcessConnector::default();
        let mut listener = connector.listen("peer-2").await;
        let (owner, _broken) = Owner::new(known);
        let (link, task) = Link::new(
            node(2),
            "peer-2".to_owned(),
            Arc::new(connector),
            owner,
            LinkOptions::new(LIMIT),
            7,
        );
        let running = kv_runtime::spawn(task.run());
        let (sink, _kept_too) = mpsc::channel(1);
        let _server = accept_as(answers_as, &mut listener, sink).await;
        let status = until(&mut link.watch(), false).await;
        assert_eq!(status.last_error.as_deref(), Some(text));
        assert_eq!(status.changes, 0, "it never counted as connected");
        running.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn silent_peer_breaks_link_and_full_queue_drops() {
    let connector = InProcessConnector::default();
    let mut listener = connector.listen("peer-2").await;
    let (owner, mut broken) = Owner::new(2);
    let mut options = LinkOptions::new(LIMIT);
    (options.queue_batches, options.in_flight_max) = (2, 1);
    let (link, task) =
        Link::new(node(2), "peer-2".to_owned(), Arc::new(connector), owner, options, 7);
    let _running = kv_runtime::spawn(task.run());
    // Complete the handshake, then stop reading.
    let mut io = listener.accept().await.expect("dialled");
    let ours = hello(2, Purpose::Raft);
    handshake::receive(&mut io, &ours, Port::Peer).await.expect("a hello");
    handshake::answer(&mut io, &ours).await.expect("sent");
    let mut watch = link.watch();
    until(&mut watch, true).await;
    link.send(vec![message(0)]).expect("connected");
    tokio::time::sleep(Duration::from_millis(1)).await; // let the only call slot take it
    let taken = (1..10).take_while(|number| link.send(vec![message(*number)]).is_ok()).count();
    assert_eq!(taken, 2, "the queue has two slots");
    let status = until(&mut watch, false).await;
    assert_eq!(status.last_error.as_deref(), Some("no answer within 2000 ms"));
    assert_eq!(broken.recv().await, Some(node(2)));

    let (sink, mut delivered) = mpsc::channel(64);
    let _server = accept_as(2, &mut listener, sink).await;
    until(&mut watch, true).await;
    link.send(vec![message(99)]).expect("connected");
    let first = delivered.recv().await.expect("delivered");
    assert_eq!(first, vec![message(99)], "batches queued for the old connection are dropped");
}
