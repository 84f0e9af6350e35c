//! Snapshot transfer: the thread that drives the source and the receiver, and the service for other nodes.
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
    time::Duration,
};

use kv_replica::{
    ReplicaInput, SnapshotJob, SnapshotNews,
    snapshot::{Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver, SnapshotSource},
};
use kv_state::jobs::ApplyJob;
use kv_telemetry::{Telemetry, jobs::BackgroundJob, metrics::Metrics};
use kv_types::{SnapshotAsk, SnapshotPart, SnapshotRefusal};
use parking_lot::Mutex;
use raft_core::{FetchId, LogIndex, NodeId};
use raft_rpc::Snapshots;
use tarpc::context::Context;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use crate::{
    base::{
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    driver::apply::ApplyQueue,
    driver::capacity::Capacity,
    handle::{ConsensusHandle, work::Work},
};

const LOG_TARGET: &str = "kv_server::server::snapshots";

/// The interval at which the free disk space is checked while there is a snapshot on disk.
const SPACE_POLL: Duration = Duration::from_secs(1);
/// The limit on requests in flight per connection. A receiver has one, and a second one after it restarts a transfer.
pub(crate) const SNAPSHOT_REQUESTS_MAX: usize = 4;
/// The minimum number of chunks per second, so that other traffic can interleave.
const CHUNKS_PER_SECOND: u64 = 32;
/// The idle time that counts towards the next chunks. A transfer has one chunk in flight, so the time to read, verify and write
/// it would otherwise come on top of the time that the rate allows.
const BURST: Duration = Duration::from_millis(250);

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
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) inbox: Arc<Inbox<SnapshotWork>>,
    pub(crate) apply: Arc<ApplyQueue>,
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
        let mut space_check_at = clock.now();
        loop {
            let due = self.source.deadline().and_then(|due| clock.instant(due.min(space_check_at)));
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
            let now = clock.now();
            self.source.expire(now);
            if space_check_at <= now {
                space_check_at = now.after(SPACE_POLL);
                if self.capacity.disk.borrow().is_some_and(|disk| disk.is_short) {
                    self.source.release_space(now);
                }
            }
        }
    }

    fn serve(&mut self, request: SnapshotAsk) -> FetchResult {
        let clock = self.local.clock;
        if self.source.has_to_make(clock.now(), &request) {
            let made = self.make();
            self.local.jobs.record(BackgroundJob::Snapshot, &made);
            made.inspect_err(|refusal| {
                if self.telemetry.refusals.is_new("snapshot source", &refusal.to_string()) {
                    tracing::warn!(target: LOG_TARGET, %refusal, "cannot make a snapshot");
                }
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
        self.source.check_undamaged()?;
        let applied = self.source.applied();
        self.apply.push(ApplyJob::Flush);
        self.wait_for_tables(applied)?;
        let inbox = &self.consensus.queue;
        let made = self.source.make(self.local.clock.now(), |index| {
            let (reply, answer) = oneshot::channel();
            inbox.push(Work::SnapshotMeta { index, reply });
            kv_runtime::block_on(answer).ok().flatten()
        })?;
        inbox.push(ReplicaInput::SnapshotMade(made).into());
        tracing::info!(target: LOG_TARGET, index = made.index.0,
            tables = made.tables,
            bytes = made.bytes,
            took_ms = millis(started),
            "snapshot made"
        );
        Ok(())
    }

    /// Waits for the flush of everything up to `index`.
    fn wait_for_tables(&self, index: LogIndex) -> Result<(), SnapshotRefusal> {
        const SIMULATED_WAIT: Duration = Duration::from_secs(5);
        let since = Instant::now();
        // A simulated engine has no threads and cannot wait, although the apply thread may be slow to reach the flush.
        loop {
            kv_runtime::thread::yield_now();
            let flushed = self.source.wait_for_tables(index);
            if flushed.is_ok() || !kv_runtime::is_simulated() || since.elapsed() >= SIMULATED_WAIT {
                return flushed;
            }
        }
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
        if let Some(bytes) = self.receiver.remaining_bytes() {
            self.telemetry.progress.lock().snapshot_lacks(bytes);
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
                self.telemetry.progress.lock().snapshot_received();
                self.telemetry.metrics.snapshots_received.add(1);
                self.telemetry.metrics.snapshot_bytes_received.add(*bytes);
                tracing::info!(target: LOG_TARGET, index, bytes, took_ms, "snapshot received");
            }
            SnapshotNews::Failed { reason, .. } => {
                self.telemetry.progress.lock().snapshot_failed();
                if self.telemetry.refusals.is_new("snapshot", reason) {
                    tracing::warn!(target: LOG_TARGET, %reason, "cannot get a snapshot yet; retrying");
                }
            }
        }
        self.consensus.queue.push(ReplicaInput::Snapshot(news).into());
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
        *free_at = (*free_at).max(now.checked_sub(BURST).unwrap_or(now)) + takes;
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
    node: NodeId,
    inbox: Arc<Inbox<SnapshotWork>>,
    rate_limiter: Arc<RateLimiter>,
    sent: Arc<TransferStats>,
}

/// The state that all snapshot connections share.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotServer {
    pub(crate) node: NodeId,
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
                tokio::time::sleep_until(due).await;
                self.sent.bytes.fetch_add(len as u64, Ordering::Relaxed);
                self.sent.metrics.snapshot_bytes_sent.add(len as u64);
            }
            Err(_refusal) => {}
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_accrues_one_burst_of_idle_credit() {
        let rate_limiter = RateLimiter::new(1_000_000);
        let start = Instant::now() + Duration::from_secs(60);
        let millis = |due: Instant| due.duration_since(start).as_millis();
        assert_eq!(millis(rate_limiter.reserve(start, 500_000)), 250);
        assert_eq!(millis(rate_limiter.reserve(start, 250_000)), 500, "after the first");
        let later = start + Duration::from_secs(5);
        assert_eq!(millis(rate_limiter.reserve(later, 500_000)), 5_250, "from now on");
        assert_eq!(rate_limiter.chunk_bytes(), 31_250);
    }

    #[test]
    fn work_between_chunks_does_not_lower_the_rate() {
        let rate_limiter = RateLimiter::new(64 << 20);
        let start = Instant::now() + Duration::from_secs(60);
        let end = (0..6_400).fold(start, |now, chunk| {
            // Each table is verified before its first chunk.
            let now = now + Duration::from_millis(if chunk % 64 == 0 { 200 } else { 10 });
            rate_limiter.reserve(now, 1 << 20).max(now)
        });
        assert_eq!((end - start).as_secs_f64().round(), 100.0);
    }
}
