//! Watch groups: watches on the same range and revision share one poll of the store.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use etcd_wire::messages::{
    Event, EventType, FilterType, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use kv_net::Reservation;
use kv_service::Charge;
use kv_types::{Change, Fault, KeyRange, Response};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use crate::{
    services::watch::{
        Caller, Disconnected, Outbox, Outgoing, compacted, errors, progress::Target, signed,
    },
    transport::memory::{Held, Holdings},
};

/// The delay before retrying a poll that failed with a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The poll timeout while the target revision has not been applied yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(5);
/// The size above which a response is fragmented, if the client allows it: etcd's request limit plus its overhead.
const FRAGMENT_BYTES: usize = 2 << 20;

/// The parameters that the watches of a group share.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct GroupKey {
    pub(crate) range: KeyRange,
    /// True if events include the previous key-value pair.
    pub(crate) previous: bool,
}

/// One watch.
#[derive(Clone, Copy)]
pub(crate) struct Member {
    id: i64,
    /// The watch receives the events after this revision.
    after: u64,
    /// The compaction revision when the watch was created.
    compacted: u64,
    wants_puts: bool,
    wants_deletes: bool,
    wants_progress: bool,
    allows_fragments: bool,
    last_sent: Instant,
}

impl Member {
    pub(crate) fn new(id: i64, request: &WatchCreateRequest, compacted: u64) -> Self {
        Self {
            id,
            after: 0,
            compacted,
            wants_puts: !request.filters.contains(&FilterType::NoPut.into()),
            wants_deletes: !request.filters.contains(&FilterType::NoDelete.into()),
            wants_progress: request.progress_notify,
            allows_fragments: request.fragment,
            last_sent: Instant::now(),
        }
    }

    fn wants(&self, event: &Event) -> bool {
        let is_wanted = if event.kind == i32::from(EventType::Put) {
            self.wants_puts
        } else {
            self.wants_deletes
        };
        is_wanted && revision_of(event) > signed(self.after)
    }

    /// Copies an event, without a previous value that only the cache still has. Kubernetes relies on its absence.
    fn view(&self, event: &Event) -> Event {
        let prev_kv =
            event.prev_kv.as_ref().filter(|_| revision_of(event) > signed(self.compacted));
        Event { kind: event.kind, kv: event.kv.clone(), prev_kv: prev_kv.cloned() }
    }
}

/// A set of watches that one task serves.
pub(crate) struct Group {
    caller: Caller,
    outbox: Outbox,
    holdings: Holdings,
    pub(crate) key: GroupKey,
    members: Mutex<Members>,
    /// The revision up to which all events have been queued for the client.
    sent: watch::Sender<u64>,
}

struct Members {
    /// The revision up to which all events have been queued, or are about to be.
    after: u64,
    /// The watches by id.
    list: BTreeMap<i64, Member>,
    /// True once polling has stopped. The remaining watches only receive their cancellation.
    has_ended: bool,
}

impl Group {
    /// Creates a group with one watch that starts after revision `after`. Even if that is a future revision, the group
    /// starts no later than `now`, because watches that join start at the group's revision.
    pub(crate) fn new(
        (caller, outbox, holdings): (Caller, Outbox, Holdings),
        key: GroupKey,
        member: Member,
        (after, now): (u64, u64),
    ) -> Arc<Self> {
        let list = BTreeMap::from([(member.id, Member { after, ..member })]);
        let after = after.min(now);
        let members = Mutex::new(Members { after, list, has_ended: false });
        Arc::new(Self { caller, outbox, holdings, key, members, sent: watch::Sender::new(after) })
    }

    /// Adds a watch that starts after `after`, or else after `now`. Returns `false` if the group has ended or passed
    /// that revision. Calls `created` under the lock, so that the confirmation precedes the watch's first event.
    pub(crate) fn admit(
        &self,
        member: Member,
        (after, now): (Option<u64>, u64),
        created: impl FnOnce(u64),
    ) -> bool {
        let mut members = self.members.lock();
        let now = now.max(members.after);
        let after = after.unwrap_or(now);
        if members.has_ended || after < members.after {
            return false;
        }
        created(now);
        members.list.insert(member.id, Member { after, ..member });
        true
    }

    pub(crate) fn leave(&self, id: i64) {
        self.members.lock().list.remove(&id);
    }

    /// Returns whether a watch is in the group, which it is until its cancellation has been queued.
    pub(crate) fn has(&self, id: i64) -> bool {
        self.members.lock().list.contains_key(&id)
    }

