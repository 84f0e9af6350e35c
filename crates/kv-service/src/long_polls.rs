//! [`LongPolls`]: the watch requests of one native connection.
//!
//! An idle request is an entry here and one in the node's index, and all share one timer. A new or woken request is *due*: it
//! responds with events from the cache or the memtables, or waits. If those lack them, or there is no memory, it *lags*, and a task
//! reads them.
//!
//! Unlike the watch of a [`Subscription`](crate::Subscription), a request ends with its first response. That may be a transient
//! error, or only its position, so that the client can continue at another node.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use kv_node::{
    base::holds::{Hold, Purpose},
    read::watchers::{Polled, Wakeup, WatchInbox, Watcher},
};
use kv_replica::pipeline::WatchId;
use kv_state::{answer_bytes, response_size::memory_bytes};
use kv_types::{Fault, Overload, Response, Threshold, WatchRequest};
use tokio::{
    task::{JoinSet, coop::poll_proceed},
    time::{Instant, Sleep, sleep_until},
};

use super::{
    Charge, ConnInfo, RequestContext, Service, WatchPermit, parked_holds::ParkedHolds,
    watch::READ_TIMEOUT,
};

/// The memory of a request beyond that of its ranges, as measured and rounded up.
const REQUEST_BYTES: usize = 640;
/// The reads of the history that one connection runs at once.
const READS_MAX: Threshold = Threshold::new("poll reads", 16);

/// A response, with the memory to hold until it is sent.
type Page = Result<(Response, Charge), Fault>;
type Finished = (Box<LongPoll>, Page);

/// The watch requests of one connection. Each gets exactly one response.
#[derive(Debug)]
pub struct LongPolls {
    service: Arc<Service>,
    rejected: VecDeque<(u64, Fault)>,
    due: VecDeque<Due>,
    lagging: VecDeque<Due>,
    reads: JoinSet<(Due, Page)>,
    idle: BTreeMap<WatchId, (Box<LongPoll>, Watcher)>,
    inbox: Arc<WatchInbox>,
    holds: ParkedHolds,
    /// The deadlines of the idle requests, and a timer that fires no later than the first.
    deadlines: BTreeSet<(Instant, WatchId)>,
    timer: Pin<Box<Sleep>>,
}

#[derive(Debug)]
struct LongPoll {
    id: u64,
    ctx: Arc<RequestContext>,
    /// Its position advances over the revisions that have not changed its ranges.
    request: WatchRequest,
    client_after: u64,
    deadline: Instant,
    _permit: WatchPermit,
}

#[derive(Debug)]
struct Due {
    poll: Box<LongPoll>,
    hold: Option<Hold>,
}

