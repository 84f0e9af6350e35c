//! [`StateReader`]: reads of the applied state, from any thread, without waiting for the applier.
//!
//! Each read uses one view of the engine, so its revision and data are consistent, and it holds no lock while it reads.
//! Freshness is up to the caller, which must wait for the required index to be applied *before* it calls.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use kv_types::{
    Backups, Fault, GetRequest, KeyValue, LeaseId, Outcome, Projection, RangeRequest, Response,
    Revision, Threshold,
};
use lsm_store::{Error, IterOptions, LazyIter, SequenceNumber, View};
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId};

use crate::{
    command::txn_view::RangeOp,
    counters::CounterFloors,
    damage,
    jobs::Applied,
    keys::bounds,
    limits::{Limits, PAGE_ITEMS_MAX},
    model::{
        access::LiveAccess,
        backups::BackupTable,
        census::Census,
        live_store::LiveStore,
        partitions::DATA,
        row::{Row, RowHeader, headers_only},
        state::State,
    },
    read::{
        backlog::Backlog, delete_prefetch::Listings, event_cache::EventCache, events::HistoryPin,
        external_sort::Sorter, large_revision::KnownSizes, leases::LeaseView, response_size,
    },
};

/// The cost of an item in addition to its key and value.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 48;

/// The size from which a value is shared with the engine instead of copied.
const SHARED_BYTES: Threshold = Threshold::new("shared value", 4096).at_least(8);

/// An arena that copies many small slices into few allocations.
#[derive(Default)]
struct CopyArena(BytesMut);