    /// Returns whether the group is still polling although it has no watches.
    pub(crate) fn is_abandoned(&self) -> bool {
        let members = self.members.lock();
        members.list.is_empty() && !members.has_ended
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.members.lock().has_ended
    }

    pub(crate) fn sent(&self) -> watch::Receiver<u64> {
        self.sent.subscribe()
    }

    /// Sends events until the group ends, then cancels the remaining watches and returns their ids.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut target: watch::Receiver<Target>,
        _memory: Reservation,
    ) -> Vec<i64> {
        let end = self.poll_changes(&mut target).await;
        self.members.lock().has_ended = true;
        let mut ended = Vec::new();
        // One at a time, because the client may cancel some of the watches meanwhile.
        while let Ok(permit) = self.outbox.reserve().await {
            let mut members = self.members.lock();
            let Some((id, _member)) = members.list.pop_first() else { break };
            ended.push(id);
            permit.send(Outgoing::One(match &end {
                End::Compacted(oldest) => compacted(&self.caller, id, *oldest),
                End::Refused(reason) => WatchResponse {
                    header: self.caller.current_header(),
                    watch_id: id,
                    canceled: true,
                    cancel_reason: reason.clone(),
                    ..WatchResponse::default()
                },
                End::Disconnected => continue,
            }));
        }
        ended
    }

    async fn poll_changes(&self, target: &mut watch::Receiver<Target>) -> End {
        let (service, view) = (self.caller.service(), self.caller.view());
        let mut after = self.members.lock().after;
        loop {
            let released = target.wait_for(|target| after < target.limit()).await;
            let Ok(wanted) = released.map(|target| target.revision) else {
                return End::Disconnected;
            };
            let progress_interval = view.settings().etcd_progress;
            let wait = match wanted {
                wanted if wanted <= after => progress_interval,
                wanted if wanted <= view.applied().revision => Duration::ZERO,
                _ => CATCH_UP_TIMEOUT,
            };
            let request = kv_types::WatchRequest {
                ranges: vec![self.key.range.clone()],
                after,
                previous: self.key.previous,
                wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            };
            let retargeted = async {
                if target.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let result = service.watch(&self.caller.ctx, request, retargeted).await;
            let (revision, changes, memory) = match result {
                Ok((Response::Changes { revision, changes }, memory)) => {
                    (revision, changes, memory)
                }
                Ok(_) | Err(Fault::ShuttingDown { .. }) => return End::Disconnected,
                Err(Fault::Compacted { oldest, .. }) => match self.skip_to(oldest).await {
                    Ok(true) => (oldest - 1, Vec::new(), Charge::default()),
                    Ok(false) => return End::Compacted(oldest),
                    Err(Disconnected) => return End::Disconnected,
                },
                Err(error @ (Fault::Denied { .. } | Fault::LoginRefused { .. })) => {
                    return End::Refused(errors::cancel_reason(&self.caller.status(&error)));
                }
                Err(error) if error.is_too_large() => return End::Refused(error.to_string()),
                Err(_transient) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let events = changes.into_iter().map(event).collect();
            match self
                .dispatch((events, revision.max(after)), memory, target, progress_interval)
                .await
            {
                Ok(sent) => after = sent,
                Err(Disconnected) => return End::Disconnected,
            }
            self.sent.send_replace(after);
        }
    }

    /// Handles a compaction that has overtaken the group. On a lagging node, some members may start late enough to be
    /// unaffected: if so, cancels only the others and returns `true`.
    async fn skip_to(&self, oldest: u64) -> Result<bool, Disconnected> {
        let is_lost = |member: &&Member| member.after + 1 < oldest;
        loop {
            let permit = self.outbox.reserve().await.map_err(|_closed| Disconnected)?;
            let mut members = self.members.lock();
            if members.list.values().all(|member| is_lost(&member)) {
                members.has_ended = true;
                return Ok(false);
            }
            members.after = members.after.max(oldest - 1);
            let Some(id) = members.list.values().find(is_lost).map(|member| member.id) else {
                return Ok(true);
            };
            members.list.remove(&id);
            permit.send(Outgoing::One(compacted(&self.caller, id, oldest)));
        }
    }

    /// Queues events for the matching watches, and progress notifications for idle ones. Returns the revision reached;
    /// events beyond the target's limit are dropped and must be polled again.
    async fn dispatch(
        &self,
        (mut events, upto): (Vec<Event>, u64),
        memory: Charge,
        target: &watch::Receiver<Target>,
        progress_interval: Duration,
    ) -> Result<u64, Disconnected> {
        let memory = self.holdings.hold(memory);
        // Reserve first, so that selecting the recipients and queuing their events is atomic.
        let permit = self.outbox.reserve().await.map_err(|_closed| Disconnected)?;
        // Hold the borrow until the header is built, so that no later limit is below its revision.
        let target = target.borrow();
        let upto = upto.min(target.limit());
        events.retain(|event| revision_of(event) <= signed(upto));
        let header = self.caller.header(upto);
        let mut members = self.members.lock();
        members.after = upto;
        let mut recipients = Vec::new();
        for member in members.list.values_mut().filter(|member| member.after <= upto) {
            let is_progress_due =
                member.wants_progress && member.last_sent.elapsed() >= progress_interval;
            if is_progress_due || events.iter().any(|event| member.wants(event)) {
                member.last_sent = Instant::now();
                recipients.push(*member);
            }
        }
        if !recipients.is_empty() {
            permit.send(Outgoing::Batch(EventBatch { header, events, recipients, memory }));
        }
        Ok(upto)
    }
}

/// The reason why a group ends.
enum End {
    /// The client has disconnected, or the node is shutting down.
    Disconnected,
    /// The next revision has been compacted. Holds the oldest available revision.
    Compacted(u64),
    Refused(String),
}

fn event(change: Change) -> Event {
    let Change { revision, key, now, previous } = change;
    let kind = i32::from(if now.is_some() { EventType::Put } else { EventType::Delete });
    let kv = match now {
        Some(now) => now.into(),
        None => KeyValue { key, mod_revision: signed(revision), ..KeyValue::default() },
    };
    Event { kind, kv: Some(kv), prev_kv: previous.map(Into::into) }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// A batch of events and the watches that receive it.
pub(crate) struct EventBatch {
    header: Option<ResponseHeader>,
    events: Vec<Event>,
    recipients: Vec<Member>,
    memory: Held,
}

impl EventBatch {
    /// Returns the responses for all recipients. They are built lazily, since together they might not fit in memory.
    pub(crate) fn into_responses(self) -> impl Iterator<Item = WatchResponse> {
        let Self { header, events, recipients, memory } = self;
        recipients.into_iter().flat_map(move |member| {
            let _memory = &memory;
            let wanted =
                events.iter().filter(|event| member.wants(event)).map(|it| member.view(it));
            let parts = match member.allows_fragments {
                true => split(wanted, FRAGMENT_BYTES),
                false => vec![wanted.collect()],
            };
            let (last, header) = (parts.len() - 1, header.clone());
            parts.into_iter().enumerate().map(move |(index, events)| WatchResponse {
                header: header.clone(),
                watch_id: member.id,
                fragment: index < last,
                events,
                ..WatchResponse::default()
            })
        })
    }
}

/// Splits events into at least one fragment. A fragment exceeds `bytes_max` only if it holds a single event.
fn split(events: impl Iterator<Item = Event>, bytes_max: usize) -> Vec<Vec<Event>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for event in events {
        bytes += event.encoded_len();
        match parts.last_mut() {
            Some(part) if bytes <= bytes_max || part.is_empty() => part.push(event),
            _ => {
                bytes = event.encoded_len();
                parts.push(vec![event]);
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(revision: i64, bytes: usize) -> Event {
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            value: vec![0; bytes].into(),
            mod_revision: revision,
            ..KeyValue::default()
        };
        Event { kind: 0, kv: Some(kv), prev_kv: None }
    }

    #[test]
    fn batch_is_filtered_and_fragmented_per_watch() {
        let member = |id, after, request| Member { after, ..Member::new(id, &request, 1) };
        let all = WatchCreateRequest::default();
        let parts = WatchCreateRequest { fragment: true, ..WatchCreateRequest::default() };
        let deletes = WatchCreateRequest { filters: vec![0], ..WatchCreateRequest::default() };
        let batch = EventBatch {
            header: None,
            memory: None,
            events: vec![put(5, 1 << 20), put(6, 900 << 10), put(7, 1 << 20), put(8, 3 << 20)],
            recipients: vec![member(1, 6, all), member(2, 4, parts), member(3, 4, deletes)],
        };
        let sent = batch.into_responses().map(|response| {
            let revisions =
                response.events.iter().filter_map(|it| it.kv.as_ref()).map(|it| it.mod_revision);
            (response.watch_id, revisions.collect::<Vec<_>>(), response.fragment)
        });
        assert_eq!(
            sent.collect::<Vec<_>>(),
            [
                (1, vec![7, 8], false),
                (2, vec![5, 6], true),
                (2, vec![7], true),
                (2, vec![8], false),
                (3, vec![], false)
            ]
        );
    }
}
