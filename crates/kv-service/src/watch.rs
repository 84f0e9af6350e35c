//! Watch requests, which wait for a change.

use std::{
    future::poll_fn,
    iter,
    ops::ControlFlow::{Break, Continue},
    sync::Arc,
    time::Duration,
};

use kv_net::Reservation;
use kv_state::{
    access::{Keys, Need},
    answer_bytes,
    response_size::{event_bytes, memory_bytes},
    validation,
};
use kv_telemetry::audit::ResponseRecord;
use kv_types::{Fault, Overload, Response, Success, WatchRequest};
use tokio::time::{Instant, timeout_at};

use super::{Charge, MemoryUse, Operation, RequestContext, Service, shared_reads::Turn};
use kv_node::{
    base::{holds::Hold, read_request::ReadRequest},
    clients::Counted,
    dispatch::dispatcher::Job,
    handle::pending::Batch,
    read::watchers::{Polled, WatchInbox},
};

/// The time that a read of history may take beyond the timeout of its request.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The further time for a read of a stream that has timed out once.
const SLOW_READ_TIME: Duration = Duration::from_secs(30);
/// The memory of a range beyond its keys.
const RANGE_BYTES: usize = 256;

/// The memory of some watches, and their places among those of their user and their connection.
#[derive(Debug, Default)]
#[must_use]
pub struct WatchPermit {
    memory: Reservation,
    bytes: usize,
    counted: Option<[Counted; 2]>,
}

impl WatchPermit {
    /// Gives back a watch that was admitted with `bytes`.
    pub(super) fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.memory.shrink_to(self.bytes);
        self.counted.iter_mut().flatten().for_each(Counted::release_one);
    }
}

impl Service {
    /// Validates and authorizes a new watch, and reserves `bytes` and the memory of its ranges for as long as it lasts. It
    /// `is_resumed` if some node may have accepted it before.
    ///
    /// # Errors
    /// The watch is invalid or denied, its user has too many, or the memory budget is exhausted.
    pub fn admit_watch(
        &self,
        ctx: &RequestContext,
        request: &WatchRequest,
        bytes: usize,
        is_resumed: bool,
    ) -> Result<WatchPermit, Fault> {
        let ranges = request
            .ranges
            .iter()
            .map(|it| RANGE_BYTES + it.start.len() + it.end.as_ref().map_or(0, |end| end.len()));
        let mut permit = WatchPermit::default();
        self.add_watch(ctx, request, bytes + ranges.sum::<usize>(), is_resumed, &mut permit)
            .map(|()| permit)
    }

    /// Like [`admit_watch`](Self::admit_watch), for a watch of `bytes` in all that shares a permit with others.
    pub(super) fn add_watch(
        &self,
        ctx: &RequestContext,
        request: &WatchRequest,
        bytes: usize,
        is_resumed: bool,
        permit: &mut WatchPermit,
    ) -> Result<(), Fault> {
        ctx.record_requests(0);
        self.auth.extend_token_of(&ctx.principal);
        let (auth, missing) =
            (self.auth_of(ctx), (permit.bytes + bytes).saturating_sub(permit.memory.bytes()));
        let admit = || {
            validation::check_watch(self.local.node(), request)?;
            auth.check_read(&ReadRequest::Changes(request.clone(), None))?;
            Ok((
                self.count_watch(ctx, &auth, is_resumed)?,
                self.memory().try_reserve(MemoryUse::Streams, missing)?,
            ))
        };
        let (counted, memory) =
            admit().inspect_err(|error| self.reject(ctx, Operation::Watch, error))?;
        permit.memory.merge(memory);
        permit.bytes += bytes;
        match &mut permit.counted {
            Some(all) => all.iter_mut().zip(counted).for_each(|(all, one)| all.merge(one)),
            None => permit.counted = Some(counted),
        }
        Ok(())
    }

    /// Returns the next changes of an admitted watch, with the memory that they occupy.
    ///
    /// If there are none when the request's wait time is over, returns only its new position. Dropping
    /// the future instead would lose that progress, and a compaction could then cancel the watch. `hold` keeps the history
    /// after that position readable.
    ///
    /// # Errors
    /// `Compacted`; `Denied` or `LoginRefused` as soon as the permission is withdrawn; or a temporary error.
    pub async fn watch(
        &self,
        ctx: &RequestContext,
        request: WatchRequest,
        hold: Option<Hold>,
    ) -> Result<(Response, Charge), Fault> {
        let result = self.next_changes(ctx, request, hold, Instant::now()).await;
        self.record_watch(ctx, result.as_ref().map(|(response, _)| response));
        result
    }

