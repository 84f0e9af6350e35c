//! [`Subscription`]: the watches of one stream of etcd's protocol, or of one native connection.
//!
//! An idle watch is an entry here and one in the node's index. A change of its keys makes it *due*: it then takes its events from
//! the cache or the memtables, and waits again. If those lack them, or there is no memory, it *lags*, and a task reads them.
//! Watches of the same keys that are due together share all of that.
//!
//! A [`LongPoll`] is a watch that ends with its first update. That may be a transient error, or only its position, so that the
//! client can continue at another node.
//!
//! # Invariants
//! 1. A watch waits in the index, or is in exactly one of the inbox, `due`, `held`, `lagging` and a read.
//! 2. Its events are delivered once and in order, and only after its permission has been checked.
//! 3. [`Update::Synced`] is delivered when every watch has got all its events up to a revision, and none beyond it.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use kv_node::{
    base::holds::{Hold, Purpose},
    read::watchers::{Wakeup, WatchInbox},
};
use kv_replica::pipeline::WatchId;
use kv_runtime::invariant;
use kv_state::answer_bytes;
use kv_types::{Change, Fault, KeyRange, Response, Revision, Threshold, WatchRequest};
use tokio::{
    task::{self, JoinSet, coop::poll_proceed},
    time::{Instant, Sleep, sleep},
};

use super::{Charge, MemoryBudget, RequestContext, Service, WatchPermit, watch::charged};

/// The memory of a watch beyond its keys, as measured and rounded up.
const WATCH_BYTES: usize = 320;
/// The further memory of a watch of more than one key.
const RANGE_BYTES: usize = 128;
const _: () =
    assert!(WATCH_BYTES + RANGE_BYTES < MemoryBudget::WATCH, "the rehearsal relies on it");
/// The reads of the history that one stream runs at once.
const READS_MAX: Threshold = Threshold::new("stream reads", 4);
/// The same for a native connection, whose watches share none.
const POLL_READS_MAX: Threshold = Threshold::new("poll reads", 16);
/// The delay before a read is repeated after a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The further time for a read that has timed out once.
const SLOW_READ_TIME: Duration = Duration::from_secs(30);
/// How often a request for [`Update::Synced`] checks whether the index has caught up.
const SYNC_POLL: Duration = Duration::from_millis(1);

/// The watches of one stream, each with its id and a `T` of the front end.
#[derive(Debug)]
pub struct Subscription<T> {
    service: Arc<Service>,
    ctx: RequestContext,
    permit: WatchPermit,
    /// Boxed, because ascending ids leave the nodes of the tree half empty.
    watches: BTreeMap<i64, Box<Watch<T>>>,
    inbox: Arc<WatchInbox>,
    due: VecDeque<Due>,
    /// Those that are due, but have reached `limit`.
    held: Vec<Due>,
    lagging: VecDeque<Group>,
    reads: JoinSet<Page>,
    /// The groups of `reads`.
    reading: Vec<(task::Id, Group)>,
    /// The least revision of the requested [`Update::Synced`].
    sync_from: Option<Revision>,
    /// The revision of that update, once no watch lags.
    limit: Option<Revision>,
    /// The highest revision that has been delivered.
    delivered: Revision,
    sync_timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
struct Watch<T> {
    entry: WatchId,
    ranges: Arc<[KeyRange]>,
    /// The revision up to which it has got all events.
    after: Revision,
    previous: bool,
    /// It gets an update even if there are no changes.
    must_report: bool,
    poll: Option<Arc<LongPoll>>,
    data: T,
}

/// The terms of a watch that ends with its first update. Its owner admits it, and removes it then.
#[derive(Debug)]
pub(super) struct LongPoll {
    /// The login of a native connection can change between two requests.
    pub(super) ctx: Arc<RequestContext>,
    /// The position that the client knows.
    pub(super) client_after: Revision,
    /// The time from which it ends even without changes.
    pub(super) deadline: Instant,
}

/// The id of a watch, and its entry, which tells it from an earlier one with that id.
type Key = (i64, WatchId);

/// The result of a read of changes, with its memory.
type Page = Result<(Response, Charge), Fault>;

#[derive(Debug)]
struct Due {
    key: Key,
    hold: Option<Hold>,
}

/// Watches that need the same changes.
#[derive(Debug)]
struct Group {
    keys: Vec<Key>,
    request: WatchRequest,
    hold: Option<Hold>,
    /// A long poll is in a group of its own.
    poll: Option<Arc<LongPoll>>,
}

impl Group {
    fn ctx<'a>(&'a self, of_stream: &'a RequestContext) -> &'a RequestContext {
        self.poll.as_ref().map_or(of_stream, |poll| &poll.ctx)
    }
}

/// What a stream has to send next.
#[derive(Debug)]
pub enum Update {
    /// The next changes of some watches. There may be none after [`Subscription::report`].
    Changes {
        /// The ids of the watches.
        watches: Vec<i64>,
        /// The changes.
        changes: Vec<Change>,
        /// The revision up to which they are complete.
        revision: Revision,
        /// The memory to hold until they are sent.
        memory: Charge,
        /// The history that a long poll has held.
        hold: Option<Hold>,
    },
    /// These watches have been removed: their history is compacted, their permission withdrawn, or their next events too large.
    /// A long poll also ends with a transient error, and is left for its owner to remove.
    Ended(Vec<i64>, Fault),
    /// The response to [`Subscription::sync`].
    Synced(Revision),
}

impl<T> Subscription<T> {
    /// Creates a stream without watches.
    #[must_use]
    pub fn new(service: Arc<Service>, ctx: RequestContext) -> Self {
        Self {
            service,
            inbox: WatchInbox::new(ctx.client_id()),
            ctx,
            permit: WatchPermit::default(),
            watches: BTreeMap::new(),
            due: VecDeque::new(),
            held: Vec::new(),
            lagging: VecDeque::new(),
            reads: JoinSet::new(),
            reading: Vec::new(),
            sync_from: None,
            limit: None,
            delivered: Revision::ZERO,
            sync_timer: None,
        }
    }

