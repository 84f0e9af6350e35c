//! Links and calls over a simulated path with limited bandwidth and an unlimited buffer. The clock is paused, so all
//! times are exact.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::NEWEST_VERSION;
use parking_lot::Mutex;
use raft_core::{
    Body, Entry, Envelope, LogIndex, LogPos, Message, Micros, NodeId, ProbeId, ReadSeq, Term,
};
use raft_rpc::*;
use tarpc::context::Context;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::stub::Echoes;

const MIB: usize = 1 << 20;
const LIMIT: usize = 17 * MIB;
/// Bandwidths in bytes per second: 2 Mbit/s, 1 Gbit/s, and a path that delivers nothing.
const SLOW: u64 = 250_000;
const FAST: u64 = 125_000_000;
const DEAD: u64 = 0;
const HEARTBEAT: Duration = Duration::from_millis(50);

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

fn hello(id: u64) -> Hello {
    Hello::of_node(node(id), ClusterId(1), 0, StorageId(id.into()), Purpose::Raft)
}

/// The time at which a queue will be empty.
type Queue = Arc<Mutex<Instant>>;

/// Copies one direction of a connection with the given bandwidth and delay.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bandwidth: Arc<AtomicU64>,
    delay: Duration,
    queue: Queue,
    packets: Arc<AtomicU64>,
) {
    let (sender, mut buffer) = mpsc::channel(1 << 20);
    let send = async move {
        let mut packet = [0; 1_500];
        while let Ok(len @ 1..) = from.read(&mut packet).await {
            packets.fetch_add(1, Ordering::Relaxed);
            let nanos = len as u64 * 1_000_000_000;
            let Some(nanos) = nanos.checked_div(bandwidth.load(Ordering::Relaxed)) else {
                continue;
            };
            let free_at = queue.lock().max(Instant::now()) + Duration::from_nanos(nanos);
            *queue.lock() = free_at;
            sender.send((free_at + delay, packet[..len].to_vec())).await.unwrap();
        }
    };
    let deliver = async {
        while let Some((due, packet)) = buffer.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            drop(to.write_all(&packet).await);
        }
    };
    tokio::join!(send, deliver);
}

/// Node 2, behind a path.
#[derive(Clone, Debug)]
struct Remote {
    bandwidth: Arc<AtomicU64>,
    delay: Duration,
    /// One queue for all connections and both directions.
    shared: Option<Queue>,
    /// The dialler's term.
    term: Arc<AtomicU64>,
    delivered: mpsc::Sender<Envelope>,
    /// The congestion reports of the dialler and of the listener.
    congestion: Arc<[AtomicU64; 2]>,
    round_trips: Arc<Mutex<Vec<Duration>>>,
    /// The packets towards the listener, and those back.
    packets: [Arc<AtomicU64>; 2],
}

impl Connector for Remote {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let ((ours, near), (far, theirs)) = (tokio::io::duplex(MIB), tokio::io::duplex(MIB));
        let (near, far) = (tokio::io::split(near), tokio::io::split(far));
        let queue = || self.shared.clone().unwrap_or_else(|| Arc::new(Instant::now().into()));
        let [sent, returned] = self.packets.clone();
        kv_runtime::spawn(carry(
            near.0,
            far.1,
            Arc::clone(&self.bandwidth),
            self.delay,
            queue(),
            sent,
        ));
        kv_runtime::spawn(carry(
            far.0,
            near.1,
            Arc::clone(&self.bandwidth),
            self.delay,
            queue(),
            returned,
        ));
        kv_runtime::spawn(self.clone().accept(Box::new(theirs)));
        Box::pin(async { Ok(Box::new(ours) as Io) })
    }
}

impl Remote {
    fn new(bandwidth: u64, delay_ms: u64) -> (Self, mpsc::Receiver<Envelope>) {
        let (delivered, receiver) = mpsc::channel(1 << 16);
        let (bandwidth, delay) = (Arc::new(bandwidth.into()), Duration::from_millis(delay_ms));
        (
            Self {
                bandwidth,
                delay,
                delivered,
                shared: None,
                term: Arc::default(),
                congestion: Arc::default(),
                round_trips: Arc::default(),
                packets: Default::default(),
            },
            receiver,
        )
    }

