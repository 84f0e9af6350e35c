//! Parks watches until their ranges change.
//!
//! A native request carries its own position, so a watch costs nothing between two requests and any node can serve the next one.
//! The watches of a stream stay registered. Both are woken through the [`WatchInbox`] of their connection or stream.
//!
//! Only the applier calls `Watchers::publish`, which never takes the lock of the wait list, so writes do not wait for
//! watches. The task `Watchers::run` wakes the requests for everything that was published since its last step.
//!
//! No request misses a change: it is counted before it looks for changes, and the applier reads the count after the
//! changes are visible.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{self, Context, Poll},
};

use kv_replica::pipeline::{WaitList, WatchId, Woken, is_compacted};
use kv_state::{HistoryPin, StateReader, jobs::Applied};
use kv_types::{Change, KeyRange, WatchRequest};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::spawn_blocking};

/// If the cache lacks some changes, fewer watches than this read the history themselves. For more, the list reads it once.
const OWN_READS_MAX: usize = 256;

/// All waiting watches of a node.
#[derive(Debug)]
pub struct Watchers {
    state: StateReader,
    published: Mutex<Published>,
    /// The number of registered watches, and of requests that wait or are about to.
    count: AtomicUsize,
    notify: Notify,
    waiting: Mutex<WaitList<Waker>>,
}

/// The inbox of a waiting watch, and a stream's own id of it.
#[derive(Debug)]
struct Waker(Arc<WatchInbox>, i64);

/// The woken watches of one stream or connection. Each is in it at most once.
#[derive(Debug, Default)]
pub struct WatchInbox {
    state: Mutex<InboxState>,
}

#[derive(Debug, Default)]
struct InboxState {
    woken: Vec<(i64, WatchId, Wakeup)>,
    is_stalled: bool,
    task: Option<task::Waker>,
}

impl WatchInbox {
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
        let mut state = self.state.lock();
        state.is_stalled = false;
        std::mem::take(&mut state.woken)
    }

    /// Stops keeping history for these watches until the next [`take`](Self::take).
    pub fn release_history(&self) {
        let mut state = self.state.lock();
        state.is_stalled = true;
        state.woken.iter_mut().for_each(|(.., wakeup)| wakeup.pin = None);
    }

    fn push(&self, key: i64, id: WatchId, mut wakeup: Wakeup) {
        let mut state = self.state.lock();
        wakeup.pin.take_if(|_| state.is_stalled);
        state.woken.push((key, id, wakeup));
        if let Some(task) = state.task.take() {
            task.wake();
        }
    }
}

/// The input of the next step of [`Watchers::run`].
#[derive(Debug)]
struct Published {
    revision: u64,
    oldest: u64,
    /// The history since the last step.
    pin: Option<HistoryPin>,
}

/// The point from which a woken request continues.
#[derive(Debug, Default)]
pub struct Wakeup {
    /// Its ranges have not changed up to this revision.
    pub unchanged_until: u64,
    /// Keeps the later events readable if they did not fit in the cache and have been compacted already.
    pub pin: Option<HistoryPin>,
}

/// The result of [`Watchers::poll`].
#[derive(Debug)]
pub enum Polled {
    /// Changes, and the revision up to which they are complete.
    Ready(Vec<Change>, u64),
    /// There are no changes yet.
    Pending(Watcher),
    /// The cache does not reach back far enough, or would take too long to scan.
    NotCached,
}

/// A waiting request. Dropping it removes it from the list.
#[derive(Debug)]
pub struct Watcher {
    watchers: Arc<Watchers>,
    id: WatchId,
}

