//! Admits watches, and reads their changes.

use std::{iter, sync::Arc, time::Duration};

use kv_net::Reservation;
use kv_state::{
    access::{Keys, Need},
    answer_bytes,
    response_size::{event_bytes, memory_bytes},
    validation,
};
use kv_telemetry::audit::ResponseRecord;
use kv_types::{Change, Fault, Overload, Response, Revision, Success, WatchRequest};
use tokio::time::{Instant, timeout_at};

use super::{Charge, MemoryUse, Operation, RequestContext, Service, shared_reads::Turn};
use kv_node::{
    auth::AuthContext,
    base::{account::Payer, holds::Hold, read_request::ReadRequest},
    clients::Counted,
    dispatch::dispatcher::Job,
    handle::pending::Batch,
};

/// The time that a read of history may take beyond the timeout of its request.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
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

    /// Records the number of events in an update, or an error.
    pub(super) fn record_watch(&self, ctx: &RequestContext, result: Result<usize, &Fault>) {
        if let Ok(events) = result {
            self.telemetry.metrics.watch_events.add(events as u64);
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

    /// Returns the changes for a request and the revision up to which they are complete, unless they are not in memory, or would
    /// take too long to find there.
    pub(super) fn changes_in_memory(
        &self,
        request: &WatchRequest,
    ) -> Option<(Vec<Change>, Revision)> {
        // Otherwise the read reports that the node is still recovering its data.
        self.dispatcher.consensus.is_recovered().then(|| self.state.changes_in_memory(request))?
    }

    /// Returns a new hold for a watch that is now at `position`.
    pub(super) fn renew_hold(
        &self,
        ctx: &RequestContext,
        old: Option<&Hold>,
        position: Revision,
    ) -> Option<Hold> {
        self.holds.renew(ctx.client_id(), old, position)
    }

    /// Returns whether a request without changes may wait. If not, its client needs the new position to resume at another node.
    pub(super) fn may_wait(&self, client_after: Revision) -> bool {
        !self.watchers.is_compacted(client_after) && !self.local.lifecycle.is_winding_down()
    }

    /// Returns the next changes for a request with their memory, or else its new position. It waits for the disk and for memory,
    /// but not for a change. Their timeouts start no earlier than `not_before`.
    pub(super) async fn read_page(
        &self,
        ctx: &RequestContext,
        mut request: WatchRequest,
        mut hold: Option<Hold>,
        not_before: Instant,
    ) -> Result<(Response, Charge), Fault> {
        let node = self.local.node();
        if Instant::now() > not_before + READ_TIMEOUT {
            return Err(Overload::ReadQueue.at(node));
        }
        let auth = Arc::new(Arc::unwrap_or_clone(self.auth_of(ctx)).for_open_watch());
        auth.check_read(&ReadRequest::Changes(request.clone(), None))?;
        let next_deadline = || Instant::now().max(not_before) + READ_TIMEOUT;
        let (mut payer, mut prepaid) = (ctx.payer_of_events(), Charge::default());
        loop {
            let in_memory = self.changes_in_memory(&request);
            let is_caught_up = in_memory.is_some();
            let (page, reading) = match in_memory {
                Some((changes, revision)) => (charged(&payer, changes, revision), Duration::ZERO),
                None => {
                    let read =
                        self.read_history(&request, hold.as_ref(), &auth, &payer, next_deadline);
                    read.await?
                }
            };
            let bytes = page.as_ref().map_or(0, |(response, _)| answer_bytes(response));
            self.record_cost(ctx, bytes, reading, || Some(request.ranges.first()?.start.clone()));
            match page {
                Ok((Response::Changes { revision, changes }, _))
                    if changes.is_empty() && !is_caught_up =>
                {
                    request.after = revision;
                }
                Ok((response, charge)) => {
                    prepaid.merge(charge);
                    return Ok((response, prepaid));
                }
                Err(bytes) => {
                    drop(std::mem::take(&mut prepaid));
                    // The delay is not the client's fault, so a compaction must not cancel the watch meanwhile.
                    hold = self.renew_hold(ctx, hold.as_ref(), request.after);
                    payer.prepaid = payer.cost(bytes);
                    let charge = timeout_at(next_deadline(), payer.account.charge(payer.prepaid));
                    prepaid = Box::pin(charge)
                        .await
                        .map_err(|_elapsed| Overload::ResponseMemory.at(node))?;
                }
            }
        }
    }

    /// Reads a page of the history, or takes the one that another watch has read. Also returns the time of a reader thread.
    async fn read_history(
        &self,
        request: &WatchRequest,
        hold: Option<&Hold>,
        auth: &Arc<AuthContext>,
        payer: &Payer,
        deadline: impl Fn() -> Instant,
    ) -> Result<(Charged, Duration), Fault> {
        let turn = match self.dispatcher.consensus.is_recovered() {
            true => {
                Box::pin(self.history_reads.turn(request, hold.is_some_and(Hold::is_held))).await
            }
            false => Turn::Read(None),
        };
        let reading = match turn {
            Turn::Shared(page) => {
                let bytes = page.changes().iter().map(event_bytes).sum();
                let respond = |charge| {
                    let (revision, changes) = (page.revision(), page.changes().to_vec());
                    (Response::Changes { revision, changes }, charge)
                };
                return Ok((payer.try_charge(bytes).map(respond).ok_or(bytes), Duration::ZERO));
            }
            Turn::Read(reading) => reading,
        };
        let (node, deadline) = (self.local.node(), deadline());
        let read = ReadRequest::Changes(request.clone(), hold.cloned());
        let jobs = iter::once(Job::LocalRead(read, Arc::clone(auth)));
        let batch = Batch::charged(node, iter::once(payer.clone()));
        let batch = self.dispatcher.dispatch_to(batch, jobs, deadline, None);
        let result = batch.wait_until(deadline).await.pop().flatten();
        let bill = batch.take_bills().pop().ok_or(Fault::Timeout { node })?;
        let result = result.ok_or(Fault::Timeout { node })?.and_then(Success::into_response);
        // Sharing takes a copy, which is of no use unless a second watch can be charged too.
        let capacity = self.memory().share(MemoryUse::Responses).capacity();
        if let Ok(response @ Response::Changes { revision, changes }) = &result
            && let Some(reading) = reading
            && payer.cost(memory_bytes(response)) <= capacity / 2
        {
            reading.share(changes, *revision);
        }
        let page = match bill.unpaid {
            Some(bytes) => Err(bytes),
            None => Ok((result?, bill.charge)),
        };
        Ok((page, batch.reader_time()))
    }
}

/// A response with its memory, or else the number of bytes that are not available for it.
type Charged = Result<(Response, Charge), usize>;

/// Charges for events from the cache, which may evict them before they are sent.
pub(super) fn charged(payer: &Payer, changes: Vec<Change>, revision: Revision) -> Charged {
    let response = Response::Changes { revision, changes };
    let bytes = memory_bytes(&response);
    payer.try_charge(bytes).map(|charge| (response, charge)).ok_or(bytes)
}
