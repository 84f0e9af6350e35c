//! etcd's Watch service, which multiplexes many watches over one stream.
//!
//! One task serves a stream from a [`Subscription`], and sends through one channel, so the events of a watch precede any response
//! that depends on them.
//!
//! The response to a progress request reports the revision of all watches of the stream, and a client resumes each of them after
//! that revision. Each must therefore have sent all events up to it, or events would be lost, and none beyond it, or events would be
//! duplicated.

mod batch;
mod events;
mod invalid_token;
mod member;
mod multicast;
mod requests;

use std::{collections::BTreeSet, pin::pin, sync::Arc};

use bytes::Bytes;
use etcd_wire::messages::{WatchCreateRequest, WatchRequest, WatchResponse, Watching};
use futures::{Stream, StreamExt as _, TryStreamExt as _, future::OptionFuture, stream};
use kv_net::when_woken;
use kv_service::{GaugeGuard, Subscription, Update};
use kv_types::{Fault, KeyRange, Revision, Threshold};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use self::{
    batch::EventBatch,
    member::{Activity, Member},
    multicast::Multicast,
};
use crate::{
    caller::{Caller, signed},
    errors::{self, GrpcResult},
    kv::range::Keys,
    transport::memory::Holdings,
};

pub(crate) use self::invalid_token::watch_with_invalid_token;

/// The capacity of the channel to the client. Each item holds up to a page of changes, for any number of watches.
const OUTBOX_CAPACITY: Threshold = Threshold::new("watch outbox", 4);

/// The number of ended watches whose cancellation is still answered. Most clients never send one.
const ENDED_MAX: usize = 128;

/// The watch id of responses that do not belong to a watch.
const NO_WATCH: i64 = -1;

/// An item queued for the client.
enum Outgoing {
    One(WatchResponse),
    Error(tonic::Status),
    Batch(EventBatch),
}

/// The error returned when the client has closed the stream.
struct Disconnected;

pub(crate) fn watch(
    caller: Caller,
    holdings: Holdings,
    requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin + Send + 'static,
) -> impl Stream<Item = GrpcResult<Multicast>> + Send + 'static {
    let (outbox, mut receiver) = mpsc::channel(OUTBOX_CAPACITY.get());
    let events = Arc::clone(&caller.service().etcd_metrics().events);
    let watches = Watches {
        subscription: Subscription::new(Arc::clone(caller.service()), caller.ctx.clone()),
        counted: caller.service().etcd_metrics().watches.hold(0),
        caller,
        outbox,
        holdings,
        ended: BTreeSet::new(),
        next_id: 0,
        progress_requests: 0,
        syncing: 0,
        notify_at: None,
    };
    // The task ends when the receiver is dropped.
    drop(kv_runtime::spawn(watches.run(requests)));
    let items = stream::poll_fn(move |context| receiver.poll_recv(context));
    let responses = items.flat_map(|item| match item {
        Outgoing::One(response) => stream::iter(vec![Ok(Multicast::from(response))]).left_stream(),
        Outgoing::Error(status) => stream::iter(vec![Err(status)]).left_stream(),
        // Responses are built lazily, since all of them together might not fit in memory.
        Outgoing::Batch(batch) => stream::iter(batch.into_responses().map(Ok)).right_stream(),
    });
    responses.inspect_ok(move |response| events.add(response.event_count() as u64))
}

/// Returns the response to a request that creates no watch.
fn rejection(caller: &Caller, reason: &str) -> WatchResponse {
    WatchResponse {
        header: caller.current_header(),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..WatchResponse::default()
    }
}

/// The watches of one stream.
struct Watches {
    caller: Caller,
    outbox: mpsc::Sender<Outgoing>,
    holdings: Holdings,
    subscription: Subscription<Member>,
    counted: GaugeGuard,
    /// Watches that the server has ended. As in etcd, a client that cancels one of them gets a response.
    ended: BTreeSet<i64>,
    next_id: i64,
    /// The progress requests without a response, of which the sync in progress covers the first `syncing`.
    progress_requests: u64,
    syncing: u64,
    /// The next tick of the progress notifications, if a watch wants them.
    notify_at: Option<Instant>,
}

