//! Snapshot transfer: the thread that drives the source and the receiver, the service for other nodes, and the task
//! that fetches from them.
//!
//! ```text
//!  other nodes ──► SnapshotService ──► ┌─ thread ─────────┐ ◄── jobs ── consensus
//!                       (paced)        │ SnapshotSource   │ ──► news ──► consensus
//!  other nodes ◄── SnapshotFetcher ◄── │ SnapshotReceiver │ ──► flush ─► apply thread
//!                                      └──────────────────┘
//! ```
//!
//! The thread may block on the disk, a flush or consensus. This only delays nodes that fetch a snapshot.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use kv_replica::{
    ApplyJob, ConsensusInput, SnapshotJob, SnapshotNews,
    snapshot::{Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver, SnapshotSource},
};
use parking_lot::Mutex;
use raft_core::{FetchId, NodeId};
use raft_rpc::{
    ConnectOptions, Connector, Purpose, SnapshotAsk, SnapshotPart, SnapshotRefusal, Snapshots,
    SnapshotsClient, connect_snapshots, context_for,
};
use tarpc::context::Context;
use tokio::sync::{mpsc, oneshot};

use crate::{
    base::{
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    cluster::ClusterHandle,
    handle::{ConsensusHandle, pending::Waiter, work::Work},
    telemetry::{Telemetry, metrics::Metrics},
};

const LOG_TARGET: &str = "kv_server::server::snapshots";

/// The time that a peer may take to create a snapshot, which includes a flush.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a peer may take to read a chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// An idle connection is closed after this time.
const CONNECTION_IDLE: Duration = Duration::from_secs(1);
/// The limit on requests in flight per connection. A receiver has one, and a second one after it restarts a transfer.
pub(crate) const SNAPSHOT_REQUESTS_MAX: usize = 4;
/// The minimum number of chunks per second, so that other traffic can interleave.
const CHUNKS_PER_SECOND: u64 = 32;

/// The response to a peer's snapshot request.
type FetchResult = Result<SnapshotPart, SnapshotRefusal>;

/// The input of the snapshot thread.
#[derive(Debug)]
pub(crate) enum SnapshotWork {
    /// A job from consensus.
    Job(SnapshotJob),
    /// A peer's response to a request of the receiver.
    Response(SnapshotAnswer),
    /// A peer's request.
    Request { request: SnapshotAsk, reply: oneshot::Sender<FetchResult> },
}

/// The thread that drives the snapshot source and receiver.
pub(crate) struct SnapshotThread {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) inbox: Arc<Inbox<SnapshotWork>>,
    pub(crate) apply: Arc<Inbox<ApplyJob<Waiter>>>,
    pub(crate) requests: mpsc::Sender<SnapshotQuestion>,
    pub(crate) source: SnapshotSource,
    pub(crate) receiver: SnapshotReceiver,
    /// The current fetch and its start time.
    pub(crate) fetching: Option<(FetchId, Instant)>,
}

impl SnapshotThread {
    /// Runs until the inbox is closed.
    pub(crate) fn run(mut self) {
        let clock = self.local.clock;
        let mut taken = Vec::new();
        loop {
            let due = self.source.deadline().and_then(|due| clock.instant(due));
            if self.inbox.take(&mut taken, due) == Taken::Closed {
                return;
            }
            for work in taken.drain(..) {
                match work {
                    SnapshotWork::Job(job) => {
                        if let SnapshotJob::Fetch { id, .. } = job {
                            self.fetching = Some((id, Instant::now()));
                        }
                        let received = self.receiver.handle(job);
                        self.dispatch(received);
                    }
                    SnapshotWork::Response(answer) => {
                        let received = self.receiver.answer(answer);
                        self.dispatch(received);
                    }
                    SnapshotWork::Request { request, reply } => {
                        let response = self.serve(request);
                        // The caller may have given up.
                        drop(reply.send(response));
                    }
                }
            }
            self.source.expire(clock.now());
        }
    }

    fn serve(&mut self, request: SnapshotAsk) -> FetchResult {
        let clock = self.local.clock;
        if self.source.has_to_make(clock.now(), &request) {
            self.make().inspect_err(|refusal| {
                tracing::warn!(target: LOG_TARGET, %refusal, "cannot make a snapshot");
            })?;
        }
        self.source.answer(clock.now(), request).inspect_err(|refusal| match refusal {
            SnapshotRefusal::Damaged { .. } => {
                tracing::error!(target: LOG_TARGET, %refusal, "cannot send a snapshot");
            }
            SnapshotRefusal::NotNow { .. } | SnapshotRefusal::Unknown { .. } => {
                tracing::debug!(target: LOG_TARGET, %refusal, "cannot send a snapshot chunk");
            }
        })
    }

