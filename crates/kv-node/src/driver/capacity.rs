//! [`Capacity`]: how full a node is, and the thread that frees the space of compacted history.
//!
//! Every node reclaims its own space after it has applied a compaction. The fuller it is, the less garbage justifies rewriting
//! a table, so routine compactions of a large store write little.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use kv_config::operations::LiveOperations;
use kv_replica::{
    DISK_REPORT_LIFETIME, DiskReport, RESUME_PERCENT, Relief, Space, Urgency, Usage, WARN_PERCENT,
    is_over_quota,
};
use kv_state::{DATA, StateReader, jobs::ApplyJob};
use kv_telemetry::jobs::BackgroundJob;
use kv_types::Revision;
use lsm_store::Store;
use parking_lot::Mutex;
use raft_core::LogIndex;
use tokio::{sync::watch, time::Instant};

use crate::{
    base::local::LocalNode,
    dispatch::dispatcher::Dispatcher,
    driver::{apply::ApplyQueue, idle::IdleCaches},
    read::gate::ReadGate,
};

const LOG_TARGET: &str = "kv_server::server::capacity";

const POLL: Duration = Duration::from_millis(200);
const FLUSH_POLL: Duration = Duration::from_millis(20);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an urgent pass waits for the readers of compacted history.
const READER_WAIT: Duration = Duration::from_secs(1);
/// Between passes that are not urgent, the thread rests this many times as long as the last pass took, and at least `REST_MIN`.
const REST_FACTOR: u32 = 10;
const REST_MIN: Duration = Duration::from_secs(2);
/// Time for the result of a pass to reach consensus: disks are measured periodically, and followers finish a little later.
const SETTLING: Duration = Duration::from_millis(1_500);
/// Data takes more space in a memtable than in a table, so near the quota memtables are kept below this fraction of it.
const MEMTABLE_DIVISOR: u64 = 16;
/// Smaller memtables are not worth a table.
const MEMTABLE_BYTES_MIN: u64 = 64 << 10;

/// The state that the reclaiming thread shares with the rest of the node.
#[derive(Debug)]
pub struct Capacity {
    state: StateReader,
    operations: LiveOperations,
    /// The last significant measurement of the disk.
    pub(crate) disk: watch::Sender<Option<Space>>,
    /// The log has no entries on disk up to this index, as of its last purge.
    pub purged: watch::Sender<LogIndex>,
    /// The early compaction that the retention allows, as of the last step of consensus.
    pub(crate) relief: Mutex<Relief>,
    reclaimed: Mutex<Reclaimed>,
    /// The size of the tombstones at the compaction revision, as of the last pass. They are exempt from the quota: only a
    /// compaction at a later revision frees them, and a store that rejects writes may never reach one.
    kept_deletes: AtomicU64,
    /// Whether consensus has seen the quota exceeded, and not yet the usage at which writes resume.
    was_over_quota: AtomicBool,
    /// The number of defragmentations requested since the start.
    requests: AtomicU64,
    defragmented: watch::Sender<Defragmented>,
}

/// The newest compaction that a pass has followed.
#[derive(Clone, Copy, Debug)]
struct Reclaimed {
    revision: Revision,
    at: Option<Instant>,
}

/// The result of the last defragmentation, which served all requests up to `request`.
#[derive(Debug, Default)]
struct Defragmented {
    request: u64,
    error: Option<String>,
    /// The compacted revision that a reader still needed.
    pinned: Option<Revision>,
}

#[derive(Debug, thiserror::Error)]
enum ReclaimError {
    #[error("the memtable could not be flushed: the disk is full or slow")]
    Flush,
    #[error(transparent)]
    Engine(lsm_store::Error),
}

impl Capacity {
    pub(crate) fn new(state: StateReader, operations: LiveOperations) -> Self {
        let capacity = Self {
            state,
            operations,
            disk: watch::Sender::default(),
            purged: watch::Sender::default(),
            relief: Mutex::default(),
            reclaimed: Mutex::new(Reclaimed { revision: Revision::FIRST, at: None }),
            kept_deletes: AtomicU64::new(0),
            was_over_quota: AtomicBool::new(false),
            requests: AtomicU64::new(0),
            defragmented: watch::Sender::default(),
        };
        // Before the apply thread can raise the feature level.
        capacity.limit_conversion();
        capacity
    }

    /// Keeps the conversion to blob files, which may enlarge the data, below the alarm for the quota.
    fn limit_conversion(&self) {
        let quota = self.operations.load().quota_bytes;
        let limit = (quota > 0).then_some(quota / 100 * WARN_PERCENT);
        // The next poll tries again, and the engine reports any failure other than a full disk.
        drop(self.state.engine().set_conversion_limit(limit));
    }

    /// Measures the data. Takes no lock and does no I/O.
    pub fn usage(&self) -> Usage {
        let size = self.state.engine().size();
        // Freeing space must not itself fill the quota.
        let exempt = self.kept_deletes.load(Ordering::Acquire) + size.relocated;
        Usage::new(size.total().saturating_sub(exempt), self.operations.load().quota_bytes)
    }

