//! [`Events`]: the events of one response. They are converted one at a time while they are encoded, since a list of them would take
//! as much memory again as the changes.

use std::{ops::Range, sync::Arc};

use etcd_wire::messages::{Event, EventType, KeyValue};
use kv_types::Change;
use prost::encoding::message;
use serde::{Serialize, Serializer};

use super::member::Member;
use crate::{caller::signed, transport::memory::Held};

/// The field number of `WatchResponse::events`.
const EVENTS: u32 = 11;

/// The changes that the responses of a batch share, with their memory.
pub(super) struct Page {
    pub(super) changes: Vec<Change>,
    pub(super) _memory: Held,
}

/// The part of a page that one watch receives in one response.
#[derive(Clone)]
pub(super) struct Events {
    page: Arc<Page>,
    member: Member,
    range: Range<usize>,
    pub(super) count: usize,
    /// The size in protobuf, including the tag and the length of each event.
    pub(super) bytes: usize,
}

impl Events {
    /// Takes the events from the change at index `start` on, up to `bytes_max`. They exceed that only if they are a single event.
    pub(super) fn take(page: &Arc<Page>, member: Member, start: usize, bytes_max: usize) -> Self {
        let (mut end, mut count, mut bytes) = (start, 0, 0);
        for change in &page.changes[start..] {
            if member.wants(change) {
                let size = message::encoded_len(EVENTS, &event(&member, change));
                if count > 0 && bytes + size > bytes_max {
                    break;
                }
                (count, bytes) = (count + 1, bytes + size);
            }
            end += 1;
        }
        Self { page: Arc::clone(page), member, range: start..end, count, bytes }
    }

    /// Returns the index at which the next fragment starts, if there is one.
    pub(super) fn rest(&self) -> Option<usize> {
        Some(self.range.end).filter(|end| *end < self.page.changes.len())
    }

    fn iter(&self) -> impl Iterator<Item = Event> {
        let changes = self.page.changes[self.range.clone()].iter();
        changes.filter(|it| self.member.wants(it)).map(|it| event(&self.member, it))
    }

    /// Appends the events as fields of a `WatchResponse`.
    pub(super) fn encode(&self, data: &mut Vec<u8>) {
        self.iter().for_each(|event| message::encode(EVENTS, &event, data));
    }
}

impl Serialize for Events {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

fn event(member: &Member, change: &Change) -> Event {
    let Change { revision, key, now, previous } = change;
    let kind = i32::from(if now.is_some() { EventType::Put } else { EventType::Delete });
    let kv = match now {
        Some(now) => now.clone().into(),
        None => {
            KeyValue { key: key.clone(), mod_revision: signed(revision.0), ..KeyValue::default() }
        }
    };
    let previous = previous.as_ref().filter(|_| member.sees_previous(change));
    Event { kind, kv: Some(kv), prev_kv: previous.cloned().map(Into::into) }
}