    /// Like [`watch`](Self::watch), for a stream. A revision is read as a whole, so if that takes too long once, retries with the same
    /// timeout would never get past it.
    pub(super) async fn read_page(
        &self,
        ctx: &RequestContext,
        request: WatchRequest,
        hold: Option<Hold>,
    ) -> Result<(Response, Charge), Fault> {
        let mut result =
            self.next_changes(ctx, request.clone(), hold.clone(), Instant::now()).await;
        if matches!(result, Err(Fault::Timeout { .. })) {
            result = self.next_changes(ctx, request, hold, Instant::now() + SLOW_READ_TIME).await;
        }
        self.record_watch(ctx, result.as_ref().map(|(response, _)| response));
        result
    }

    pub(super) fn record_watch(&self, ctx: &RequestContext, result: Result<&Response, &Fault>) {
        if let Ok(Response::Changes { changes, .. }) = result {
            self.telemetry.metrics.watch_events.add(changes.len() as u64);
        }
        self.record(
            ctx,
            Operation::Watch,
            ResponseRecord::IfDenied(None),
            result.err(),
            Duration::ZERO,
        );
    }

    /// Checks that an admitted watch is still authorized.
    pub(super) fn authorize_watch(
        &self,
        ctx: &RequestContext,
        request: &WatchRequest,
    ) -> Result<(), Fault> {
        if !self.view.is_auth_enabled() {
            return Ok(());
        }
        let auth = Arc::unwrap_or_clone(self.auth_of(ctx)).for_open_watch();
        auth.check_all(request.ranges.iter().map(|range| Need::Read(Keys::Range(range))))
    }

    /// Serves a request from memory, or registers it to be woken through `inbox`.
    pub(super) fn poll_changes(
        &self,
        request: &WatchRequest,
        client_after: u64,
        inbox: &Arc<WatchInbox>,
    ) -> Polled {
        match self.dispatcher.consensus.is_recovered() {
            true => self.watchers.poll(request, client_after, inbox),
            // The read reports that the node is still recovering its data.
            false => Polled::NotCached,
        }
    }

    /// Returns a new hold for a watch that is now at `position`.
    pub(super) fn renew_hold(
        &self,
        ctx: &RequestContext,
        old: Option<&Hold>,
        position: u64,
    ) -> Option<Hold> {
        self.holds.renew(ctx.client_id(), old, position)
    }

    /// Returns whether a request without changes may wait. If not, its client needs the new position to resume at another node.
    pub(super) fn may_wait(&self, client_after: u64) -> bool {
        !self.watchers.is_compacted(client_after) && !self.local.lifecycle.is_winding_down()
    }