    /// Measures the data only if there is a quota: consensus calls this in every iteration.
    pub(crate) fn limited_usage(&self) -> Usage {
        let usage =
            if self.operations.load().quota_bytes == 0 { Usage::default() } else { self.usage() };
        let was_over_quota = self.was_over_quota.load(Ordering::Relaxed);
        self.was_over_quota.store(is_over_quota(usage, was_over_quota), Ordering::Relaxed);
        usage
    }

    /// Returns whether the compaction at `revision` may still free space.
    pub(crate) fn is_reclaiming(&self, revision: Revision) -> bool {
        let reclaimed = *self.reclaimed.lock();
        revision > reclaimed.revision || reclaimed.at.is_some_and(|at| at.elapsed() < SETTLING)
    }

    /// Frees the space of all compacted history, and waits for that. Never completes once the node is stopping. Returns the
    /// revision from which a reader has kept the history, if one has.
    ///
    /// # Errors
    /// Returns why the engine has failed.
    pub async fn defragment(&self) -> Result<Option<Revision>, String> {
        let request = self.requests.fetch_add(1, Ordering::AcqRel) + 1;
        let mut results = self.defragmented.subscribe();
        let done = results.wait_for(|done| done.request >= request).await;
        let done = done.map_err(|closed| closed.to_string())?;
        done.error.clone().map_or(Ok(done.pinned), Err)
    }

    fn urgency(&self) -> Urgency {
        if self.requests.load(Ordering::Acquire) > self.defragmented.borrow().request {
            return Urgency::Requested;
        }
        self.urgency_of_usage()
    }

    /// Returns whether writes are rejected for lack of space, or are close to it.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_full() || self.usage().exceeds(RESUME_PERCENT)
    }

    /// Returns whether writes are rejected for lack of space.
    pub(crate) fn is_full(&self) -> bool {
        self.urgency_of_usage() == Urgency::Full
    }

    fn urgency_of_usage(&self) -> Urgency {
        let usage = self.usage();
        let is_over_quota = is_over_quota(usage, self.was_over_quota.load(Ordering::Relaxed));
        Urgency::of(usage, is_over_quota, *self.disk.borrow())
    }
}

/// The reclaiming thread.
pub(crate) struct Reclaimer<'a> {
    local: &'a LocalNode,
    capacity: &'a Capacity,
    gate: &'a ReadGate,
    apply: &'a ApplyQueue,
    /// The lowest urgency since the last pass began. A higher one starts a pass at once.
    urgency: Urgency,
    /// Whether the last pass failed, or a reader still needed compacted history.
    must_retry: bool,
    /// The compacted revision that a reader still needed in the last pass.
    pinned: Option<Revision>,
    has_failed: bool,
    rests_until: Instant,
}

impl<'a> Reclaimer<'a> {
    /// Runs until the node stops. It also frees the caches after `idle_timeout` without load.
    pub(crate) fn run(
        local: &'a LocalNode,
        capacity: &'a Capacity,
        gate: &'a ReadGate,
        apply: &'a ApplyQueue,
        idle_timeout: Duration,
    ) {
        let (urgency, rests_until) = (Urgency::Routine, Instant::now());
        let mut this = Self {
            local,
            capacity,
            gate,
            apply,
            urgency,
            must_retry: false,
            pinned: None,
            has_failed: false,
            rests_until,
        };
        let mut caches = IdleCaches::new(idle_timeout);
        while !local.lifecycle.has_ended_within(POLL) {
            capacity.limit_conversion();
            this.poll();
            caches.poll(&capacity.state, Instant::now());
        }
    }