impl Watches {
    async fn run(mut self, requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin) {
        let (caller, outbox) = (self.caller.clone(), self.outbox.clone());
        let mut ended = when_woken(async move {
            kv_runtime::select! {
                biased;
                () = outbox.closed() => None,
                status = caller.interrupted() => Some(status),
            }
        });
        let _counted = self.caller.service().etcd_metrics().watch_streams.hold(1);
        let caller = self.caller.clone();
        let mut batches = pin!(requests::batches(requests, || caller.try_refresh()).fuse());
        loop {
            let handled = kv_runtime::select! {
                biased;
                status = &mut ended => match status {
                    Some(status) => self.send(Outgoing::Error(status)).await.and(Err(Disconnected)),
                    None => return,
                },
                Some(()) = OptionFuture::from(self.notify_at.map(sleep_until)) => {
                    self.notify_idle();
                    Ok(())
                }
                // Without a bias between them, or a flood of one would hold up the other.
                next = async {
                    kv_runtime::select! {
                        update = self.subscription.next() => Ok(update),
                        // Existing watches continue after the client half-closes the stream.
                        Some(batch) = batches.next() => Err(batch),
                    }
                } => match next {
                    Ok(update) => self.deliver(update).await,
                    Err(batch) => Box::pin(self.handle(batch)).await,
                },
            };
            self.counted.set(self.subscription.values().len() as u64);
            if handled.is_err() {
                return;
            }
        }
    }

    async fn send(&mut self, item: Outgoing) -> Result<(), Disconnected> {
        self.outbox.reserve().await.map(|permit| permit.send(item)).map_err(|_closed| Disconnected)
    }

    async fn deliver(&mut self, update: Update) -> Result<(), Disconnected> {
        match update {
            Update::Changes { watches, changes, revision, memory, .. } => {
                let recipient = |id| {
                    let member = self.subscription.get_mut(id)?;
                    member.activity = match member.activity {
                        _ if changes.iter().any(|change| member.wants(change)) => Activity::Events,
                        Activity::Overdue => Activity::Nothing,
                        Activity::Events | Activity::Nothing => return None,
                    };
                    Some((id, *member))
                };
                let recipients = Vec::from_iter(watches.into_iter().filter_map(recipient));
                if recipients.is_empty() {
                    return Ok(());
                }
                let (header, memory) = (self.caller.header(revision), self.holdings.hold(memory));
                self.send(Outgoing::Batch(EventBatch { header, changes, recipients, memory })).await
            }
            Update::Ended(watches, error) => Box::pin(self.end(watches, &error)).await,
            Update::Synced(revision) => Box::pin(self.send_progress(revision)).await,
        }
    }

    /// Tells the client that the server has ended some watches.
    async fn end(&mut self, watches: Vec<i64>, error: &Fault) -> Result<(), Disconnected> {
        let mut response = WatchResponse {
            header: self.caller.current_header(),
            canceled: true,
            ..WatchResponse::default()
        };
        if let Fault::Compacted { oldest, .. } = error {
            // As in etcd, the header has no revision, so no client resumes from it.
            (response.header, response.compact_revision) =
                (self.caller.header(Revision::ZERO), signed(oldest.0));
        } else if error.is_too_large() {
            // The Go client and `python-etcd3` report a cancellation only if it is a compaction. The remedy is the same:
            // to list the keys again, since resuming would fail at the same revision.
            response.header = self.caller.header(Revision::ZERO);
            response.compact_revision = signed((self.caller.revision() + 1).0);
            response.cancel_reason = error.to_string();
        } else {
            response.cancel_reason = errors::cancel_reason(&self.caller.status(error));
        }
        for watch_id in watches {
            if self.ended.len() == ENDED_MAX {
                self.ended.pop_first();
            }
            self.ended.insert(watch_id);
            self.send(Outgoing::One(WatchResponse { watch_id, ..response.clone() })).await?;
        }
        Ok(())
    }

    /// Starts a sync for the progress requests. One in progress keeps its revision, or a node that lags might never reach it.
    fn start_sync(&mut self) {
        if self.syncing == 0 && self.progress_requests > 0 {
            self.syncing = self.progress_requests;
            self.subscription.sync(self.caller.revision());
        }
    }