    /// Adds a watch of the changes after revision `after`, with or without the `previous` values. Its id must be free.
    ///
    /// # Errors
    /// As for [`Service::admit_watch`].
    pub fn insert(
        &mut self,
        id: i64,
        range: &KeyRange,
        (after, is_resumed): (Revision, bool),
        previous: bool,
        data: T,
    ) -> Result<(), Fault> {
        let ranges = Arc::<[_]>::from([compact(range)]);
        let request = WatchRequest { ranges: ranges.to_vec(), after, previous, wait_ms: 0 };
        self.service.add_watch(
            &self.ctx,
            &request,
            bytes_of(&ranges),
            is_resumed,
            &mut self.permit,
        )?;
        let watchers = &self.service.watchers;
        let entry = watchers.register(Arc::clone(&ranges), None);
        self.watches.insert(
            id,
            Box::new(Watch {
                entry,
                ranges,
                after,
                previous,
                must_report: false,
                poll: None,
                data,
            }),
        );
        let pin = Some(watchers.pin()).filter(|pin| pin.revision() <= after);
        let hold =
            pin.map(|pin| self.service.holds.hold(self.ctx.client_id(), Purpose::Watch, pin));
        self.due.push_back(Due { key: (id, entry), hold });
        // It may start beyond the limit.
        self.lift_limit();
        Ok(())
    }

    /// Adds a long poll that has been admitted. Its id must be free. `hold` keeps the history after its position readable.
    pub(super) fn insert_poll(
        &mut self,
        id: i64,
        WatchRequest { ranges, after, previous, .. }: WatchRequest,
        poll: Arc<LongPoll>,
        hold: Option<Hold>,
        data: T,
    ) {
        let ranges = Arc::<[_]>::from(ranges);
        let entry = self.service.watchers.register(Arc::clone(&ranges), Some(after));
        let (must_report, poll) = (false, Some(poll));
        let watch = Watch { entry, ranges, after, previous, must_report, poll, data };
        self.watches.insert(id, Box::new(watch));
        self.due.push_back(Due { key: (id, entry), hold });
    }

    /// Removes a watch, and returns the front end's data if it existed.
    pub fn remove(&mut self, id: i64) -> Option<T> {
        let watch = self.watches.remove(&id)?;
        self.service.watchers.unregister(watch.entry);
        if watch.poll.is_none() {
            self.permit.release(bytes_of(&watch.ranges));
        }
        // A client that does not read could otherwise fill the queue with watches that it has removed.
        if self.due.len() > 2 * self.watches.len() + 64 {
            self.due.retain(|Due { key, .. }| {
                self.watches.get(&key.0).is_some_and(|it| it.entry == key.1)
            });
        }
        Some(watch.data)
    }