    async fn accept(self, mut io: Io) {
        let ours = hello(2);
        let Ok((theirs, version)) = handshake::receive(&mut io, &ours, Port::Peer).await else {
            return;
        };
        handshake::answer(&mut io, &Hello { purpose: theirs.purpose, ..ours }).await.unwrap();
        let never = std::future::pending();
        if theirs.purpose == Purpose::Forward {
            let transport = server_transport(io, version, LIMIT);
            return drop(serve(transport, Echoes.serve(), 64, |_| None, never).await);
        }
        let congestion = Arc::clone(&self.congestion);
        let on_congestion = move || {
            congestion[1].fetch_add(1, Ordering::Relaxed);
        };
        let accepted = AcceptedPeer { io, max_frame_bytes: LIMIT, on_congestion };
        drop(serve_peer(accepted, self, never).await);
    }

    async fn link(&self) -> Link {
        let (this, options) = (Arc::new(self.clone()), LinkOptions::new(LIMIT));
        let (link, task) = Link::new(node(2), "2".to_owned(), this.clone(), this, options, 7);
        kv_runtime::spawn(task.run());
        link.watch().wait_for(|status| status.connected).await.unwrap();
        link
    }
}

impl Peer for Remote {
    async fn deliver(self, _: Context, batch: Vec<Envelope>) {
        batch.into_iter().for_each(|message| self.delivered.try_send(message).unwrap());
    }
}

impl LinkOwner for Remote {
    fn hello(&self) -> Hello {
        hello(1)
    }

    fn admit<'a>(&'a self, _answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>> {
        Box::pin(async { Ok(()) })
    }

    fn broken(&self, _peer: NodeId) {}

    fn congested(&self, _peer: NodeId) {
        self.congestion[0].fetch_add(1, Ordering::Relaxed);
    }

    fn round_trip(&self, _peer: NodeId, took: Duration) {
        self.round_trips.lock().push(took);
    }

    fn is_past(&self, term: Term) -> bool {
        term.0 < self.term.load(Ordering::Relaxed)
    }

    fn refused(&self, _peer: NodeId, _refusal: Refusal) {}
}

fn noise(len: usize) -> Bytes {
    (0..=250).cycle().take(len).collect()
}

/// Returns an append with the entry after `prev`, or a heartbeat if `bytes` is 0.
fn append(prev: u64, bytes: usize, sent_at: Duration) -> Envelope {
    let pos = |index| LogPos { term: Term(1), index: LogIndex(index) };
    let entry =
        (bytes > 0).then(|| Entry { pos: pos(prev + 1), body: Body::Command(noise(bytes)) });
    let msg = Message::Append {
        prev: pos(prev),
        entries: entry.into_iter().collect(),
        commit: LogIndex(0),
        probe: ProbeId(2),
        sent_at: Micros(0).after(sent_at),
        read: ReadSeq(0),
    };
    Envelope { from: node(1), to: node(2), term: Term(1), msg }
}

/// Sends entries of the given sizes, and heartbeats until they have arrived in order. Returns the time that this took,
/// and the longest delay of a heartbeat.
async fn replicate(
    link: &Link,
    delivered: &mut mpsc::Receiver<Envelope>,
    sizes: &[usize],
) -> (Duration, Duration) {
    let began = Instant::now();
    let appends = (1..).zip(sizes).map(|(prev, bytes)| append(prev, *bytes, Duration::ZERO));
    let appends: Vec<_> = appends.collect();
    link.send(appends.clone()).unwrap();
    let (mut heartbeats, mut longest) = (tokio::time::interval(HEARTBEAT), Duration::ZERO);
    let mut missing = appends.iter();
    while missing.len() > 0 {
        tokio::select! {
            _ = heartbeats.tick() => drop(link.send(vec![append(1, 0, began.elapsed())])),
            Some(message) = delivered.recv() => {
                if let Message::Append { entries, sent_at, .. } = &message.msg && entries.is_empty() {
                    longest = longest.max(Micros(0).after(began.elapsed()).since(*sent_at));
                } else {
                    assert!(Some(&message) == missing.next(), "out of order, or changed");
                }
            }
        }
        assert_eq!(link.status().changes, 1, "{:?}", link.status().last_error);
    }
    (began.elapsed(), longest)
}