    /// Like [`watch`](Self::watch), without recording the result. The timeouts for reads and memory start no earlier than `not_before`.
    pub(super) async fn next_changes(
        &self,
        ctx: &RequestContext,
        mut request: WatchRequest,
        mut hold: Option<Hold>,
        not_before: Instant,
    ) -> Result<(Response, Charge), Fault> {
        let auth = Arc::new(Arc::unwrap_or_clone(self.auth_of(ctx)).for_open_watch());
        let node = self.local.node();
        let permission = ReadRequest::Changes(request.clone(), None);
        auth.check_read(&permission)?;
        let wait = Duration::from_millis(request.wait_ms.into());
        let inbox = WatchInbox::new(ctx.client_id());
        let (client_after, wait_until) = (request.after, Instant::now() + wait);
        let next_deadline = || Instant::now().max(wait_until).max(not_before) + READ_TIMEOUT;
        let first_key = request.ranges.first().map(|range| range.start.clone());
        let record_cost =
            |bytes, reading| self.record_cost(ctx, bytes, reading, || first_key.clone());
        let (mut payer, mut prepaid) = (ctx.payer_of_events(), Charge::default());
        loop {
            let polled = self.poll_changes(&request, client_after, &inbox);
            let turn = match polled {
                Polled::NotCached if self.dispatcher.consensus.is_recovered() => {
                    let is_pinned = hold.as_ref().is_some_and(Hold::is_held);
                    Box::pin(self.history_reads.turn(&request, is_pinned)).await
                }
                Polled::Ready(..) | Polled::Pending(_) | Polled::NotCached => Turn::Read(None),
            };
            let found = match (polled, turn) {
                (_, Turn::Shared(page)) if page.changes().is_empty() => {
                    request.after = page.revision();
                    continue;
                }
                (_, Turn::Shared(page)) => {
                    auth.recheck_read(&permission)?;
                    let bytes = page.changes().iter().map(event_bytes).sum();
                    Break(payer.try_charge(bytes).ok_or(bytes).map(|charge| {
                        let (revision, changes) = (page.revision(), page.changes().to_vec());
                        let response = Response::Changes { revision, changes };
                        record_cost(answer_bytes(&response), Duration::ZERO);
                        (response, charge)
                    }))
                }
                (Polled::Pending(watcher), Turn::Read(_)) => Continue(watcher),
                (Polled::Ready(changes, revision), Turn::Read(_)) => {
                    auth.recheck_read(&permission)?;
                    // The cache may evict these events before they are sent.
                    let response = Response::Changes { revision, changes };
                    record_cost(answer_bytes(&response), Duration::ZERO);
                    let bytes = memory_bytes(&response);
                    Break(payer.try_charge(bytes).map(|charge| (response, charge)).ok_or(bytes))
                }
                (Polled::NotCached, Turn::Read(reading)) => {
                    let read = ReadRequest::Changes(request.clone(), hold.clone());
                    let jobs = iter::once(Job::LocalRead(read, Arc::clone(&auth)));
                    let deadline = next_deadline();
                    let batch = Batch::charged(node, iter::once(payer.clone()));
                    let batch = self.dispatcher.dispatch_to(batch, jobs, deadline, None);
                    let result = batch.wait_until(deadline).await.pop().flatten();
                    let bill = batch.take_bills().pop().ok_or(Fault::Timeout { node })?;
                    let result =
                        result.ok_or(Fault::Timeout { node })?.and_then(Success::into_response);
                    record_cost(result.as_ref().map_or(0, answer_bytes), batch.reader_time());
                    // Sharing takes a copy, which is of no use unless a second watch can be charged too.
                    let capacity = self.memory().share(MemoryUse::Responses).capacity();
                    if let Ok(response @ Response::Changes { revision, changes }) = &result
                        && let Some(reading) = reading
                        && payer.cost(memory_bytes(response)) <= capacity / 2
                    {
                        reading.share(changes, *revision);
                    }
                    Break(match (bill.unpaid, result) {
                        (Some(bytes), _) => Err(bytes),
                        (None, Ok(Response::Changes { revision, changes }))
                            if changes.is_empty() =>
                        {
                            request.after = revision;
                            continue;
                        }
                        (None, result) => Ok((result?, bill.charge)),
                    })
                }
            };
            let watcher = match found {
                Continue(watcher) => watcher,
                Break(Ok((response, charge))) => {
                    prepaid.merge(charge);
                    return Ok((response, prepaid));
                }
                Break(Err(bytes)) => {
                    drop(std::mem::take(&mut prepaid));
                    // The delay is not the client's fault, so a compaction must not cancel the watch meanwhile.
                    hold = self.renew_hold(ctx, hold.as_ref(), request.after);
                    payer.prepaid = payer.cost(bytes);
                    let deadline = next_deadline();
                    let charge = timeout_at(deadline, payer.account.charge(payer.prepaid));
                    prepaid = Box::pin(charge)
                        .await
                        .map_err(|_elapsed| Overload::ResponseMemory.at(node))?;
                    continue;
                }
            };
            (payer.prepaid, prepaid) = (0, Charge::default());
            drop(hold.take());
            // A change of permissions wakes all watchers for this check.
            auth.recheck_read(&permission)?;
            if Instant::now() < wait_until && self.may_wait(client_after) {
                drop(timeout_at(wait_until, poll_fn(|cx| inbox.poll_filled(cx))).await);
            }
            if let Some(revision) = watcher.cancel() {
                return Ok((Response::Changes { revision, changes: Vec::new() }, prepaid));
            }
            for (.., wakeup) in inbox.take() {
                request.after = request.after.max(wakeup.unchanged_until);
                hold = Some(wakeup.hold);
            }
        }
    }
}