    /// Returns the front end's data of a watch.
    pub fn get_mut(&mut self, id: i64) -> Option<&mut T> {
        self.watches.get_mut(&id).map(|watch| &mut watch.data)
    }

    /// Returns the front end's data of all watches.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &T> {
        self.watches.values().map(|watch| &watch.data)
    }

    /// Makes the watches for which `select` returns true get an update soon, even without changes.
    pub fn report(&mut self, mut select: impl FnMut(&mut T) -> bool) {
        for watch in self.watches.values_mut() {
            if select(&mut watch.data) {
                watch.must_report = true;
                self.service.watchers.interrupt(watch.entry);
            }
        }
    }

    /// Makes a watch look for changes, as a long poll must at its deadline.
    pub(super) fn interrupt(&self, id: i64) {
        if let Some(watch) = self.watches.get(&id) {
            self.service.watchers.interrupt(watch.entry);
        }
    }

    /// Requests an [`Update::Synced`] at `revision` or later. An earlier request must have had its update.
    pub const fn sync(&mut self, revision: Revision) {
        self.sync_from = Some(revision);
    }

    /// Waits for the next update. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Update {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Update> {
        let reads_max =
            |group: &Group| if group.poll.is_some() { POLL_READS_MAX } else { READS_MAX };
        loop {
            invariant!(self.queued().is_sorted_by(|a, b| a < b), "a watch is queued twice");
            let budget = ready!(poll_proceed(cx));
            while let Some(group) =
                self.lagging.pop_front_if(|it| self.reads.len() < reads_max(it).get())
            {
                self.start_read(group);
            }
            let update = if !self.reads.is_empty()
                && let Poll::Ready(Some(read)) = self.reads.poll_join_next_with_id(cx)
            {
                read.ok().and_then(|read| self.finish_read(read))
            } else if let Some(group) = self.next_group() {
                self.read_memory(group)
            } else if let Some(revision) = self.try_sync() {
                Some(Update::Synced(revision))
            } else if self.inbox.poll_filled(cx).is_ready() {
                None
            } else if self.limit.is_some() || !self.due.is_empty() {
                let timer = self.sync_timer.get_or_insert_with(|| Box::pin(sleep(SYNC_POLL)));
                ready!(timer.as_mut().poll(cx));
                self.sync_timer = None;
                None
            } else {
                return Poll::Pending;
            };
            budget.made_progress();
            if let Some(update) = update {
                return Poll::Ready(update);
            }
        }
    }

    /// Returns the sorted ids of the watches that are due, held, lagging or being read.
    fn queued(&self) -> Vec<i64> {
        let groups = self.lagging.iter().chain(self.reading.iter().map(|(_, group)| group));
        let keys = self
            .due
            .iter()
            .chain(&self.held)
            .map(|due| &due.key)
            .chain(groups.flat_map(|it| &it.keys));
        let open =
            keys.filter(|(id, entry)| self.watches.get(id).is_some_and(|it| it.entry == *entry));
        let mut ids = Vec::from_iter(open.map(|key| key.0));
        ids.sort_unstable();
        ids
    }

    fn watch(&mut self, (id, entry): Key) -> Option<&mut Watch<T>> {
        self.watches.get_mut(&id).map(Box::as_mut).filter(|watch| watch.entry == entry)
    }

    fn take_woken(&mut self) {
        for (id, entry, Wakeup { unchanged_until, hold }) in self.inbox.take() {
            let Some(watch) = self.watch((id, entry)) else { continue };
            watch.after = watch.after.max(unchanged_until);
            self.due.push_back(Due { key: (id, entry), hold: Some(hold) });
        }
    }

    /// Takes the next watch that is due, with those behind it that need the same changes.
    fn next_group(&mut self) -> Option<Group> {
        self.take_woken();
        if self.limit.is_none() && self.reads.is_empty() && self.lagging.is_empty() {
            self.limit = self.sync_from.map(|revision| {
                revision.max(self.delivered).max(self.service.watchers.dispatched())
            });
        }
        let (mut group, limit) = (None::<Group>, self.limit);
        let is_held = |hold: &Option<Hold>| hold.as_ref().is_some_and(Hold::is_held);
        while let Some(due) = self.due.pop_front() {
            let Some(&mut Watch { ref ranges, after, previous, ref poll, .. }) =
                self.watch(due.key)
            else {
                continue;
            };
            match &mut group {
                _ if limit.is_some_and(|limit| after >= limit) => self.held.push(due),
                None => {
                    let request =
                        WatchRequest { ranges: ranges.to_vec(), after, previous, wait_ms: 0 };
                    let (keys, hold, poll) = (vec![due.key], due.hold, poll.clone());
                    group = Some(Group { keys, request, hold, poll });
                }
                Some(Group { keys, request, hold, poll: None })
                    if poll.is_none()
                        && (request.after, request.previous, &*request.ranges)
                            == (after, previous, &**ranges)
                        && is_held(hold) == is_held(&due.hold) =>
                {
                    keys.push(due.key);
                }
                Some(_) => {
                    self.due.push_front(due);
                    break;
                }
            }
        }
        group
    }

    /// Completes the requested sync, unless a watch has yet to reach its revision.
    fn try_sync(&mut self) -> Option<Revision> {
        let limit = self.limit?;
        if !self.watches.is_empty() && self.service.watchers.dispatched() < limit {
            return None;
        }
        // In this order: a watch that is not in the inbox now has no change up to the limit.
        self.take_woken();
        if self
            .due
            .iter()
            .any(|due| self.watches.get(&due.key.0).is_some_and(|watch| watch.after < limit))
        {
            return None;
        }
        invariant!(self.delivered <= limit, "progress is reported behind an event");
        invariant!(
            self.lagging.is_empty() && self.reading.is_empty(),
            "progress overtakes a watch"
        );
        self.sync_from = None;
        self.lift_limit();
        Some(limit)
    }

    fn lift_limit(&mut self) {
        self.limit = None;
        self.due.extend(self.held.drain(..));
    }

    /// Serves a group from the cache or the memtables, or lets it lag.
    fn read_memory(&mut self, mut group: Group) -> Option<Update> {
        let (service, ctx) = (&self.service, group.ctx(&self.ctx));
        let cached = service.changes_in_memory(&group.request);
        let page =
            cached.map(|(changes, revision)| charged(&ctx.payer_of_events(), changes, revision));
        let Some(Ok((response, memory))) = page else {
            group.hold = service.renew_hold(ctx, group.hold.as_ref(), group.request.after);
            self.lagging.push_back(group);
            // The others must not wait for it.
            self.lift_limit();
            return None;
        };
        if matches!(&response, Response::Changes { changes, .. } if !changes.is_empty()) {
            let key = || group.request.ranges.first().map(|range| range.start.clone());
            service.record_cost(ctx, answer_bytes(&response), Duration::ZERO, key);
        }
        self.finish(group, Ok((response, memory)))
    }

    fn start_read(&mut self, group: Group) {
        let (service, ctx) = (Arc::clone(&self.service), group.ctx(&self.ctx).clone());
        let (request, hold) = (group.request.clone(), group.hold.clone());
        let deadline = group.poll.as_ref().map(|poll| poll.deadline);
        let read = kv_runtime::spawn_in(&mut self.reads, async move {
            if let Some(deadline) = deadline {
                return service.read_page(&ctx, request, hold, deadline).await;
            }
            let mut result =
                service.read_page(&ctx, request.clone(), hold.clone(), Instant::now()).await;
            // A revision is read as a whole, so retries with the same timeout would never get past a large one.
            if matches!(result, Err(Fault::Timeout { .. })) {
                result =
                    service.read_page(&ctx, request, hold, Instant::now() + SLOW_READ_TIME).await;
            }
            if result.as_ref().is_err_and(|error| !is_final(error)) {
                sleep(RETRY_DELAY).await;
            }
            result
        });
        self.reading.push((read.id(), group));
    }

    fn finish_read(&mut self, (id, result): (task::Id, Page)) -> Option<Update> {
        let at = self.reading.iter().position(|(reader, _)| *reader == id)?;
        let (_, group) = self.reading.swap_remove(at);
        self.finish(group, result)
    }

    /// Makes a group look for the changes after `revision`.
    fn requeue(&mut self, group: &Group, revision: Revision) {
        let hold = self.service.renew_hold(group.ctx(&self.ctx), group.hold.as_ref(), revision);
        self.due.extend(group.keys.iter().map(|&key| Due { key, hold: hold.clone() }));
    }

    /// Advances a group over the changes that it has read, and lets it wait for the next.
    fn finish(&mut self, mut group: Group, result: Page) -> Option<Update> {
        group.keys.retain(|key| self.watch(*key).is_some());
        let (mut revision, mut changes, memory) = match result {
            Ok((Response::Changes { revision, changes }, memory)) => (revision, changes, memory),
            Err(error) if is_final(&error) || group.poll.is_some() => {
                return Some(self.end(&group, error));
            }
            other => {
                self.service.record_watch(&self.ctx, other.as_ref().map(|_| 0));
                self.requeue(&group, group.request.after);
                return None;
            }
        };
        if let Some(limit) = self.limit.filter(|limit| revision > *limit) {
            changes.truncate(changes.partition_point(|change| change.revision <= limit));
            revision = limit;
        }
        invariant!(
            changes.is_sorted_by_key(|it| it.revision)
                && changes
                    .iter()
                    .all(|it| group.request.after < it.revision && it.revision <= revision),
            "a page has changes outside its revisions"
        );
        let poll = group.poll.as_deref();
        let mut ends = poll.is_some_and(|it| !changes.is_empty() || Instant::now() >= it.deadline);
        if !ends && !self.service.watchers.resume(&self.inbox, &group.keys, revision) {
            self.requeue(&group, revision);
        }
        // After that, because a later compaction or shutdown wakes only the watches that wait.
        ends = ends || poll.is_some_and(|it| !self.service.may_wait(it.client_after));
        // A position that has not moved may be in the future, which no response must report.
        let is_reached =
            revision > group.request.after || revision <= self.service.watchers.revision();
        // After that, because a later change of permissions wakes only the watches that wait.
        if let Err(error) = self.service.authorize_watch(group.ctx(&self.ctx), &group.request) {
            return Some(self.end(&group, error));
        }
        if ends || !changes.is_empty() {
            self.service.record_watch(group.ctx(&self.ctx), Ok(changes.len()));
        }
        let mut watches = Vec::with_capacity(group.keys.len());
        for key in group.keys {
            let Some(watch) = self.watch(key) else { continue };
            assert_eq!(watch.after, group.request.after, "a page must begin where its watch is");
            watch.after = revision;
            if std::mem::take(&mut watch.must_report) && is_reached || ends || !changes.is_empty() {
                watches.push(key.0);
            }
        }
        if watches.is_empty() {
            return None;
        }
        self.delivered = self.delivered.max(revision);
        Some(Update::Changes {
            watches,
            changes,
            revision,
            memory,
            hold: group.hold.filter(|_| ends),
        })
    }

    fn end(&mut self, group: &Group, error: Fault) -> Update {
        self.service.record_watch(group.ctx(&self.ctx), Err(&error));
        let ids = group.keys.iter().map(|key| key.0);
        let ended = ids.filter(|id| group.poll.is_some() || self.remove(*id).is_some());
        Update::Ended(ended.collect(), error)
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        self.watches.values().for_each(|watch| self.service.watchers.unregister(watch.entry));
    }
}

const fn is_final(error: &Fault) -> bool {
    error.is_too_large()
        || matches!(
            error,
            Fault::Compacted { .. } | Fault::Denied { .. } | Fault::LoginRefused { .. }
        )
}

/// Copies a range into one allocation of its own, so that it does not keep the buffer of its request.
fn compact(range: &KeyRange) -> KeyRange {
    let (start, end) = (&range.start, range.end.as_deref().unwrap_or_default());
    let shared = if end.starts_with(start) { 0 } else { start.len() };
    let both = Bytes::from([&start[..shared], end].concat().into_boxed_slice());
    KeyRange {
        start: both.slice(..start.len()),
        end: range.end.as_ref().map(|_| both.slice(shared..)),
    }
}

fn bytes_of(ranges: &[KeyRange]) -> usize {
    let keys = ranges.iter().map(|it| match it.single_key() {
        Some(key) => key.len(),
        None => RANGE_BYTES + it.start.len() + it.end.as_ref().map_or(0, Bytes::len),
    });
    WATCH_BYTES + keys.sum::<usize>()
}
