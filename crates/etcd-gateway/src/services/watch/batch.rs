//! [`EventBatch`]: turns the events that some watches share into a response for each, according to its options.

use std::iter;

use etcd_wire::messages::{
    Event, EventType, FilterType, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use kv_types::{Change, Threshold};
use prost::Message as _;

use super::multicast::Multicast;
use crate::{caller::signed, transport::memory::Held};

/// The size above which a response is fragmented, if the client allows it: etcd's request limit plus its overhead.
const FRAGMENT_BYTES: Threshold = Threshold::new("watch fragment", 2 << 20).at_least(64);

/// The options of one watch.
#[derive(Clone, Copy)]
pub(super) struct Member {
    /// The watch receives the events after this revision.
    pub(super) after: u64,
    /// The compaction revision when the watch was created.
    compacted: u64,
    wants_puts: bool,
    wants_deletes: bool,
    pub(super) wants_progress: bool,
    allows_fragments: bool,
    pub(super) activity: Activity,
}

/// What a watch has received since the last tick of the progress notifications.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Events,
    Nothing,
    /// Nothing for a whole interval, so a notification is due.
    Overdue,
}

impl Member {
    pub(super) fn new(request: &WatchCreateRequest, after: u64, compacted: u64) -> Self {
        Self {
            after,
            compacted,
            wants_puts: !request.filters.contains(&FilterType::NoPut.into()),
            wants_deletes: !request.filters.contains(&FilterType::NoDelete.into()),
            wants_progress: request.progress_notify,
            allows_fragments: request.fragment,
            activity: Activity::Nothing,
        }
    }

    pub(super) fn wants(&self, event: &Event) -> bool {
        let is_wanted = if event.kind == i32::from(EventType::Put) {
            self.wants_puts
        } else {
            self.wants_deletes
        };
        is_wanted && revision_of(event) > signed(self.after)
    }

    /// Returns whether an event keeps its previous value. Kubernetes relies on the absence of one that only the cache still has.
    fn sees_previous(&self, event: &Event) -> bool {
        revision_of(event) > signed(self.compacted)
    }

    fn sees_same(&self, other: &Self, events: &[Event]) -> bool {
        events.iter().all(|it| {
            self.wants(it) == other.wants(it) && self.sees_previous(it) == other.sees_previous(it)
        })
    }

    fn view(&self, event: &Event) -> Event {
        let prev_kv = event.prev_kv.as_ref().filter(|_| self.sees_previous(event));
        Event { kind: event.kind, kv: event.kv.clone(), prev_kv: prev_kv.cloned() }
    }
}

pub(super) fn event(change: Change) -> Event {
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
    pub(super) header: Option<ResponseHeader>,
    pub(super) events: Vec<Event>,
    pub(super) recipients: Vec<(i64, Member)>,
    pub(super) memory: Held,
}

impl EventBatch {
    /// Returns the responses for all recipients. They are built lazily, since together they might not fit in memory.
    pub(crate) fn into_responses(self) -> impl Iterator<Item = Multicast> {
        let Self { header, events, recipients, memory } = self;
        let mut recipients = recipients.into_iter().peekable();
        let responses = iter::from_fn(move || {
            let _memory = &memory;
            let (watch_id, member) = recipients.next()?;
            let response = |events, fragment| {
                let header = header.clone();
                Multicast::from(WatchResponse {
                    header,
                    watch_id,
                    fragment,
                    events,
                    ..WatchResponse::default()
                })
            };
            let wanted =
                events.iter().filter(|event| member.wants(event)).map(|it| member.view(it));
            let (fragments, last) = match member.allows_fragments {
                true => split(wanted, FRAGMENT_BYTES.get()),
                false => (Vec::new(), wanted.collect()),
            };
            let fragments = Vec::from_iter(fragments.into_iter().map(|it| response(it, true)));
            let mut last = response(last, false);
            if fragments.is_empty() {
                let alike =
                    iter::from_fn(|| recipients.next_if(|(_, it)| it.sees_same(&member, &events)));
                last.copy_to(alike.map(|(id, _)| id));
            }
            Some(fragments.into_iter().chain([last]))
        });
        responses.flatten()
    }
}

/// Splits events into full fragments and the rest. A part exceeds `bytes_max` only if it holds a single event.
fn split(events: impl Iterator<Item = Event>, bytes_max: usize) -> (Vec<Vec<Event>>, Vec<Event>) {
    let (mut full, mut rest, mut bytes) = (Vec::new(), Vec::new(), 0);
    for event in events {
        bytes += event.encoded_len();
        if bytes > bytes_max && !rest.is_empty() {
            bytes = event.encoded_len();
            full.push(std::mem::take(&mut rest));
        }
        rest.push(event);
    }
    (full, rest)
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
    fn only_watches_that_see_the_same_share_a_response() {
        let positions = [(3, 1), (4, 2), (4, 5), (5, 5), (5, 5)];
        let members = positions.map(|(after, compacted)| {
            Member::new(&WatchCreateRequest::default(), after, compacted)
        });
        let (events, recipients) = (vec![put(5, 1), put(6, 1)], (0..).zip(members).collect());
        let batch = EventBatch { header: None, memory: None, events, recipients };
        let ids = |it: Multicast| Vec::from_iter(it.into_responses().map(|it| it.watch_id));
        assert_eq!(
            Vec::from_iter(batch.into_responses().map(ids)),
            [vec![0, 1], vec![2], vec![3, 4]]
        );
    }

    #[test]
    fn batch_is_filtered_and_fragmented_per_watch() {
        let member = |id, after, request| (id, Member::new(&request, after, 1));
        let all = WatchCreateRequest::default();
        let parts = WatchCreateRequest { fragment: true, ..WatchCreateRequest::default() };
        let deletes = WatchCreateRequest { filters: vec![0], ..WatchCreateRequest::default() };
        let batch = EventBatch {
            header: None,
            memory: None,
            events: vec![put(5, 1 << 20), put(6, 900 << 10), put(7, 1 << 20), put(8, 3 << 20)],
            recipients: vec![member(1, 6, all), member(2, 4, parts), member(3, 4, deletes)],
        };
        let sent = batch.into_responses().flat_map(Multicast::into_responses).map(|response| {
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
