//! Parks watches until their ranges change.
//!
//! A native request carries its own position, so a watch costs nothing between two requests and any node can serve the next one.
//! The watches of a stream stay registered. Both are woken through the [`WatchInbox`] of their connection or stream.
//!
//! Only the applier calls `Watchers::publish`, which never takes the lock of the wait list, so writes do not wait for
//! watches. The task `Watchers::run` wakes the requests for everything that was published since its last pass.
//!
//! No watch misses a change: it is counted before it looks for changes, and the applier reads the count after the
//! changes are visible.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{self, Context, Poll},
};

use kv_replica::pipeline::{Offer, WaitList, WatchId, Woken, is_compacted};
use kv_runtime::{invariant, spawn_blocking, thread::preemption_point};
use kv_state::{HistoryPin, StateReader, jobs::Applied};
use kv_types::{KeyRange, Revision};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::base::holds::{HistoryHolds, Hold, Purpose};

/// All waiting watches of a node.
#[derive(Debug)]
pub struct Watchers {
    state: StateReader,
    holds: Arc<HistoryHolds>,
    published: Mutex<Published>,
    /// The number of registered watches.
    count: AtomicUsize,
    notify: Notify,
    waiting: Mutex<WaitList<Waker>>,
}

/// The inbox of a waiting watch, and a stream's own id of it.
#[derive(Debug)]
struct Waker(Arc<WatchInbox>, i64);

/// The woken watches of one stream or connection. Each is in it at most once.
#[derive(Debug)]
pub struct WatchInbox {
    /// The id of the connection.
    client: u64,
    state: Mutex<InboxState>,
}

#[derive(Debug, Default)]
struct InboxState {
    woken: Vec<(i64, WatchId, Wakeup)>,
    task: Option<task::Waker>,
}

impl WatchInbox {
    /// Creates an inbox for the connection `client`.
    #[must_use]
    pub fn new(client: u64) -> Arc<Self> {
        Arc::new(Self { client, state: Mutex::default() })
    }

    /// Completes when there is a watch to [take](Self::take).
    pub fn poll_filled(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.woken.is_empty() {
            return Poll::Ready(());
        }
        state.task = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes the woken watches, each with the stream's id and that in the list.
    pub fn take(&self) -> Vec<(i64, WatchId, Wakeup)> {
        std::mem::take(&mut self.state.lock().woken)
    }

    fn push(
        &self,
        (key, id): (i64, WatchId),
        unchanged_until: Revision,
        holds: &Arc<HistoryHolds>,
        pin: &HistoryPin,
    ) {
        let mut state = self.state.lock();
        // The watches that one pass wakes share a hold.
        let last = state.woken.last().map(|(.., wakeup)| &wakeup.hold);
        let hold = last.filter(|it| it.revision() == pin.revision() && it.is_held()).cloned();
        let hold = hold.unwrap_or_else(|| holds.hold(self.client, Purpose::Watch, pin.clone()));
        invariant!(state.woken.iter().all(|it| it.1 != id), "a watch is woken twice");
        state.woken.push((key, id, Wakeup { unchanged_until, hold }));
        if let Some(task) = state.task.take() {
            task.wake();
        }
    }
}

/// The input of the next pass of [`Watchers::run`].
#[derive(Debug)]
struct Published {
    revision: Revision,
    oldest: Revision,
    /// The history since the latest pass.
    pin: Option<HistoryPin>,
    /// The history of that pass, while it runs.
    pass_pin: Option<HistoryPin>,
    /// The history of the apply job that is running. Its compaction takes effect before it is published.
    job_pin: Option<HistoryPin>,
}

/// The point from which a woken request continues.
#[derive(Debug)]
pub struct Wakeup {
    /// Its ranges have not changed up to this revision.
    pub unchanged_until: Revision,
    /// Keeps the later events readable if they did not fit in the cache and have been compacted already.
    pub hold: Hold,
}

impl Watchers {
    pub(crate) fn new(state: StateReader, holds: Arc<HistoryHolds>) -> Self {
        let Applied { revision, oldest_revision: oldest, .. } = state.applied();
        Self {
            state,
            holds,
            published: Mutex::new(Published {
                revision,
                oldest,
                pin: None,
                pass_pin: None,
                job_pin: None,
            }),
            count: AtomicUsize::new(0),
            notify: Notify::new(),
            waiting: Mutex::new(WaitList::new(revision)),
        }
    }

    /// Returns the number of watches.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Locks the list, and makes up for the passes that were left out while there was no watch.
    fn list(&self) -> MutexGuard<'_, WaitList<Waker>> {
        let mut list = self.waiting.lock();
        list.skip_if_idle(self.revision());
        list
    }

    /// Adds a watch, which must look for changes before it [waits](Self::resume). It is also woken when a compaction passes
    /// `client_after`.
    pub fn register(&self, ranges: Arc<[KeyRange]>, client_after: Option<Revision>) -> WatchId {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.waiting.lock().register(ranges, client_after)
    }

