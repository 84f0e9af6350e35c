//! [`LongPolls`]: the watch requests of one native connection.
//!
//! Each is a watch of a [`Subscription`] until its first update, which becomes its response.

use std::{
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use kv_node::base::holds::Hold;
use kv_types::{Fault, Response, WatchRequest};
use tokio::time::{Instant, Sleep, sleep_until};

use super::{
    Charge, RequestContext, Service, Subscription, Update, WatchPermit, parked_holds::ParkedHolds,
    subscription::LongPoll,
};

/// The memory of a request beyond that of its ranges, as measured and rounded up.
const REQUEST_BYTES: usize = 640;

/// A response, with the memory to hold until it is sent.
type Page = Result<(Response, Charge), Fault>;

/// The watch requests of one connection. Each gets exactly one response.
#[derive(Debug)]
pub struct LongPolls {
    service: Arc<Service>,
    watches: Subscription<Request>,
    /// The id of the latest watch. Those of the requests come from the client, and may repeat.
    last_watch: i64,
    rejected: VecDeque<(u64, Fault)>,
    holds: ParkedHolds,
    /// The deadlines of the watches, and a timer that fires no later than the first.
    deadlines: BTreeSet<(Instant, i64)>,
    timer: Pin<Box<Sleep>>,
}

#[derive(Debug)]
struct Request {
    id: u64,
    poll: Arc<LongPoll>,
    _permit: WatchPermit,
}

impl LongPolls {
    /// Creates the empty set of the connection that `ctx` belongs to.
    #[must_use]
    pub fn new(service: Arc<Service>, ctx: RequestContext) -> Self {
        Self {
            watches: Subscription::new(Arc::clone(&service), ctx),
            service,
            last_watch: 0,
            rejected: VecDeque::new(),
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
        request: WatchRequest,
        timeout: Duration,
        is_resumed: bool,
    ) {
        match self.service.admit_watch(&ctx, &request, REQUEST_BYTES, is_resumed) {
            Ok(permit) => self.insert(id, ctx, request, timeout, permit),
            Err(error) => self.rejected.push_back((id, error)),
        }
    }

    fn insert(
        &mut self,
        id: u64,
        ctx: Arc<RequestContext>,
        request: WatchRequest,
        timeout: Duration,
        _permit: WatchPermit,
    ) {
        let deadline = Instant::now() + timeout.min(Duration::from_millis(request.wait_ms.into()));
        let poll = Arc::new(LongPoll { ctx, client_after: request.after, deadline });
        let hold = self.holds.take(request.after);
        self.last_watch += 1;
        self.deadlines.insert((deadline, self.last_watch));
        let data = Request { id, poll: Arc::clone(&poll), _permit };
        self.watches.insert_poll(self.last_watch, request, poll, hold, data);
    }

    /// Returns whether all requests have their responses.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watches.values().len() == 0 && self.rejected.is_empty()
    }

    /// Returns the next response, with the id of its request. Its errors are those of [`Service::admit_watch`] and
    /// [`Service::watch`].
    pub fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<(u64, Page)> {
        if let Some((id, error)) = self.rejected.pop_front() {
            return Poll::Ready((id, Err(error)));
        }
        while !self.is_empty() {
            let Poll::Ready(update) = self.watches.poll_next(cx) else {
                let watch = ready!(self.poll_deadline(cx));
                self.watches.interrupt(watch);
                continue;
            };
            let response = match update {
                Update::Changes { watches, changes, revision, memory, hold } => self.finish(
                    &watches,
                    Ok((Response::Changes { revision, changes }, memory)),
                    hold,
                ),
                Update::Ended(watches, error) => self.finish(&watches, Err(error), None),
                Update::Synced(_) => None,
            };
            if let Some(response) = response {
                return Poll::Ready(response);
            }
        }
        Poll::Pending
    }

    /// Removes the one watch of an update, and keeps its history for the client's next request.
    fn finish(&mut self, watches: &[i64], page: Page, hold: Option<Hold>) -> Option<(u64, Page)> {
        let watch = *watches.first()?;
        let Request { id, poll, .. } = self.watches.remove(watch)?;
        self.deadlines.remove(&(poll.deadline, watch));
        if let Ok((Response::Changes { revision, changes }, _)) = &page {
            let renewed = || self.service.renew_hold(&poll.ctx, hold.as_ref(), *revision);
            self.holds.park(*revision, changes.len(), renewed);
        }
        Some((id, page))
    }

    /// Returns the next watch whose wait time is over.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<i64> {
        let Some(&(deadline, watch)) = self.deadlines.first() else { return Poll::Pending };
        while Instant::now() < deadline {
            if self.timer.is_elapsed() || deadline < self.timer.deadline() {
                self.timer.as_mut().reset(deadline);
            }
            ready!(self.timer.as_mut().poll(cx));
        }
        self.deadlines.pop_first();
        Poll::Ready(watch)
    }
}

impl Service {
    /// Returns the next changes of an admitted watch, with the memory that they occupy.
    ///
    /// If there are none when the request's wait time is over, returns only its new position. Dropping the future instead would
    /// lose that progress, and a compaction could then cancel the watch.
    ///
    /// # Errors
    /// `Compacted`; `Denied` or `LoginRefused` as soon as the permission is withdrawn; or a temporary error.
    pub async fn watch(self: &Arc<Self>, ctx: &RequestContext, request: WatchRequest) -> Page {
        let mut polls = Box::new(LongPolls::new(Arc::clone(self), ctx.clone()));
        polls.insert(0, Arc::new(ctx.clone()), request, Duration::MAX, WatchPermit::default());
        poll_fn(|cx| polls.poll_response(cx)).await.1
    }
}