impl CopyArena {
    const CHUNK_BYTES: usize = 16 * 1024;

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(Self::CHUNK_BYTES.max(bytes.len()));
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

/// Reads the applied state. Cheap to clone; any number of threads may read at once, without waiting for the applier.
#[derive(Clone, Debug)]
pub struct StateReader {
    pub(crate) node: NodeId,
    store: LiveStore,
    listings: Listings,
    pub(crate) event_cache: EventCache,
    pub(crate) census: Arc<Mutex<Census>>,
    access: LiveAccess,
    pub(crate) page_bytes_max: usize,
    page_items_max: usize,
    /// History that stays readable after a compaction.
    pin: Option<HistoryPin>,
    /// The history before this revision is another store's, so no pin may bridge it.
    pins_from: Arc<AtomicU64>,
    backups: Arc<ArcSwap<BackupTable>>,
    pub(super) stored_ages: Arc<ArcSwap<super::timeline::StoredAges>>,
    /// Whether the compacted history that backups hold is readable.
    reads_held: bool,
    pub(super) backlog: Arc<Backlog>,
    pub(super) known_sizes: Arc<KnownSizes>,
    disk_reserve: Arc<AtomicU64>,
}

/// A view and the revision it shows.
struct At {
    view: View,
    revision: Revision,
}

impl StateReader {
    /// Reads one key at the current or a past revision. This may block on the disk. For consistency, the caller must
    /// first wait for the required [`Applied::index`](crate::jobs::Applied::index) or
    /// [`Applied::revision`](crate::jobs::Applied::revision).
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`, `Storage`.
    pub fn get(&self, request: &GetRequest) -> Outcome<Response> {
        let at = self.at(request.revision)?;
        let found = self.row_in(&at.view, &request.key)?;
        Ok(Response::Value {
            revision: at.revision,
            found: found.map(|row| row.key_value(request.key.clone())),
        })
    }

    /// Like [`get`](Self::get), but returns `None` for a past revision or if the read might block on the disk.
    pub fn get_in_memory(&self, request: &GetRequest) -> Option<Outcome<Response>> {
        if request.revision.is_some() {
            return None;
        }
        let At { view, revision } = self.at(None).ok()?;
        let found = view.get_in_memory(DATA, &request.key)?.ok()?;
        let row = found
            .map(|found| Row::decode(&found.value, Revision(found.sequence.0)))
            .transpose()
            .ok()?;
        let found = row.map(|row| row.key_value(request.key.clone()));
        Some(Ok(Response::Value { revision, found }))
    }

    /// Reads a page of a range, or counts it; otherwise as [`StateReader::get`].
    ///
    /// A page ends at its limit, or when its keys and values exceed the page's byte limit; it holds at
    /// least one item if there is any and the limit is not 0.
    ///
    /// # Errors
    /// As [`StateReader::get`], and `Timeout`.
    pub fn range_until(
        &self,
        request: &RangeRequest,
        deadline: Option<Instant>,
    ) -> Outcome<Response> {
        let At { view, revision } = self.at(request.revision)?;
        let RangeRequest { ref range, limit, reverse, projection, .. } = *request;
        self.page(
            &view,
            revision,
            RangeOp { range, revision: None, limit, reverse, projection },
            deadline,
        )
    }

    /// Returns the first `limit` keys that are attached to a lease, in order.
    ///
    /// # Errors
    /// `Storage`.
    pub fn first_keys_of_lease(&self, lease: LeaseId, limit: usize) -> Result<Vec<Bytes>, Fault> {
        LeaseView::new(self, lease).keys()?.take(limit).collect()
    }

    pub(crate) fn new(
        node: NodeId,
        store: LiveStore,
        event_cache: EventCache,
        access: LiveAccess,
        limits: &Limits,
    ) -> Self {
        Self {
            node,
            listings: Listings::default(),
            census: Arc::new(Mutex::new(Census::new(visible_state(&store.now()).revision))),
            store,
            event_cache,
            access,
            page_bytes_max: limits.page_bytes,
            page_items_max: PAGE_ITEMS_MAX,
            pin: None,
            pins_from: Arc::default(),
            backups: Arc::default(),
            stored_ages: Arc::default(),
            reads_held: false,
            backlog: Arc::default(),
            known_sizes: Arc::default(),
            disk_reserve: Arc::default(),
        }
    }

    /// Returns a reader whose [`past`](Self::past) reaches back to `pin`.
    pub(crate) fn with_pin(&self, pin: Option<HistoryPin>) -> Self {
        Self { pin, ..self.clone() }
    }

    /// Returns a reader that also sees the compacted history that backups hold.
    #[must_use]
    pub fn with_held_history(&self) -> Self {
        Self { reads_held: true, ..self.clone() }
    }

    pub(crate) fn invalidate_pins_before(&self, revision: Revision) {
        self.pins_from.store(revision.0, Ordering::Release);
    }

    pub(crate) fn pins_from(&self) -> Revision {
        Revision(self.pins_from.load(Ordering::Acquire))
    }

    pub(crate) fn publish_backups(&self, backups: &BackupTable) {
        self.backups.store(Arc::new(backups.clone()));
    }

    /// Returns the backups on record, and the incarnation. Does no I/O.
    #[must_use]
    pub fn backups(&self) -> Backups {
        let state = visible_state(&self.store.now());
        self.backups.load().describe(&state)
    }

    /// Returns the Unix time of the last applied entry in milliseconds, according to the leader's clock, if that was logged.
    #[must_use]
    pub fn applied_unix_ms(&self) -> Option<u64> {
        let state = visible_state(&self.store.now());
        state.clock.unix_ms(state.cluster_time_ms)
    }

    /// Returns the values from which the incarnation counts. Does no I/O.
    #[must_use]
    pub fn counter_floors(&self) -> CounterFloors {
        self.backups.load().incarnation.as_ref().map(CounterFloors::of).unwrap_or_default()
    }

    /// Returns the applied users and roles.
    #[inline]
    pub const fn access(&self) -> &LiveAccess {
        &self.access
    }

    /// Returns the listings of large ranges that are about to be deleted.
    pub(crate) const fn listings(&self) -> &Listings {
        &self.listings
    }

    /// Returns a consistent summary of the state that readers currently see.
    #[must_use]
    pub fn applied(&self) -> Applied {
        let store = self.store.now();
        visible_state(&store).applied(LogIndex(store.durable_position().index))
    }

    /// Returns the current engine.
    pub fn engine(&self) -> Arc<lsm_store::Store> {
        Arc::clone(&self.store.now())
    }

    /// Sets the disk space that temporary files must leave free.
    pub fn set_disk_reserve(&self, bytes: u64) {
        self.disk_reserve.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn sorter(&self) -> Sorter<'_> {
        Sorter::new(self.store.home(), self.disk_reserve.load(Ordering::Relaxed))
    }

    /// Frees the cached watch events and table blocks.
    pub fn clear_caches(&self) {
        self.event_cache.clear();
        self.forget_backlog();
        self.store.now().clear_cache();
    }

    /// Reads one page from `view`, which shows `revision`.
    pub(crate) fn page(
        &self,
        view: &View,
        revision: Revision,
        request: RangeOp<'_>,
        deadline: Option<Instant>,
    ) -> Outcome<Response> {
        if request.projection == Projection::Count {
            let count = self.count(view, request.range, request.limit, deadline)?;
            return Ok(Response::Count { revision, count });
        }
        let limit = request.limit.unwrap_or(u64::MAX);
        let mut iter = self.iter(view, request)?;
        let advance = |iter: &mut LazyIter, first: bool| {
            let moved = match (request.reverse, first) {
                (false, true) => iter.seek_to_first(),
                (false, false) => iter.next(),
                (true, true) => iter.seek_to_last(),
                (true, false) => iter.prev(),
            };
            moved.map_err(|error| self.storage(&error))
        };
        let (mut items, mut copies) = (Vec::<KeyValue>::new(), CopyArena::default());
        let mut bytes = 0;
        let mut more = false;
        while advance(&mut iter, items.is_empty())? {
            let full = bytes > 0 && bytes >= self.page_bytes_max;
            if full || items.len() >= self.page_items_max || items.len() as u64 >= limit {
                more = true;
                break;
            }
            let (head, len) = iter.head().map_err(|error| self.storage(&error))?;
            let (header, layout) = RowHeader::decode(head).map_err(|error| self.storage(&error))?;
            let value = if request.projection == Projection::KeysOnly {
                Bytes::new()
            } else if head.len() == len && len < SHARED_BYTES.get() && layout.original_len.is_none()
            {
                copies.copy(&head[layout.at..])
            } else {
                let row = iter.load().map_err(|error| self.storage(&error))?;
                layout.value(&row).map_err(|error| self.storage(&error))?
            };
            let row = Row::new(header, Revision(iter.sequence().0), value);
            let key = copies.copy(iter.key());
            bytes += key.len() + row.value.len() + ITEM_OVERHEAD_BYTES;
            items.push(row.key_value(key));
            self.check_deadline(deadline, items.len() as u64)?;
        }
        Ok(Response::Page { revision, items, more })
    }

    /// Checks the deadline on every `STEPS`th step.
    pub(crate) fn check_deadline(&self, deadline: Option<Instant>, step: u64) -> Result<(), Fault> {
        const STEPS: u64 = 256;
        match deadline {
            Some(deadline) if step.is_multiple_of(STEPS) && Instant::now() >= deadline => {
                Err(Fault::Timeout { node: self.node })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Reads a key at an applied revision that the engine still has.
    pub(crate) fn get_at(
        &self,
        key: &Bytes,
        revision: Revision,
    ) -> Result<Option<KeyValue>, Fault> {
        Ok(self.row_in(&self.past(revision)?, key)?.map(|row| row.key_value(key.clone())))
    }

    pub(crate) fn row_in(&self, view: &View, key: &[u8]) -> Result<Option<Row>, Fault> {
        let found = view.get(DATA, key).map_err(|error| self.storage(&error))?;
        found
            .map(|found| Row::decode(&found.value, Revision(found.sequence.0)))
            .transpose()
            .map_err(|error| self.storage(&error))
    }

    fn at(&self, requested: Option<Revision>) -> Result<At, Fault> {
        let (newest, current) = self.newest();
        let Some(requested) = requested else {
            return Ok(At { view: newest, revision: current });
        };
        if requested > current {
            return Err(Fault::FutureRevision { node: self.node, requested, current });
        }
        let oldest = self.floor(&newest)?;
        if requested < oldest {
            return Err(Fault::Compacted { requested, oldest });
        }
        Ok(At { view: self.past(requested)?, revision: requested })
    }

    /// Returns a view at a revision that clients may read.
    pub(crate) fn view_of(&self, revision: Revision) -> Result<View, Fault> {
        self.at(Some(revision)).map(|at| at.view)
    }

    /// Returns the newest view and its revision.
    pub(crate) fn newest(&self) -> (View, Revision) {
        let view = self.store.now().view();
        let revision = Revision(view.sequence(DATA).0).max(Revision::FIRST);
        (view, revision)
    }

    /// Returns a view at an applied revision. It ignores the compaction revision, which the engine learns slightly later.
    pub(crate) fn past(&self, revision: Revision) -> Result<View, Fault> {
        if let Some(view) = self.pin.as_ref().and_then(|pin| pin.view_at(revision)) {
            return Ok(view);
        }
        let store = self.store.now();
        let newest = store.view();
        if newest.sequence(DATA) <= SequenceNumber(revision.0) {
            return Ok(newest);
        }
        store.view_at(DATA, SequenceNumber(revision.0)).map_err(|error| {
            if let Error::Compacted { floor, .. } = error {
                return Fault::Compacted { requested: revision, oldest: Revision(floor) };
            }
            self.storage(&error)
        })
    }

    /// Returns the oldest readable revision.
    pub(crate) fn floor(&self, view: &View) -> Result<Revision, Fault> {
        let state = State::load(view.position(), view.sequence(DATA).0);
        let state = state.map_err(|error| self.storage(&error))?;
        Ok(if self.reads_held { state.kept() } else { state.floor() })
    }

    fn iter(&self, view: &View, request: RangeOp<'_>) -> Result<LazyIter, Fault> {
        let (lower, upper) = bounds(request.range);
        let options = match request.projection {
            Projection::Count | Projection::KeysOnly => headers_only(),
            Projection::KeyValues => IterOptions::default(),
        };
        let iter = view.iter_with(DATA, lower, upper, options);
        Ok(iter.map_err(|error| self.storage(&error))?.lazy())
    }

    pub(crate) fn storage(&self, error: &(dyn std::error::Error + 'static)) -> Fault {
        Fault::Storage { node: self.node, reason: damage::describe(&self.store.now(), error) }
    }
}

fn visible_state(store: &lsm_store::Store) -> State {
    let view = store.view();
    State::load(view.position(), view.sequence(DATA).0).expect(
        "the position was read when the engine was opened, and this process wrote every later one",
    )
}

/// Returns the size of the keys and values in a response, excluding the results nested in that of a transaction.
pub fn answer_bytes(response: &Response) -> usize {
    let of = |item: &KeyValue| response_size::item_bytes(&item.key, &item.value);
    match response {
        Response::Written { previous: item, .. }
        | Response::Deleted { previous: item, .. }
        | Response::Refused { current: item, .. }
        | Response::Value { found: item, .. } => item.as_ref().map_or(0, of),
        Response::Page { items, .. }
        | Response::Admin(kv_types::AdminResponse::LockKeys(items)) => items.iter().map(of).sum(),
        Response::Changes { changes, .. } => changes
            .iter()
            .map(|change| {
                change.key.len()
                    + change.now.as_ref().map_or(0, of)
                    + change.previous.as_ref().map_or(0, of)
            })
            .sum(),
        Response::Session { .. }
        | Response::Count { .. }
        | Response::Admin(_)
        | Response::Transaction { .. }
        | Response::Lease { .. }
        | Response::Compacted { .. } => 0,
    }
}