    /// Creates a snapshot of the current applied state.
    fn make(&mut self) -> Result<(), SnapshotRefusal> {
        let started = Instant::now();
        let applied = self.source.applied();
        self.apply.push(ApplyJob::Flush);
        self.source.wait_for_tables(applied)?;
        let inbox = &self.consensus.queue;
        let made = self.source.make(self.local.clock.now(), |index| {
            let (reply, answer) = oneshot::channel();
            inbox.push(Work::SnapshotMeta { index, reply });
            answer.blocking_recv().ok().flatten()
        })?;
        tracing::info!(target: LOG_TARGET, index = made.index.0,
            tables = made.tables,
            bytes = made.bytes,
            took_ms = millis(started),
            "snapshot made"
        );
        Ok(())
    }

    fn dispatch(&mut self, received: Received) {
        let Received { question: request, news } = received;
        if let Some(request) = request
            && self.requests.try_send(request).is_err()
        {
            // The node is stopping, or the task is busy with outdated requests. Consensus retries.
            let result = Err("the request could not be sent".to_owned());
            self.inbox.push(SnapshotWork::Response(SnapshotAnswer { id: request.id, result }));
        }
        let Some(news) = news else { return };
        let since = |id| match self.fetching {
            Some((fetching, since)) if fetching == id => millis(since),
            Some(_) | None => 0,
        };
        match &news {
            SnapshotNews::Progress { at, .. } => {
                tracing::debug!(target: LOG_TARGET, index = at.0, "a snapshot is being received");
            }
            SnapshotNews::Staged { id, meta, bytes } => {
                let (index, took_ms) = (meta.pos.index.0, since(*id));
                self.telemetry.metrics.snapshots_received.add(1);
                self.telemetry.metrics.snapshot_bytes_received.add(*bytes);
                tracing::info!(target: LOG_TARGET, index, bytes, took_ms, "snapshot received");
            }
            SnapshotNews::Failed { reason, .. } => {
                if self.telemetry.refusals.is_new("snapshot", reason) {
                    tracing::warn!(target: LOG_TARGET, %reason, "cannot get a snapshot yet; retrying");
                }
            }
        }
        self.consensus.queue.push(Work::Input(ConsensusInput::Snapshot(news)));
    }
}

fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// A rate limiter that all outgoing snapshots share.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: AtomicU64,
    /// Everything reserved so far will have been sent by then.
    free_at: Mutex<Instant>,
}

impl RateLimiter {
    /// Limits the rate to `bytes_per_second`, which is at least 1.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        let bytes_per_second = AtomicU64::new(bytes_per_second.max(1));
        Self { bytes_per_second, free_at: Mutex::new(Instant::now()) }
    }

    /// Changes the rate.
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Returns the chunk size in bytes.
    fn chunk_bytes(&self) -> u32 {
        u32::try_from((self.rate() / CHUNKS_PER_SECOND).max(4 << 10)).unwrap_or(u32::MAX)
    }

    /// Reserves time for `bytes`. Returns when they will have been sent.
    fn reserve(&self, now: Instant, bytes: usize) -> Instant {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.rate());
        let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let mut free_at = self.free_at.lock();
        *free_at = (*free_at).max(now) + takes;
        *free_at
    }
}

/// The totals of one connection, logged when it closes.
#[derive(Debug)]
struct TransferStats {
    metrics: Arc<Metrics>,
    to: NodeId,
    since: Instant,
    index: AtomicU64,
    bytes: AtomicU64,
}

impl Drop for TransferStats {
    fn drop(&mut self) {
        let (index, bytes) = (*self.index.get_mut(), *self.bytes.get_mut());
        if bytes > 0 {
            self.metrics.snapshots_sent.add(1);
            let took_ms = millis(self.since);
            tracing::info!(target: LOG_TARGET, peer = self.to.get(), index, bytes, took_ms, "snapshot sent");
        }
    }
}

/// The snapshot service for one connection.
#[derive(Clone)]
pub(crate) struct SnapshotService {
    node: u64,
    inbox: Arc<Inbox<SnapshotWork>>,
    rate_limiter: Arc<RateLimiter>,
    sent: Arc<TransferStats>,
}

/// The state that all snapshot connections share.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotServer {
    pub(crate) node: u64,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) inbox: Arc<Inbox<SnapshotWork>>,
    pub(crate) rate_limiter: Arc<RateLimiter>,
}

impl SnapshotServer {
    /// Creates the service for a connection from the peer `to`.
    pub(crate) fn service(&self, to: NodeId) -> SnapshotService {
        let (index, bytes) = (AtomicU64::new(0), AtomicU64::new(0));
        let metrics = Arc::clone(&self.metrics);
        SnapshotService {
            node: self.node,
            inbox: Arc::clone(&self.inbox),
            rate_limiter: Arc::clone(&self.rate_limiter),
            sent: Arc::new(TransferStats { metrics, to, since: Instant::now(), index, bytes }),
        }
    }
}