impl LongPolls {
    /// Creates the empty set of a new connection.
    #[must_use]
    pub fn new(service: Arc<Service>, conn: &ConnInfo) -> Self {
        Self {
            service,
            rejected: VecDeque::new(),
            due: VecDeque::new(),
            lagging: VecDeque::new(),
            reads: JoinSet::new(),
            idle: BTreeMap::new(),
            inbox: WatchInbox::new(conn.client.id),
            holds: ParkedHolds::default(),
            deadlines: BTreeSet::new(),
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    /// Returns whether a request belongs here. One that does not wait reads the history, which the leader serves if this node lags.
    #[must_use]
    pub fn accepts(&self, request: &WatchRequest) -> bool {
        request.wait_ms > 0 || !self.service.dispatcher.lacks_history(request)
    }

    /// Adds a request. The memory budget bounds those that are admitted; to bound the others, [poll](Self::poll_response) after each.
    pub fn push(
        &mut self,
        id: u64,
        ctx: Arc<RequestContext>,
        mut request: WatchRequest,
        timeout: Duration,
        is_resumed: bool,
    ) {
        let _permit = match self.service.admit_watch(&ctx, &request, REQUEST_BYTES, is_resumed) {
            Ok(permit) => permit,
            Err(error) => return self.rejected.push_back((id, error)),
        };
        let wait = Duration::from_millis(std::mem::take(&mut request.wait_ms).into());
        let (deadline, client_after) = (Instant::now() + wait.min(timeout), request.after);
        let poll = LongPoll { id, ctx, request, client_after, deadline, _permit };
        self.due.push_back(Due { poll: Box::new(poll), hold: self.holds.take(client_after) });
    }

    /// Returns whether all requests have their responses.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.idle.is_empty()
            && self.due.is_empty()
            && self.lagging.is_empty()
            && self.reads.is_empty()
            && self.rejected.is_empty()
    }

    /// Returns the next response, with the id of its request. Its errors are those of [`Service::admit_watch`] and
    /// [`Service::watch`].
    pub fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<(u64, Page)> {
        if let Some((id, error)) = self.rejected.pop_front() {
            return Poll::Ready((id, Err(error)));
        }
        while !self.is_empty() {
            let budget = ready!(poll_proceed(cx));
            let finished = if self.reads.len() < READS_MAX.get()
                && let Some(due) = self.lagging.pop_front()
            {
                self.start_read(due)
            } else if let Some(due) = self.due.pop_front() {
                self.read_memory(due)
            } else if let Poll::Ready(Some(read)) = self.reads.poll_join_next(cx) {
                read.ok().and_then(|(due, page)| self.finish_read(due, page))
            } else if self.inbox.poll_filled(cx).is_ready() {
                for (_, entry, wakeup) in self.inbox.take() {
                    self.wake(entry, wakeup);
                }
                None
            } else {
                let entry = ready!(self.poll_deadline(cx));
                self.expire(entry)
            };
            budget.made_progress();
            if let Some((poll, page)) = finished {
                self.service.record_watch(&poll.ctx, page.as_ref().map(|(response, _)| response));
                return Poll::Ready((poll.id, page));
            }
        }
        Poll::Pending
    }

    /// Serves a request from memory, or lets it wait or lag.
    fn read_memory(&mut self, Due { poll, hold }: Due) -> Option<Finished> {
        let (service, LongPoll { ctx, request, client_after, .. }) = (&self.service, &*poll);
        let polled = service.poll_changes(request, *client_after, &self.inbox);
        // After that, because a later change of permissions wakes only the requests that wait.
        if let Err(error) = service.authorize_watch(ctx, request) {
            return Some((poll, Err(error)));
        }
        match polled {
            Polled::NotCached => self.lag(poll, hold),
            Polled::Ready(changes, revision) => {
                let (events, response) = (changes.len(), Response::Changes { revision, changes });
                let charged = ctx.payer_of_events().try_charge(memory_bytes(&response));
                if let Some(memory) = charged {
                    let key = || request.ranges.first().map(|range| range.start.clone());
                    service.record_cost(ctx, answer_bytes(&response), Duration::ZERO, key);
                    self.holds.park(revision, events, || {
                        service.renew_hold(ctx, hold.as_ref(), revision)
                    });
                    return Some((poll, Ok((response, memory))));
                }
                self.lag(poll, hold);
            }
            Polled::Pending(watcher) => {
                let (entry, deadline) = (watcher.id(), poll.deadline);
                let may_wait = Instant::now() < deadline && service.may_wait(*client_after);
                self.idle.insert(entry, (poll, watcher));
                if !may_wait {
                    return self.expire(entry);
                }
                self.deadlines.insert((deadline, entry));
            }
        }
        None
    }

    fn lag(&mut self, poll: Box<LongPoll>, hold: Option<Hold>) {
        let hold = self.service.renew_hold(&poll.ctx, hold.as_ref(), poll.request.after);
        self.lagging.push_back(Due { poll, hold });
    }

    fn start_read(&mut self, due: Due) -> Option<Finished> {
        let service = Arc::clone(&self.service);
        if Instant::now() > due.poll.deadline + READ_TIMEOUT {
            return Some((due.poll, Err(Overload::ReadQueue.at(service.local.node()))));
        }
        kv_runtime::spawn_in(&mut self.reads, async move {
            let (poll, hold) = (&due.poll, due.hold.clone());
            let page =
                service.next_changes(&poll.ctx, poll.request.clone(), hold, poll.deadline).await;
            (due, page)
        });
        None
    }

    fn finish_read(&mut self, mut due: Due, page: Page) -> Option<Finished> {
        if let Ok((Response::Changes { revision, changes }, _)) = &page {
            if changes.is_empty() && Instant::now() < due.poll.deadline {
                due.poll.request.after = *revision;
                self.due.push_back(due);
                return None;
            }
            let hold = || self.service.renew_hold(&due.poll.ctx, due.hold.as_ref(), *revision);
            self.holds.park(*revision, changes.len(), hold);
        }
        Some((due.poll, page))
    }

    fn wake(&mut self, entry: WatchId, Wakeup { unchanged_until, hold }: Wakeup) {
        let Some((mut poll, _watcher)) = self.idle.remove(&entry) else { return };
        self.deadlines.remove(&(poll.deadline, entry));
        poll.request.after = poll.request.after.max(unchanged_until);
        self.due.push_back(Due { hold: Some(hold), poll });
    }

    /// Returns the next idle request whose wait time is over.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<WatchId> {
        let Some(&(deadline, entry)) = self.deadlines.first() else { return Poll::Pending };
        while Instant::now() < deadline {
            if self.timer.is_elapsed() || deadline < self.timer.deadline() {
                self.timer.as_mut().reset(deadline);
            }
            ready!(self.timer.as_mut().poll(cx));
        }
        self.deadlines.pop_first();
        Poll::Ready(entry)
    }

    /// Responds to an idle request with its position, unless it has just been woken.
    fn expire(&mut self, entry: WatchId) -> Option<Finished> {
        // First, so that it reaches back to the position.
        let pin = self.service.watchers.pin();
        let revision = self.idle.get(&entry)?.1.cancel()?;
        let (poll, _watcher) = self.idle.remove(&entry)?;
        let hold = || Some(self.service.holds.hold(poll.ctx.client_id(), Purpose::Watch, pin));
        self.holds.park(revision, 0, hold);
        Some((poll, Ok((Response::Changes { revision, changes: Vec::new() }, Charge::default()))))
    }
}
