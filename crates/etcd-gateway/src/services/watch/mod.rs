//! etcd's Watch service, which multiplexes many watches over one stream.
//!
//! Watches on the same range and revision form a [`Group`], which polls the store as a single native watcher. All
//! groups send through one channel, so the events of a watch precede any response that depends on them.

pub(crate) mod group;
pub(crate) mod progress;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use etcd_wire::messages::{WatchCreateRequest, WatchRequest, WatchResponse, Watching};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use kv_service::{GaugeGuard, MemoryBudget, MemoryUse, Operation};
use kv_types::{Fault, KeyRange};
use prost::Message as _;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};

use crate::{
    caller::{Caller, signed},
    errors::{self, GrpcResult},
    kv::range::Keys,
    services::watch::{
        group::{EventBatch, Group, Member},
        progress::Progress,
    },
    transport::memory::Holdings,
};

/// The capacity of the channel to the client. Each item holds up to a page of changes, for any number of watches.
const OUTBOX_CAPACITY: usize = 4;

/// The memory of a watch, and of the task that serves a group of them, as measured and rounded up.
const MEMBER_BYTES: usize = 256;
const GROUP_BYTES: usize = 4 << 10;
const _: () =
    assert!(MEMBER_BYTES + GROUP_BYTES < MemoryBudget::WATCH, "the rehearsal relies on it");

/// The number of ended watches whose cancellation is still answered. Most clients never send one.
const ENDED_MAX: usize = 128;

/// The limits on the requests that share one round of catching up with the leader.
const BATCH_REQUESTS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 16 << 10;

/// The watch id of responses that do not belong to a watch.
const NO_WATCH: i64 = -1;

/// An item queued for the client.
pub(crate) enum Outgoing {
    One(WatchResponse),
    Error(tonic::Status),
    Batch(EventBatch),
}

type Outbox = mpsc::Sender<Outgoing>;

/// The error returned when the client has closed the stream.
struct Disconnected;

async fn send(outbox: &Outbox, item: Outgoing) -> Result<(), Disconnected> {
    outbox.send(item).await.map_err(|_closed| Disconnected)
}

pub(crate) fn watch(
    caller: Caller,
    holdings: Holdings,
    requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin + Send + 'static,
) -> impl Stream<Item = GrpcResult<WatchResponse>> + Send + 'static {
    let (outbox, receiver) = mpsc::channel(OUTBOX_CAPACITY);
    let events = Arc::clone(&caller.service().etcd_metrics().events);
    let watches = Watches {
        caller,
        outbox,
        holdings,
        tasks: JoinSet::new(),
        running: BTreeMap::new(),
        ended: BTreeSet::new(),
        live: HashMap::new(),
        next_id: 0,
        progress: Progress::new(),
    };
    // The task ends when the receiver is dropped.
    drop(tokio::spawn(watches.run(requests)));
    let items = stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|item| (item, receiver))
    });
    let responses = items.flat_map(|item| match item {
        Outgoing::One(response) => stream::iter(vec![Ok(response)]).left_stream(),
        Outgoing::Error(status) => stream::iter(vec![Err(status)]).left_stream(),
        // Responses are built lazily, since all of them together might not fit in memory.
        Outgoing::Batch(batch) => stream::iter(batch.into_responses().map(Ok)).right_stream(),
    });
    responses.inspect_ok(move |response| events.add(response.events.len() as u64))
}

/// The watches of one stream.
struct Watches {
    caller: Caller,
    outbox: Outbox,
    holdings: Holdings,
    /// The tasks of the groups. Each returns the ids of the watches that it canceled.
    tasks: JoinSet<Vec<i64>>,
    running: BTreeMap<i64, Running>,
    /// Watches that the server has ended. As in etcd, a client that cancels one of them gets a response.
    ended: BTreeSet<i64>,
    /// Groups that new watches can join.
    live: HashMap<group::GroupKey, GroupHandle>,
    next_id: i64,
    progress: Progress,
}

struct Running {
    handle: GroupHandle,
    /// The watch receives the events after this revision.
    after: u64,
    _permit: kv_service::WatchPermit,
    _counted: GaugeGuard,
}