impl Snapshots for SnapshotService {
    async fn fetch(self, _: Context, mut request: SnapshotAsk) -> FetchResult {
        if let SnapshotAsk::Read { max_bytes, .. } = &mut request {
            *max_bytes = (*max_bytes).min(self.rate_limiter.chunk_bytes());
        }
        let (reply, answer) = oneshot::channel();
        self.inbox.push(SnapshotWork::Request { request, reply });
        let answer = answer.await.unwrap_or_else(|_stopped| {
            let reason = "it is shutting down".to_owned();
            Err(SnapshotRefusal::NotNow { node: self.node, reason })
        });
        match &answer {
            Ok(SnapshotPart::Description(about)) => {
                self.sent.index.store(about.pos.index.0, Ordering::Relaxed);
            }
            Ok(SnapshotPart::Chunk(chunk)) => {
                let len = chunk.bytes.len();
                let due = self.rate_limiter.reserve(Instant::now(), len);
                tokio::time::sleep_until(due.into()).await;
                self.sent.bytes.fetch_add(len as u64, Ordering::Relaxed);
                self.sent.metrics.snapshot_bytes_sent.add(len as u64);
            }
            Err(_refusal) => {}
        }
        answer
    }
}

/// The task that sends the receiver's requests to other nodes.
pub(crate) struct SnapshotFetcher {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) max_frame_bytes: usize,
    pub(crate) requests: mpsc::Receiver<SnapshotQuestion>,
    pub(crate) inbox: Arc<Inbox<SnapshotWork>>,
}

impl SnapshotFetcher {
    /// Runs until the snapshot thread exits.
    pub(crate) async fn run(mut self) {
        let mut next = None;
        let mut open: Option<(NodeId, SnapshotsClient)> = None;
        loop {
            if next.is_none() {
                next = match tokio::time::timeout(CONNECTION_IDLE, self.requests.recv()).await {
                    Ok(request) => request,
                    Err(_idle) => {
                        open = None;
                        self.requests.recv().await
                    }
                };
            }
            let Some(request) = next.take() else { return };
            let client = open.take_if(|(peer, _client)| *peer == request.to);
            let response = send_request(
                &self.cluster,
                &*self.connector,
                self.max_frame_bytes,
                request,
                client,
            );
            let result = tokio::select! {
                result = response => result,
                // The receiver makes one request at a time, so a new one supersedes the previous one.
                newer = self.requests.recv() => {
                    next = newer;
                    if next.is_none() { return }
                    continue;
                }
            };
            let result = result.map(|(part, client)| {
                open = Some((request.to, client));
                part
            });
            self.inbox.push(SnapshotWork::Response(SnapshotAnswer { id: request.id, result }));
        }
    }
}

/// Sends one request, reusing the connection `open` if there is one.
async fn send_request(
    cluster: &ClusterHandle,
    connector: &dyn Connector,
    max_frame_bytes: usize,
    request: SnapshotQuestion,
    open: Option<(NodeId, SnapshotsClient)>,
) -> Result<(SnapshotPart, SnapshotsClient), String> {
    let client = match open {
        Some((_peer, client)) => client,
        None => connect(cluster, connector, max_frame_bytes, request.to).await?,
    };
    let timeout = match request.ask {
        SnapshotAsk::Describe { .. } => DESCRIBE_TIMEOUT,
        SnapshotAsk::Read { .. } => READ_TIMEOUT,
    };
    let answer = client.fetch(context_for(timeout), request.ask).await;
    let answer = answer.map_err(|error| format!("node {} does not answer: {error}", request.to))?;
    answer.map(|part| (part, client)).map_err(|refusal| refusal.to_string())
}

/// Dials a node at any of its known addresses.
async fn connect(
    cluster: &ClusterHandle,
    connector: &dyn Connector,
    max_frame_bytes: usize,
    to: NodeId,
) -> Result<SnapshotsClient, String> {
    let ours = cluster.hello(Purpose::Snapshot);
    let options = ConnectOptions { max_frame_bytes, ..ConnectOptions::default() };
    let peer = cluster.current().peer(to).cloned();
    let mut failure = format!("the address of node {to} is not known");
    for address in peer.into_iter().flat_map(|peer| peer.addresses) {
        match connect_snapshots(connector, &address, &ours, to, &options).await {
            Ok(connection) => {
                drop(tokio::spawn(connection.dispatch));
                return Ok(connection.client);
            }
            Err(error) => failure = error.to_string(),
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_accrues_no_idle_credit() {
        let rate_limiter = RateLimiter::new(1_000_000);
        let start = Instant::now() + Duration::from_secs(60);
        let millis = |due: Instant| due.duration_since(start).as_millis();
        assert_eq!(millis(rate_limiter.reserve(start, 250_000)), 250);
        assert_eq!(millis(rate_limiter.reserve(start, 250_000)), 500, "after the first");
        let later = start + Duration::from_secs(5);
        assert_eq!(millis(rate_limiter.reserve(later, 250_000)), 5_250, "from now on");
        assert_eq!(rate_limiter.chunk_bytes(), 31_250);
    }
}