impl Watchers {
    pub(crate) fn new(state: StateReader) -> Self {
        let Applied { revision, oldest_revision: oldest, .. } = state.applied();
        Self {
            state,
            published: Mutex::new(Published { revision, oldest, pin: None }),
            count: AtomicUsize::new(0),
            notify: Notify::new(),
            waiting: Mutex::new(WaitList::new(revision)),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Serves a request from the cache, or registers it as waiting. The client has seen everything up to `client_after`.
    pub fn poll(
        self: &Arc<Self>,
        request: &WatchRequest,
        client_after: u64,
        inbox: &Arc<WatchInbox>,
    ) -> Polled {
        self.count.fetch_add(1, Ordering::SeqCst);
        let polled = loop {
            let Some((changes, revision)) = self.state.recent_changes(request) else {
                break Polled::NotCached;
            };
            if !changes.is_empty() {
                break Polled::Ready(changes, revision);
            }
            let mut waiting = self.waiting.lock();
            if waiting.admits(revision, self.revision()) {
                let id = waiting.insert(
                    request.ranges.clone(),
                    client_after,
                    revision,
                    Waker(Arc::clone(inbox), 0),
                );
                return Polled::Pending(Watcher { watchers: Arc::clone(self), id });
            }
        };
        self.count.fetch_sub(1, Ordering::SeqCst);
        polled
    }

    /// Adds the watch of a stream, which must look for changes before it [waits](Self::resume).
    pub fn register(&self, ranges: Arc<[KeyRange]>) -> WatchId {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.waiting.lock().register(ranges)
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
        revision: u64,
    ) -> bool {
        let mut waiting = self.waiting.lock();
        let is_admitted = waiting.admits(revision, self.revision());
        for (key, id) in watches.iter().filter(|_| is_admitted) {
            waiting.resume(*id, revision, Waker(Arc::clone(inbox), *key));
        }
        is_admitted
    }

    /// Wakes a registered watch, if it waits.
    pub fn interrupt(&self, id: WatchId) {
        let mut waiting = self.waiting.lock();
        wake(waiting.interrupt(id), self.published.lock().pin.as_ref());
    }

    /// Returns the revision up to which all affected watches have been woken.
    pub fn dispatched(&self) -> u64 {
        self.waiting.lock().revision()
    }

    /// Returns the newest published revision.
    pub fn revision(&self) -> u64 {
        self.published.lock().revision
    }

    /// Returns whether a client at this position could not resume on another node.
    pub fn is_compacted(&self, after: u64) -> bool {
        is_compacted(after, self.published.lock().oldest)
    }

    /// Pins the history that the next apply job creates, for [`publish`](Self::publish).
    pub(crate) fn pin_history(&self) -> HistoryPin {
        self.state.pin_history()
    }

    /// Announces the result of an apply job.
    pub(crate) fn publish(&self, applied: &Applied, pin: HistoryPin) {
        let mut published = self.published.lock();
        (published.revision, published.oldest) = (applied.revision, applied.oldest_revision);
        if self.count.load(Ordering::SeqCst) > 0 {
            published.pin.get_or_insert(pin);
            drop(published);
            self.notify.notify_one();
        }
    }

    /// Wakes the affected requests whenever something is published.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.notify.notified().await;
            if !self.step(true) {
                let this = Arc::clone(&self);
                drop(spawn_blocking(move || this.step_through_history()).await);
            }
        }
    }

    /// Returns `false`, without a change, if `may_decline` and that would send many watches to the history.
    fn step(&self, may_decline: bool) -> bool {
        let mut waiting = self.waiting.lock();
        let has_many = may_decline && waiting.waiting() > OWN_READS_MAX;
        // After a pass through the history, the list may be ahead of the cache.
        let is_behind = || waiting.revision() < self.revision();
        if has_many && is_behind() && !self.state.visit_recent_changes(waiting.revision(), |_| ()) {
            return false;
        }
        let mut published = self.published.lock();
        let (revision, oldest, pin) = (published.revision, published.oldest, published.pin.take());
        drop(published);
        wake(waiting.advance(&self.state, revision, oldest), pin.as_ref());
        true
    }

    /// Wakes the watches of changes that are too large for the cache.
    fn step_through_history(&self) {
        let (after, pin) = (self.dispatched(), self.published.lock().pin.clone());
        let visited = self.state.visit_stored_changes(after, pin.as_ref(), |changes| {
            let mut waiting = self.waiting.lock();
            wake(waiting.wake_for(changes), pin.as_ref());
        });
        match visited {
            Ok(revision) => {
                let mut waiting = self.waiting.lock();
                wake(waiting.skip_to(revision), pin.as_ref());
                // The cache may lack the next changes as well.
                self.notify.notify_one();
            }
            // Each watch finds out whether it is affected.
            Err(_compacted_or_damaged) => _ = self.step(false),
        }
    }

    /// Wakes all requests, because permissions have changed or the node is stopping.
    pub(crate) fn wake_all(&self) {
        let mut waiting = self.waiting.lock();
        wake(waiting.drain(), self.published.lock().pin.as_ref());
    }
}

/// Must be called with the wait list locked: a request that is not in the list expects to find its wakeup.
fn wake(woken: impl IntoIterator<Item = Woken<Waker>>, pin: Option<&HistoryPin>) {
    for Woken { id, waker: Waker(inbox, key), unchanged_until } in woken {
        inbox.push(key, id, Wakeup { unchanged_until, pin: pin.cloned() });
    }
}

impl Watcher {
    /// Returns the id with which the request appears in its inbox.
    pub const fn id(&self) -> WatchId {
        self.id
    }

    /// Ends the wait, and returns the revision up to which the ranges are unchanged. Returns `None` if the request has been woken.
    pub fn cancel(&self) -> Option<u64> {
        self.watchers.waiting.lock().remove(self.id).map(|it| it.unchanged_until)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.watchers.unregister(self.id);
    }
}