/// A group and its task.
#[derive(Clone)]
struct GroupHandle {
    group: Arc<Group>,
    task: AbortHandle,
}

impl Watches {
    async fn run(mut self, mut requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin) {
        let mut interrupted = std::pin::pin!(self.caller.clone().interrupted());
        let _counted = self.caller.service().etcd_metrics().watch_streams.hold(1);
        let mut is_open = true;
        loop {
            let request = tokio::select! {
                biased;
                () = self.outbox.closed() => return,
                status = &mut interrupted => {
                    drop(send(&self.outbox, Outgoing::Error(status)).await);
                    return;
                }
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    for id in ended.unwrap_or_default() {
                        self.remove_if_canceled(id);
                    }
                    continue;
                }
                _revision = &mut self.progress.caught_up => match self.send_progress().await {
                    Ok(()) => continue,
                    Err(Disconnected) => return,
                },
                request = requests.next(), if is_open => request,
            };
            let batch = take_ready(request, &mut requests);
            // Existing watches continue after the client half-closes the stream.
            is_open = batch.last().is_some_and(Option::is_some);
            if self.handle(batch.into_iter().flatten().collect()).await.is_err() {
                return;
            }
        }
    }

    /// Handles requests that have arrived together.
    async fn handle(&mut self, batch: Vec<GrpcResult<WatchRequest>>) -> Result<(), Disconnected> {
        // A new watch and a progress response must reflect every write and compaction that was acknowledged before the request.
        let mut requests = batch.iter().flatten().filter_map(|it| it.request.as_ref());
        if requests.any(|it| matches!(it, Watching::Create(_) | Watching::Progress(_))) {
            Box::pin(self.caller.catch_up()).await;
        }
        for request in batch {
            match request.map(|it| it.request) {
                Ok(Some(Watching::Create(create))) => self.create(create).await?,
                Ok(Some(Watching::Cancel(cancel))) => self.cancel(cancel.watch_id).await?,
                Ok(Some(Watching::Progress(_))) => self.request_progress(),
                Ok(None) => {}
                Err(status) => {
                    send(&self.outbox, Outgoing::Error(status)).await?;
                    return Err(Disconnected);
                }
            }
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Disconnected> {
        let (id, range) = match self.accept(&request) {
            Ok(accepted) => accepted,
            Err(reason) => return self.reject(reason).await,
        };
        let native = kv_types::WatchRequest {
            ranges: vec![range.clone()],
            after: 0,
            previous: request.prev_kv,
            wait_ms: 0,
        };
        let admitted =
            match self.caller.service().admit_watch(&self.caller.ctx, &native, MEMBER_BYTES) {
                Ok(admitted) => admitted,
                Err(error) => return self.reject_with(&error).await,
            };
        // In this order: the revision must not follow a compaction that the watch is not checked against.
        let (now, oldest) = (self.caller.revision(), self.caller.view().applied().oldest_revision);
        // If a compaction has passed it meanwhile, the watch starts in the later state.
        let (member, now) = (Member::new(id, &request, oldest), now.max(oldest));
        let after = match request.start_revision {
            0 => None,
            start => Some(start.cast_unsigned() - 1),
        };
        let created = |revision| {
            let header = self.caller.header(revision);
            let created =
                WatchResponse { header, watch_id: id, created: true, ..Default::default() };
            Outgoing::One(created)
        };
        let group_key = group::GroupKey { range, previous: request.prev_kv };
        let permit = self.outbox.reserve().await.map_err(|_closed| Disconnected)?;
        let joins = |handle: &&GroupHandle| {
            handle.group.admit(member, (after, now), |revision| permit.send(created(revision)))
        };
        let is_compacted = after.is_some_and(|after| after + 1 < oldest);
        let handle = match self.live.get(&group_key).filter(|_| !is_compacted).filter(joins) {
            Some(handle) => handle.clone(),
            None => {
                let group_memory = match self
                    .caller
                    .service()
                    .memory()
                    .try_reserve(MemoryUse::Streams, GROUP_BYTES)
                {
                    Ok(memory) => memory,
                    Err(error) => {
                        self.caller.service().reject(&self.caller.ctx, Operation::Watch, &error);
                        return self.reject_with(&error).await;
                    }
                };
                send(&self.outbox, created(now)).await?;
                if is_compacted {
                    self.record_end(id);
                    return send(&self.outbox, Outgoing::One(compacted(&self.caller, id, oldest)))
                        .await;
                }
                let after = after.unwrap_or(now);
                let parts = (self.caller.clone(), self.outbox.clone(), self.holdings.clone());
                let group = Group::new(parts, group_key.clone(), member, (after, now));
                let target = self.progress.target.subscribe();
                let task = self.tasks.spawn(Arc::clone(&group).run(target, group_memory));
                let handle = GroupHandle { group, task };
                if after >= now {
                    self.live.insert(group_key, handle.clone());
                }
                handle
            }
        };
        let (after, counted) =
            (after.unwrap_or(now), self.caller.service().etcd_metrics().watches.hold(1));
        self.running.insert(id, Running { handle, after, _permit: admitted, _counted: counted });
        Ok(())
    }

    async fn reject_with(&mut self, error: &Fault) -> Result<(), Disconnected> {
        match error {
            Fault::Overloaded { .. } => {
                self.reject("etcdserver: too many watches for `limits.client-memory`").await
            }
            error => self.reject(&errors::cancel_reason(&self.caller.status(error))).await,
        }
    }

    async fn reject(&mut self, reason: &str) -> Result<(), Disconnected> {
        let refused = WatchResponse {
            header: self.caller.current_header(),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        send(&self.outbox, Outgoing::One(refused)).await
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
        self.remove_if_canceled(request.watch_id);
        let id = match request.watch_id {
            0 => {
                while self.running.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            taken if self.running.contains_key(&taken) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        self.ended.remove(&id);
        Ok((id, range))
    }

    async fn cancel(&mut self, id: i64) -> Result<(), Disconnected> {
        if !self.remove(id) && !self.ended.remove(&id) {
            return Ok(());
        }
        let header = self.caller.current_header();
        let canceled = WatchResponse { header, watch_id: id, canceled: true, ..Default::default() };
        send(&self.outbox, Outgoing::One(canceled)).await
    }

    /// Removes a watch, and returns whether it existed.
    fn remove(&mut self, id: i64) -> bool {
        let Some(Running { handle: GroupHandle { group, task }, .. }) = self.running.remove(&id)
        else {
            return false;
        };
        group.leave(id);
        let is_abandoned = group.is_abandoned();
        if is_abandoned {
            task.abort();
        }
        if (is_abandoned || group.has_ended())
            && self.live.get(&group.key).is_some_and(|live| Arc::ptr_eq(&live.group, &group))
        {
            self.live.remove(&group.key);
        }
        true
    }

    /// Removes a watch that its group has canceled. A client may reuse the id as soon as it sees the cancellation.
    fn remove_if_canceled(&mut self, id: i64) {
        if self.running.get(&id).is_some_and(|running| !running.handle.group.has(id)) {
            self.remove(id);
            self.record_end(id);
        }
    }

    fn record_end(&mut self, id: i64) {
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_first();
        }
        self.ended.insert(id);
    }
}

/// Returns `first` and the items that follow it without waiting. A final `None` is the end of the stream.
fn take_ready(
    first: Option<GrpcResult<WatchRequest>>,
    requests: &mut (impl Stream<Item = GrpcResult<WatchRequest>> + Unpin),
) -> Vec<Option<GrpcResult<WatchRequest>>> {
    let (mut batch, mut bytes) = (vec![first], 0);
    while let Some(Some(Ok(last))) = batch.last() {
        bytes += last.encoded_len();
        if batch.len() == BATCH_REQUESTS_MAX || bytes >= BATCH_BYTES_MAX {
            break;
        }
        let Some(next) = requests.next().now_or_never() else { break };
        batch.push(next);
    }
    batch
}

/// Returns the response that cancels a watch whose next revision has been compacted.
fn compacted(caller: &Caller, id: i64, oldest: u64) -> WatchResponse {
    WatchResponse {
        // As in etcd, the header has no revision, so no client resumes from it.
        header: caller.header(0),
        watch_id: id,
        canceled: true,
        compact_revision: signed(oldest),
        ..WatchResponse::default()
    }
}
