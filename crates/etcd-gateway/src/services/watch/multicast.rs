//! [`Multicast`]: a response that is encoded once for several watches.

use std::iter;

use etcd_wire::{PREFIX_BYTES, Prefix, messages::WatchResponse};
use prost::{Message as _, encoding::int64};
use serde::Serialize;

use super::events::Events;
use crate::transport::{grpc::Messages, gzip, memory::STREAM_MESSAGE_BYTES};

/// The field number of `WatchResponse::watch_id`, and the most bytes that the field takes.
const WATCH_ID: u32 = 2;
const WATCH_ID_BYTES: usize = 11;

/// A response, and the further watches that get a copy with their own id. Its JSON is that of the first watch's response.
#[derive(Clone, Serialize)]
pub(crate) struct Multicast {
    /// The fields other than the events.
    #[serde(flatten)]
    head: WatchResponse,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<Events>,
    #[serde(skip)]
    copies: Vec<i64>,
    /// An upper bound on the size of each frame.
    #[serde(skip)]
    frame_bytes: usize,
}

impl From<WatchResponse> for Multicast {
    fn from(response: WatchResponse) -> Self {
        Self::new(response, None)
    }
}

impl Multicast {
    pub(super) fn new(head: WatchResponse, events: Option<Events>) -> Self {
        let events = events.filter(|it| it.count > 0);
        let bytes = head.encoded_len() + events.as_ref().map_or(0, |it| it.bytes);
        let frame_bytes = PREFIX_BYTES + WATCH_ID_BYTES + bytes;
        Self { head, events, copies: Vec::new(), frame_bytes }
    }

    /// Adds as many of `watches` as a stream can send even if the memory budget is exhausted.
    pub(super) fn copy_to(&mut self, watches: impl Iterator<Item = i64>) {
        let capacity = STREAM_MESSAGE_BYTES.saturating_sub(self.bytes()) / self.frame_bytes;
        self.copies.extend(watches.take(capacity));
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.as_ref().map_or(0, |it| it.count) * (1 + self.copies.len())
    }

    /// Returns the response of each watch.
    pub(crate) fn into_responses(mut self) -> impl Iterator<Item = Self> {
        let copies = std::mem::take(&mut self.copies);
        let (count, ids) = (1 + copies.len(), iter::once(self.head.watch_id).chain(copies));
        ids.zip(iter::repeat_n(self, count)).map(|(watch_id, mut response)| {
            response.head.watch_id = watch_id;
            response
        })
    }

    /// Appends the fields of the response.
    fn encode(&self, data: &mut Vec<u8>) {
        // Encoding only fails for lack of capacity, and a vector grows.
        self.head.encode(data).unwrap_or_default();
        if let Some(events) = &self.events {
            events.encode(data);
        }
    }
}

impl Messages for Multicast {
    fn bytes(&self) -> usize {
        self.frame_bytes * (1 + self.copies.len())
    }

    fn append_to(mut self, data: &mut Vec<u8>, uses_gzip: bool) {
        data.reserve(self.bytes());
        if self.copies.is_empty() {
            let (start, length) = (data.len(), self.frame_bytes - PREFIX_BYTES - WATCH_ID_BYTES);
            data.extend(Prefix { is_compressed: false, length }.encode());
            self.encode(data);
            if uses_gzip {
                gzip::compress_frame(data, start);
            }
            return;
        }
        let first = std::mem::take(&mut self.head.watch_id);
        let mut shared = Vec::with_capacity(self.frame_bytes);
        self.encode(&mut shared);
        for id in iter::once(first).chain(self.copies) {
            let (start, length) = (data.len(), int64::encoded_len(WATCH_ID, &id) + shared.len());
            data.extend(Prefix { is_compressed: false, length }.encode());
            // Protobuf allows fields in any order.
            int64::encode(WATCH_ID, &id, data);
            data.extend_from_slice(&shared);
            if uses_gzip {
                gzip::compress_frame(data, start);
            }
        }
    }
}