    /// Responds to the progress requests that a sync has covered.
    async fn send_progress(&mut self, revision: Revision) -> Result<(), Disconnected> {
        let requests = std::mem::take(&mut self.syncing);
        self.progress_requests -= requests;
        self.start_sync();
        // As in etcd, send nothing if there is no watch, or if a watch would resume before its start revision.
        if self
            .subscription
            .values()
            .map(|member| member.after)
            .max()
            .is_some_and(|after| after <= revision)
        {
            let header = self.caller.header(revision);
            let response = WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() };
            for _ in 0..requests {
                self.send(Outgoing::One(response.clone())).await?;
            }
        }
        Ok(())
    }

    /// As in etcd, each tick notifies the watches that have had no event since the last one.
    fn notify_idle(&mut self) {
        let mut is_wanted = false;
        self.subscription.report(|member| {
            let is_due = member.wants_progress && member.activity != Activity::Events;
            member.activity = if is_due { Activity::Overdue } else { Activity::Nothing };
            is_wanted |= member.wants_progress;
            is_due
        });
        self.notify_at = self.next_tick().filter(|_| is_wanted);
    }

    fn next_tick(&self) -> Option<Instant> {
        Instant::now().checked_add(self.caller.view().settings().etcd_progress)
    }

    /// Handles requests that have arrived together.
    async fn handle(&mut self, batch: Vec<GrpcResult<WatchRequest>>) -> Result<(), Disconnected> {
        for request in batch {
            match request.map(|it| it.request) {
                Ok(Some(Watching::Create(create))) => self.create(create).await?,
                Ok(Some(Watching::Cancel(cancel))) => self.cancel(cancel.watch_id).await?,
                Ok(Some(Watching::Progress(_))) => self.progress_requests += 1,
                Ok(None) => {}
                Err(status) => {
                    self.send(Outgoing::Error(status)).await?;
                    return Err(Disconnected);
                }
            }
        }
        self.start_sync();
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Disconnected> {
        let (id, range) = match self.accept(&request) {
            Ok(accepted) => accepted,
            Err(reason) => return self.reject(reason).await,
        };
        // In this order: the revision must not follow a compaction that the watch is not checked against.
        let (now, oldest) = (self.caller.revision(), self.caller.view().known_oldest_revision());
        // If a compaction has passed it meanwhile, the watch starts in the later state.
        let now = now.max(oldest);
        let after = request.start_revision.cast_unsigned().checked_sub(1).map_or(now, Revision);
        let member = Member::new(&request, after, oldest);
        // A client that has lost its node creates its watches again, at the revisions that they had reached.
        let start = (after, request.start_revision > 0);
        if let Err(error) = self.subscription.insert(id, &range, start, request.prev_kv, member) {
            return self.reject_with(&error).await;
        }
        if request.progress_notify && self.notify_at.is_none() {
            self.notify_at = self.next_tick();
        }
        let header = self.caller.header(now);
        self.send(Outgoing::One(WatchResponse {
            header,
            watch_id: id,
            created: true,
            ..Default::default()
        }))
        .await?;
        // The cache may still have its events.
        if after + 1 < oldest {
            self.subscription.remove(id);
            return self.end(vec![id], &Fault::Compacted { requested: after, oldest }).await;
        }
        Ok(())
    }

    async fn reject_with(&mut self, error: &Fault) -> Result<(), Disconnected> {
        match error {
            Fault::Saturated { .. } => {
                self.reject("etcdserver: too many watches for `limits.client-memory`").await
            }
            error => self.reject(&errors::cancel_reason(&self.caller.status(error))).await,
        }
    }

    async fn reject(&mut self, reason: &str) -> Result<(), Disconnected> {
        self.send(Outgoing::One(rejection(&self.caller, reason))).await
    }

    /// Returns the id and range of a new watch, or the reason for rejecting it.
    fn accept(&mut self, request: &WatchCreateRequest) -> Result<(i64, KeyRange), &'static str> {
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted");
        }
        // As in etcd, an empty key stands for the smallest key.
        let key = if request.key.is_empty() { Bytes::from("\0") } else { request.key.clone() };
        let range = match Keys::new(&key, &request.range_end) {
            Ok(keys @ (Keys::One(_) | Keys::Range(_))) => keys.range(),
            Ok(Keys::None) | Err(_) => return Err("mvcc: watcher range is empty"),
        };
        let id = match request.watch_id {
            0 => {
                while self.subscription.get_mut(self.next_id).is_some() {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            taken if self.subscription.get_mut(taken).is_some() => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        self.ended.remove(&id);
        Ok((id, range))
    }

    async fn cancel(&mut self, id: i64) -> Result<(), Disconnected> {
        if self.subscription.remove(id).is_none() && !self.ended.remove(&id) {
            return Ok(());
        }
        let header = self.caller.current_header();
        let canceled = WatchResponse { header, watch_id: id, canceled: true, ..Default::default() };
        self.send(Outgoing::One(canceled)).await
    }
}
