//! Watch requests, which wait for a change.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::{FusedFuture as _, FutureExt as _};
use kv_state::{jobs::Answer, limits::Limits};
use raft_rpc::{Reservation, Response, WatchRequest, WireError};

use super::{MemoryUse, Operation, RequestContext, Service};
use crate::{
    base::read_request::ReadRequest, dispatch::dispatcher::Job, read::watchers::Polled,
    telemetry::audit::ResponseRecord,
};

/// The time that a read of history may take beyond the timeout of its request.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The memory of a waiting native request, and of each range beyond its keys.
const REQUEST_BYTES: usize = 2 << 10;
const RANGE_BYTES: usize = 256;

impl Service {
    /// Validates and authorizes a new watch, and reserves `bytes` and the memory of its ranges for as long as it lasts.
    ///
    /// # Errors
    /// The watch is invalid or denied, or the memory budget is exhausted.
    pub fn admit_watch(
        &self,
        ctx: &RequestContext,
        request: &WatchRequest,
        bytes: usize,
    ) -> Result<Reservation, WireError> {
        self.auth.extend_token_of(&ctx.principal);
        let ranges = request
            .ranges
            .iter()
            .map(|it| RANGE_BYTES + it.start.len() + it.end.as_ref().map_or(0, |end| end.len()));
        Limits::check_watch(self.local.node(), request)
            .and_then(|()| {
                self.auth_of(ctx).check_read(&ReadRequest::Changes(request.clone(), None))
            })
            .and_then(|()| {
                self.memory().try_reserve(MemoryUse::Streams, bytes + ranges.sum::<usize>())
            })
            .inspect_err(|error| self.reject(ctx, Operation::Watch, error))
    }

    /// Serves a watch that consists of a single request.
    ///
    /// # Errors
    /// As for [`admit_watch`](Self::admit_watch) and [`watch`](Self::watch).
    pub(crate) async fn watch_once(
        &self,
        ctx: &RequestContext,
        mut request: WatchRequest,
        timeout: Duration,
    ) -> Answer {
        let _memory = self.admit_watch(ctx, &request, REQUEST_BYTES)?;
        request.wait_ms =
            request.wait_ms.min(u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX));
        self.watch(ctx, request, std::future::pending()).await.map(|(response, _memory)| response)
    }

    /// Returns the next changes of an admitted watch, with the memory that they occupy.
    ///
    /// If there are none when the request's wait time is over or `interrupt` completes, returns only its new position. Dropping
    /// the future instead would lose that progress, and a compaction could then cancel the watch.
    ///
    /// # Errors
    /// `Compacted`; `Denied` or `LoginRefused` as soon as the permission is withdrawn; or a temporary error.
    pub async fn watch(
        &self,
        ctx: &RequestContext,
        request: WatchRequest,
        interrupt: impl Future<Output = ()>,
    ) -> Result<(Response, Reservation), WireError> {
        let result = self.next_changes(ctx, request, interrupt).await;
        if let Ok((Response::Changes { changes, .. }, _)) = &result {
            self.telemetry.metrics.watch_events.add(changes.len() as u64);
        }
        self.record(
            ctx,
            Operation::Watch,
            ResponseRecord::IfDenied(None),
            result.as_ref().err(),
            Duration::ZERO,
        );
        result
    }

    async fn next_changes(
        &self,
        ctx: &RequestContext,
        mut request: WatchRequest,
        interrupt: impl Future<Output = ()>,
    ) -> Result<(Response, Reservation), WireError> {
        let auth = Arc::new(Arc::unwrap_or_clone(self.auth_of(ctx)).for_open_watch());
        let watchers = &self.monitor.watchers;
        let permission = ReadRequest::Changes(request.clone(), None);
        auth.check_read(&permission)?;
        let wait = Duration::from_millis(request.wait_ms.into());
        let mut interrupt = pin!(tokio::time::timeout(wait, interrupt).map(drop).fuse());
        let (client_after, wait_until) = (request.after, Instant::now() + wait);
        // A position beyond this node's may stem from a store that is about to be restored here, whose history is lost.
        let may_use_pin = client_after <= watchers.revision();
        let mut pin = None;
        let cached = |revision, changes| {
            Ok((Response::Changes { revision, changes }, Reservation::default()))
        };
        loop {
            let polled = match self.dispatcher.consensus.is_recovered() {
                true => watchers.poll(&request, client_after),
                // The read reports that the node is still recovering its data.
                false => Polled::NotCached,
            };
            let watcher = match polled {
                Polled::Ready(changes, revision) => {
                    auth.recheck_read(&permission)?;
                    return cached(revision, changes);
                }
                Polled::Pending(watcher) => watcher,
                Polled::NotCached => {
                    let read = Job::Read(
                        ReadRequest::Changes(request.clone(), pin.clone()),
                        Arc::clone(&auth),
                    );
                    let deadline = Instant::now().max(wait_until) + READ_TIMEOUT;
                    let batch = self.dispatcher.dispatch([read].into_iter(), deadline, None);
                    let result = batch.wait_until(deadline).await.pop().flatten();
                    let response =
                        result.unwrap_or(Err(WireError::Timeout { node: self.local.node() }))?;
                    if let Response::Changes { revision, changes } = &response
                        && changes.is_empty()
                    {
                        request.after = *revision;
                        continue;
                    }
                    return Ok((response, batch.take_memory()));
                }
            };
            drop(pin.take());
            // A change of permissions wakes all watchers for this check.
            auth.recheck_read(&permission)?;
            let is_due = interrupt.is_terminated()
                || watchers.is_compacted(client_after)
                || self.local.lifecycle.is_winding_down();
            let woken = match is_due {
                true => watcher.wait(async {}).await,
                false => watcher.wait(&mut interrupt).await,
            };
            match woken {
                Ok(wakeup) => {
                    request.after = request.after.max(wakeup.unchanged_until);
                    pin = wakeup.pin.filter(|_| may_use_pin);
                }
                Err(revision) => return cached(revision, Vec::new()),
            }
        }
    }
}