/// Returns the time that `bytes` take at full `bandwidth`.
fn ideal(bytes: usize, bandwidth: u64) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / bandwidth)
}

#[tokio::test(start_paused = true)]
async fn slow_link_is_filled_without_delaying_heartbeats() {
    for (sizes, delay_ms) in [(vec![16 * MIB, 10], 1), (vec![20_000; 64], 1), (vec![MIB; 2], 20)] {
        let (remote, mut delivered) = Remote::new(SLOW, delay_ms);
        let (took, longest) = replicate(&remote.link().await, &mut delivered, &sizes).await;
        assert!(took < ideal(sizes.iter().sum(), SLOW) * 11 / 10, "{sizes:?} take {took:?}");
        assert!(longest < Duration::from_millis(200), "a heartbeat took {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_that_queue_behind_data_do_not_inflate_the_window() {
    let shared = Some(Arc::new(Mutex::new(Instant::now())));
    let mut links = Vec::new();
    for _ in 0..2 {
        let (remote, delivered) = Remote::new(SLOW, 1);
        links.push((Remote { shared: shared.clone(), ..remote }.link().await, delivered));
    }
    let transfers =
        links.iter_mut().map(|(link, delivered)| replicate(link, delivered, &[4 * MIB]));
    for (took, longest) in futures::future::join_all(transfers).await {
        assert!(took < ideal(8 * MIB, SLOW) * 12 / 10, "it takes {took:?}");
        assert!(longest < Duration::from_millis(300), "a heartbeat took {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_fast_link_is_not_held_back() {
    let (remote, mut delivered) = Remote::new(FAST, 40);
    let link = remote.link().await;
    let (cold, _) = replicate(&link, &mut delivered, &[MIB; 16]).await;
    assert!(cold < Duration::from_millis(80) * 14, "slow start takes {cold:?}");
    sleep(Duration::from_secs(5)).await;
    let (warm, _) = replicate(&link, &mut delivered, &[MIB; 4]).await;
    assert!(warm < ideal(4 * MIB, FAST) + Duration::from_millis(45), "after a pause: {warm:?}");
}

#[tokio::test(start_paused = true)]
async fn delayed_responses_never_close_the_window() {
    for (interval_ms, measured) in [(1, 9), (100, 8)] {
        let (remote, mut delivered) = Remote::new(FAST, 20);
        let (link, began) = (remote.link().await, Instant::now());
        let mut calls = tokio::time::interval(Duration::from_millis(interval_ms));
        while began.elapsed() < Duration::from_secs(3) {
            tokio::select! {
                _ = calls.tick() => link.send(vec![append(1, 0, began.elapsed())]).unwrap(),
                Some(message) = delivered.recv() => {
                    let Message::Append { sent_at, .. } = message.msg else { unreachable!() };
                    let took = Micros(0).after(began.elapsed()).since(sent_at);
                    assert!(took.as_millis() <= 22, "{took:?}");
                }
            }
        }
        let round_trips = remote.round_trips.lock();
        assert_eq!(round_trips.len(), measured, "every {interval_ms} ms");
        assert!(
            round_trips.iter().all(|it| (40..=44).contains(&it.as_millis())),
            "{round_trips:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn small_messages_cause_few_acknowledgements_and_leave_room_for_a_large_one() {
    // Heartbeats bypass the window, and entries wait for it.
    for (bytes, returned_max) in [(0, 40), (500, 100)] {
        let (remote, mut delivered) = Remote::new(FAST, 1);
        let link = remote.link().await;
        for prev in 2..1_002 {
            link.send(vec![append(prev, bytes, Duration::ZERO)]).unwrap();
            delivered.recv().await.unwrap();
        }
        let returned = remote.packets[1].load(Ordering::Relaxed);
        assert!(returned <= returned_max, "{returned} packets for messages of {bytes} bytes");
        sleep(Duration::from_secs(1)).await;
        let (took, _) = replicate(&link, &mut delivered, &[15 << 10]).await;
        assert!(took <= Duration::from_millis(2), "it took {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn link_that_slows_down_survives_and_reports_congestion() {
    let (remote, mut delivered) = Remote::new(FAST, 1);
    let link = remote.link().await;
    replicate(&link, &mut delivered, &[MIB; 8]).await;
    let reports = || remote.congestion.each_ref().map(|count| count.load(Ordering::Relaxed));
    assert_eq!(reports(), [0, 0], "the link is fast");
    remote.bandwidth.store(SLOW, Ordering::Relaxed);
    let (took, _) = replicate(&link, &mut delivered, &[2 * MIB]).await;
    // Several per election timeout.
    let least = u64::try_from(took.as_millis() / 100).unwrap();
    assert!(reports().iter().all(|count| *count >= least), "{:?} in {took:?}", reports());
}

#[tokio::test(start_paused = true)]
async fn link_that_dies_during_a_transfer_is_closed_in_time() {
    let (remote, _delivered) = Remote::new(SLOW, 1);
    let link = remote.link().await;
    link.send(vec![append(1, 16 * MIB, Duration::ZERO)]).unwrap();
    sleep(Duration::from_secs(10)).await;
    assert!(link.status().connected);
    remote.bandwidth.store(DEAD, Ordering::Relaxed);
    let mut status = link.watch();
    let closed = timeout(Duration::from_millis(2_100), status.wait_for(|it| !it.connected)).await;
    let reason = closed.unwrap().unwrap().last_error.clone();
    assert_eq!(reason.as_deref(), Some("no answer within 2000 ms"));
}

#[tokio::test(start_paused = true)]
async fn entries_of_a_past_term_stop_occupying_the_link() {
    let (remote, mut delivered) = Remote::new(SLOW, 1);
    let link = remote.link().await;
    link.send(vec![append(1, 16 * MIB, Duration::ZERO)]).unwrap();
    sleep(Duration::from_secs(1)).await;
    remote.term.store(2, Ordering::Relaxed);
    sleep(Duration::from_secs(100)).await;
    let current = Envelope { term: Term(2), ..append(1, MIB, Duration::ZERO) };
    link.send(vec![current.clone()]).unwrap();
    assert!(delivered.recv().await == Some(current), "the stale entry has arrived");
    assert_eq!(link.status().changes, 1);
}

#[tokio::test(start_paused = true)]
async fn small_calls_overtake_large_ones_in_both_directions() {
    let (remote, _delivered) = Remote::new(SLOW, 1);
    let (ours, options) = (hello(1), ConnectOptions::default());
    let (connection, _backlog) =
        connect_leader(&remote, "2", &ours, node(2), &options).await.unwrap();
    kv_runtime::spawn(connection.dispatch);
    let call = async |bytes| {
        let response = connection.client.echo(context_for(Duration::from_secs(600)), noise(bytes));
        assert!(response.await.unwrap() == noise(bytes), "changed on the way");
    };
    let small_calls = async {
        loop {
            timeout(Duration::from_millis(250), call(100)).await.expect("it overtakes");
        }
    };
    tokio::select! {
        () = call(4 * MIB) => {}
        () = small_calls => {}
    }
    // These fill the queues of both ends.
    futures::future::join_all([2 * MIB; 6].map(call)).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_fragments_close_the_connection() {
    let fragment =
        |to_follow: u64| [&[10, 0, 0, 0, 5], &to_follow.to_le_bytes()[..], &[0]].concat();
    for (bytes, text) in [(fragment(u64::MAX), "limit is"), (fragment(100), "not continued")] {
        let (mut ours, theirs) = tokio::io::duplex(MIB);
        ours.write_all(&bytes).await.unwrap();
        let transport = server_transport(Box::new(theirs), NEWEST_VERSION, LIMIT);
        let service = Peer::serve(Remote::new(FAST, 0).0);
        let served = serve(transport, service, 1, |_| None, std::future::pending()).await;
        let error = served.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}