    /// Removes a registered watch.
    pub fn unregister(&self, id: WatchId) {
        drop(self.waiting.lock().remove(id));
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Lets registered watches wait that have seen everything up to `revision`. Returns `false` if they must look again instead.
    pub fn resume(
        &self,
        inbox: &Arc<WatchInbox>,
        watches: &[(i64, WatchId)],
        revision: Revision,
    ) -> bool {
        let mut waiting = self.list();
        let is_admitted = waiting.admits(revision);
        for (key, id) in watches.iter().filter(|_| is_admitted) {
            waiting.resume(*id, revision, Waker(Arc::clone(inbox), *key));
        }
        is_admitted
    }

    /// Wakes a registered watch, if it waits.
    pub fn interrupt(&self, id: WatchId) {
        self.wake(|list| list.interrupt(id));
    }

    /// Returns the revision up to which all affected watches have been woken.
    pub fn dispatched(&self) -> Revision {
        self.list().revision()
    }

    /// Returns the newest published revision.
    pub fn revision(&self) -> Revision {
        self.published.lock().revision
    }

    /// Returns whether a client at this position could not resume on another node.
    pub fn is_compacted(&self, after: Revision) -> bool {
        is_compacted(after, self.published.lock().oldest)
    }

    /// Pins the history that the next apply job creates.
    pub(crate) fn begin_job(&self) {
        let pin = self.state.pin_history();
        self.published.lock().job_pin = Some(pin);
    }

    /// Announces the result of an apply job.
    pub(crate) fn publish(&self, applied: &Applied) {
        let mut published = self.published.lock();
        (published.revision, published.oldest) = (applied.revision, applied.oldest_revision);
        let (mut pin, is_watched) =
            (published.job_pin.take(), self.count.load(Ordering::SeqCst) > 0);
        if is_watched && published.pin.is_none() {
            published.pin = pin.take();
        }
        drop(published);
        if is_watched {
            self.notify.notify_one();
        }
    }

    /// Wakes the affected requests whenever something is published.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.notify.notified().await;
            let (after, oldest) = self.begin_pass();
            let offer = if self.offer_cached() {
                Offer::Cached
            } else {
                let this = Arc::clone(&self);
                spawn_blocking(move || this.offer_stored(after)).await.unwrap_or(Offer::Incomplete)
            };
            self.wake(|list| list.end_pass(offer, oldest));
            // Bound, so that it is dropped outside the lock.
            let _pin = self.published.lock().pass_pin.take();
        }
    }

    /// Returns the revision after which the pass begins, and the compaction revision at its end.
    fn begin_pass(&self) -> (Revision, Revision) {
        let (mut list, mut published) = (self.waiting.lock(), self.published.lock());
        published.pass_pin = published.pin.take();
        (list.begin_pass(published.revision), published.oldest)
    }

    /// Returns whether the cache had the changes.
    fn offer_cached(&self) -> bool {
        let mut is_cached = false;
        self.wake(|list| {
            list.offer_cached(&self.state).inspect(|_| is_cached = true).unwrap_or_default()
        });
        is_cached
    }

    /// Reads the keys of the changes from history, which spares each idle watch a read of its own.
    fn offer_stored(&self, after: Revision) -> Offer {
        let visited = self.state.visit_stored_changes(after, Some(&self.pin()), |changes| {
            self.wake(|list| list.offer_stored(changes));
            preemption_point();
        });
        visited.map_or(Offer::Incomplete, Offer::Stored)
    }

    /// Wakes all requests, because permissions have changed or the node is stopping.
    pub(crate) fn wake_all(&self) {
        self.wake(WaitList::drain);
    }

    /// Returns the history that the list has yet to advance over, which every watch that is caught up needs.
    pub fn pin(&self) -> HistoryPin {
        let Published { pass_pin, pin, job_pin, .. } = &*self.published.lock();
        let oldest = [pass_pin, pin, job_pin].into_iter().flatten().next();
        oldest.cloned().unwrap_or_else(|| self.state.pin_history())
    }

    /// Moves the watches that `select` takes from the list to their inboxes. The list stays locked meanwhile, so that a watch
    /// is in its inbox by the time that the list has [advanced](Self::dispatched).
    fn wake<I>(&self, select: impl FnOnce(&mut WaitList<Waker>) -> I)
    where
        I: IntoIterator<Item = Woken<Waker>>,
    {
        let (mut list, mut pin) = (self.waiting.lock(), None);
        for Woken { id, waker: Waker(inbox, key), unchanged_until } in select(&mut list) {
            let pin = pin.get_or_insert_with(|| self.pin());
            inbox.push((key, id), unchanged_until, &self.holds, pin);
        }
    }
}