    fn poll(&mut self) {
        let capacity = self.capacity;
        let request = capacity.requests.load(Ordering::Acquire);
        let is_requested = request > capacity.defragmented.borrow().request;
        // A backup may hold the floor below the compaction revision.
        let floor = Revision(capacity.state.engine().floor(DATA).0).max(Revision::FIRST);
        let revision = self.gate.applied().oldest_revision.min(floor);
        let is_compacted = revision > capacity.reclaimed.lock().revision;
        let (urgency, usage, store) =
            (capacity.urgency(), capacity.usage(), capacity.state.engine());
        let is_bloated = usage.exceeds(WARN_PERCENT)
            && store.size().memtables > MEMTABLE_BYTES_MIN.max(usage.quota / MEMTABLE_DIVISOR);
        let is_tight = capacity.is_tight();
        let is_released = || self.pinned.is_some_and(|pinned| oldest_needed(&store) > pinned);
        let is_urgent =
            is_requested || urgency > self.urgency || is_tight && (is_compacted || is_released());
        self.urgency = self.urgency.min(urgency);
        let is_wanted = is_compacted || self.must_retry;
        if !(is_urgent || is_wanted && Instant::now() >= self.rests_until) {
            if is_bloated {
                // The engine reports a failed flush and retries it.
                drop(self.flush(&store));
            }
            return;
        }

        capacity.state.forget_backlog();
        let size = store.size().total();
        let flushed =
            if is_requested || is_wanted || is_bloated { self.flush(&store) } else { Ok(()) };
        let flushed_at = Instant::now();
        let find_reader = || Some(oldest_needed(&store)).filter(|oldest| *oldest < revision);
        let mut pinned = find_reader();
        // If space is tight, the holds of clients are about to be revoked.
        while (is_requested || is_tight)
            && pinned.is_some()
            && flushed_at.elapsed() < READER_WAIT
            && !self.local.lifecycle.has_ended_within(FLUSH_POLL)
        {
            pinned = find_reader();
        }
        self.pinned = pinned;
        // Remembered, because the urgency may fall again before the pass has returned.
        let was_cancelled = Cell::new(false);
        let is_cancelled = || {
            let is_superseded = self.local.lifecycle.is_stopping()
                || capacity.urgency() > urgency
                || self.is_replaced(&store);
            was_cancelled.set(was_cancelled.get() || is_superseded);
            was_cancelled.get()
        };
        // Also after a failed flush, which may have lacked the very space that this frees.
        let result = urgency
            .reclaim(&store, || capacity.urgency(), is_cancelled)
            .map_err(ReclaimError::Engine)
            .and(flushed);
        // A snapshot closes the engine some time before its successor is published.
        if is_cancelled() || matches!(result, Err(ReclaimError::Engine(lsm_store::Error::Closed))) {
            (self.urgency, self.must_retry) = (urgency, true);
            return;
        }
        let measured = store
            .kept_deletes_bytes(DATA)
            .map(|bytes| capacity.kept_deletes.store(bytes, Ordering::Release));
        let result = result.and(measured.map_err(ReclaimError::Engine));
        self.log(&result, size.saturating_sub(store.size().total()), urgency);
        (self.urgency, self.has_failed) = (urgency.min(Urgency::Full), result.is_err());
        self.must_retry = pinned.is_some() || self.has_failed;
        self.rests_until = Instant::now() + REST_MIN.max(flushed_at.elapsed() * REST_FACTOR);
        if is_compacted {
            *capacity.reclaimed.lock() = Reclaimed { revision, at: Some(Instant::now()) };
        }
        if is_requested {
            let error = result.err().map(|error| error.to_string());
            capacity.defragmented.send_replace(Defragmented { request, error, pinned });
        }
    }

    /// Returns whether a snapshot has replaced `store`, which then never flushes again.
    fn is_replaced(&self, store: &Store) -> bool {
        !std::ptr::eq(store, Arc::as_ptr(&self.capacity.state.engine()))
    }

    /// Flushes through the apply thread, which has to write the sessions first.
    fn flush(&self, store: &Store) -> Result<(), ReclaimError> {
        let index = store.visible_position().index;
        self.apply.push(ApplyJob::Flush);
        // Polled: the apply thread of a failed node never gets to the job, and a full disk may need `reclaim` first.
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let failures = store.metrics().job_failures;
        while store.durable_position().index < index && !self.is_replaced(store) {
            let has_failed = store.waits_for_space() || store.metrics().job_failures > failures;
            if has_failed
                || Instant::now() >= deadline
                || self.local.lifecycle.has_ended_within(FLUSH_POLL)
            {
                return Err(ReclaimError::Flush);
            }
        }
        Ok(())
    }

    fn log(&self, result: &Result<(), ReclaimError>, bytes: u64, urgency: Urgency) {
        let node = self.local.node();
        self.local.jobs.record(BackgroundJob::Reclaim, result);
        match result {
            Ok(()) if bytes > 0 && urgency >= Urgency::Full => {
                tracing::info!(target: LOG_TARGET, node = node.get(), bytes, "space reclaimed")
            }
            Ok(()) => {}
            Err(_) if self.has_failed => {}
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, node = node.get(), %error, "cannot reclaim space; retrying")
            }
        }
    }
}

/// Returns the oldest revision that the engine has to keep readable.
fn oldest_needed(store: &Store) -> Revision {
    let metrics = store.metrics();
    let view = metrics.partitions.get(usize::from(DATA.0)).and_then(|data| data.oldest_view);
    Revision(store.floor(DATA).0.min(view.unwrap_or(u64::MAX))).max(Revision::FIRST)
}

/// Sends the leader a [`DiskReport`] periodically while the disk is full. Afterwards it reports free space until the earlier reports
/// have expired, since any one can be lost.
pub(crate) async fn report_disk(capacity: Arc<Capacity>, dispatcher: Arc<Dispatcher>) {
    let local = &dispatcher.local;
    let mut measurements = capacity.disk.subscribe();
    let mut expires_at = Instant::now();
    loop {
        let (latest, now) = (*measurements.borrow_and_update(), Instant::now());
        if latest.is_some_and(|space| space.is_full) {
            expires_at = now + DISK_REPORT_LIFETIME;
        }
        if let Some(space) = latest.filter(|_| now < expires_at) {
            dispatcher.propose_internal(DiskReport::new(local.id, space).encode(), expires_at);
        }
        kv_runtime::select! {
            () = local.lifecycle.winding_down() => return,
            _changed = measurements.changed() => {}
            () = tokio::time::sleep(DiskReport::INTERVAL), if now < expires_at => {}
        }
    }
}
