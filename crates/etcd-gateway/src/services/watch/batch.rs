//! [`EventBatch`]: turns the events that some watches share into a response for each, according to its options.

use std::{iter, sync::Arc};

use etcd_wire::messages::{ResponseHeader, WatchResponse};
use kv_types::{Change, Threshold};

use super::{
    events::{Events, Page},
    member::Member,
    multicast::Multicast,
};
use crate::transport::memory::Held;

/// The size above which a response is fragmented, if the client allows it: etcd's request limit plus its overhead.
const FRAGMENT_BYTES: Threshold = Threshold::new("watch fragment", 2 << 20).at_least(64);

/// A batch of changes and the watches that receive it.
pub(crate) struct EventBatch {
    pub(super) header: Option<ResponseHeader>,
    pub(super) changes: Vec<Change>,
    pub(super) recipients: Vec<(i64, Member)>,
    pub(super) memory: Held,
}

impl EventBatch {
    /// Returns the responses for all recipients. They are built lazily, since together they might not fit in memory.
    pub(crate) fn into_responses(self) -> impl Iterator<Item = Multicast> {
        let Self { header, changes, recipients, memory } = self;
        let page = Arc::new(Page { changes, _memory: memory });
        let mut recipients = recipients.into_iter().peekable();
        // The recipient of the next fragment, and the index of its first change.
        let mut unfinished = None;
        iter::from_fn(move || {
            let ((watch_id, member), start) =
                unfinished.take().or_else(|| Some((recipients.next()?, 0)))?;
            let bytes_max = if member.allows_fragments { FRAGMENT_BYTES.get() } else { usize::MAX };
            let events = Events::take(&page, member, start, bytes_max);
            unfinished = events.rest().map(|start| ((watch_id, member), start));
            let (header, fragment) = (header.clone(), unfinished.is_some());
            let head = WatchResponse { header, watch_id, fragment, ..WatchResponse::default() };
            let mut response = Multicast::new(head, Some(events));
            if start == 0 && !fragment {
                let alike = iter::from_fn(|| {
                    recipients.next_if(|(_, it)| it.sees_same(&member, &page.changes))
                });
                response.copy_to(alike.map(|(id, _)| id));
            }
            Some(response)
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_wire::messages::WatchCreateRequest;
    use etcd_wire::{PREFIX_BYTES, Prefix};
    use kv_types::{KeyValue, LeaseId, Revision};
    use prost::Message as _;

    use super::*;
    use crate::transport::{grpc::Messages as _, memory::STREAM_MESSAGE_BYTES};

    fn put(revision: Revision, bytes: usize) -> Change {
        let now = KeyValue {
            key: "k".into(),
            value: vec![0; bytes].into(),
            create_revision: Revision(2),
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        };
        Change { revision, key: "k".into(), previous: None, now: Some(now) }
    }

    /// Returns the responses as a client decodes them. They are the same over gRPC and JSON.
    fn received(multicast: Multicast) -> Vec<WatchResponse> {
        let json = multicast.clone().into_responses().map(|it| serde_json::to_string(&it).unwrap());
        let (json, bytes, mut data) = (Vec::from_iter(json), multicast.bytes(), Vec::new());
        multicast.append_to(&mut data, false);
        assert!(data.len() <= bytes);
        let (mut rest, mut responses) = (&data[..], Vec::new());
        while let Some(Prefix { length, .. }) = Prefix::decode(rest) {
            let message;
            (message, rest) = rest[PREFIX_BYTES..].split_at(length);
            responses.push(WatchResponse::decode(message).unwrap());
        }
        assert!(responses.iter().map(|it| serde_json::to_string(it).unwrap()).eq(json));
        responses
    }

    #[test]
    fn copies_differ_only_in_their_id_and_are_bounded() {
        let member = Member::new(&WatchCreateRequest::default(), Revision(1), Revision(1));
        let ids = Vec::from_iter([7, 0, i64::MIN, i64::MAX].into_iter().chain(120..200));
        let recipients = ids.iter().map(|id| (*id, member)).collect();
        let changes = vec![put(Revision(5), 1); 10];
        let batch = EventBatch { header: None, memory: None, changes, recipients };
        let multicasts = Vec::from_iter(batch.into_responses());
        assert!((2..8).contains(&multicasts.len()));
        assert!(multicasts.iter().all(|it| it.bytes() <= STREAM_MESSAGE_BYTES));
        let responses = Vec::from_iter(multicasts.into_iter().flat_map(received));
        assert_eq!(responses[0].events.len(), 10);
        let copy = |watch_id| WatchResponse { watch_id, ..responses[0].clone() };
        assert_eq!(responses, Vec::from_iter(ids.into_iter().map(copy)));
    }

    #[test]
    fn fragments_of_tiny_events_count_their_framing() {
        let request = WatchCreateRequest { fragment: true, ..WatchCreateRequest::default() };
        let delete = Change { revision: Revision(5), key: "k".into(), now: None, previous: None };
        let (changes, recipients) =
            (vec![delete; 200_000], vec![(1, Member::new(&request, Revision(1), Revision(1)))]);
        let batch = EventBatch { header: None, memory: None, changes, recipients };
        let parts = Vec::from_iter(batch.into_responses().map(|it| (it.bytes(), it.event_count())));
        assert!(parts.iter().all(|(bytes, _)| *bytes < FRAGMENT_BYTES.get() + 100), "{parts:?}");
        assert_eq!(parts.iter().map(|(_, count)| count).sum::<usize>(), 200_000);
    }

    #[test]
    fn only_watches_that_see_the_same_share_a_response() {
        let positions = [(3, 1), (4, 2), (4, 5), (5, 5), (5, 5)];
        let members = positions.map(|(after, compacted)| {
            Member::new(&WatchCreateRequest::default(), Revision(after), Revision(compacted))
        });
        let (changes, recipients) =
            (vec![put(Revision(5), 1), put(Revision(6), 1)], (0..).zip(members).collect());
        let batch = EventBatch { header: None, memory: None, changes, recipients };
        let ids = |it: Multicast| Vec::from_iter(received(it).iter().map(|it| it.watch_id));
        assert_eq!(
            Vec::from_iter(batch.into_responses().map(ids)),
            [vec![0, 1], vec![2], vec![3, 4]]
        );
    }

    #[test]
    fn batch_is_filtered_and_fragmented_per_watch() {
        let member = |id, after, request| (id, Member::new(&request, after, Revision(1)));
        let all = WatchCreateRequest::default();
        let parts = WatchCreateRequest { fragment: true, ..WatchCreateRequest::default() };
        let deletes = WatchCreateRequest { filters: vec![0], ..WatchCreateRequest::default() };
        let batch = EventBatch {
            header: None,
            memory: None,
            changes: vec![
                put(Revision(5), 1 << 20),
                put(Revision(6), 900 << 10),
                put(Revision(7), 1 << 20),
                put(Revision(8), 3 << 20),
            ],
            recipients: vec![
                member(1, Revision(6), all),
                member(2, Revision(4), parts),
                member(3, Revision(4), deletes),
            ],
        };
        let sent = batch.into_responses().flat_map(received).map(|response| {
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
