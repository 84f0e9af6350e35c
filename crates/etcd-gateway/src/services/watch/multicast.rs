//! [`Multicast`]: a response that is encoded once for several watches.

use std::iter;

use etcd_wire::{PREFIX_BYTES, Prefix, messages::WatchResponse};
use prost::{Message as _, encoding::int64};

use crate::transport::{grpc::Messages, memory::STREAM_MESSAGE_BYTES};

/// The field number of `WatchResponse::watch_id`, and the most bytes that the field takes.
const WATCH_ID: u32 = 2;
const WATCH_ID_BYTES: usize = 11;

/// A response, and the further watches that get a copy with their own id.
pub(crate) struct Multicast {
    response: WatchResponse,
    copies: Vec<i64>,
    /// An upper bound on the size of each frame.
    frame_bytes: usize,
}

impl From<WatchResponse> for Multicast {
    fn from(response: WatchResponse) -> Self {
        let frame_bytes = PREFIX_BYTES + WATCH_ID_BYTES + response.encoded_len();
        Self { response, copies: Vec::new(), frame_bytes }
    }
}

impl Multicast {
    /// Adds as many of `watches` as a stream can send even if the memory budget is exhausted.
    pub(super) fn copy_to(&mut self, watches: impl Iterator<Item = i64>) {
        let capacity = STREAM_MESSAGE_BYTES.saturating_sub(self.bytes()) / self.frame_bytes;
        self.copies.extend(watches.take(capacity));
    }

    pub(super) const fn event_count(&self) -> usize {
        self.response.events.len() * (1 + self.copies.len())
    }

    /// Returns the response of each watch.
    pub(crate) fn into_responses(self) -> impl Iterator<Item = WatchResponse> {
        let count = 1 + self.copies.len();
        let ids = iter::once(self.response.watch_id).chain(self.copies);
        let responses = iter::repeat_n(self.response, count);
        ids.zip(responses).map(|(watch_id, response)| WatchResponse { watch_id, ..response })
    }
}

impl Messages for Multicast {
    fn bytes(&self) -> usize {
        self.frame_bytes * (1 + self.copies.len())
    }

    fn append_to(mut self, data: &mut Vec<u8>, uses_gzip: bool) {
        if self.copies.is_empty() {
            return self.response.append_to(data, uses_gzip);
        }
        if uses_gzip {
            return self.into_responses().for_each(|response| response.append_to(data, true));
        }
        data.reserve(self.bytes());
        let first = std::mem::take(&mut self.response.watch_id);
        let shared = self.response.encode_to_vec();
        for id in iter::once(first).chain(self.copies) {
            let length = int64::encoded_len(WATCH_ID, &id) + shared.len();
            data.extend(Prefix { is_compressed: false, length }.encode());
            // Protobuf allows fields in any order.
            int64::encode(WATCH_ID, &id, data);
            data.extend_from_slice(&shared);
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_wire::messages::Event;

    use super::*;

    #[test]
    fn copies_differ_only_in_their_id_and_are_bounded() {
        let response = |watch_id| WatchResponse {
            watch_id,
            events: vec![Event::default(); 50],
            ..Default::default()
        };
        let ids = || [7, 0, i64::MIN, i64::MAX].into_iter().chain(120..);
        let (mut multicast, mut unsent) = (Multicast::from(response(7)), ids().skip(1));
        multicast.copy_to(&mut unsent);
        let (bytes, mut data) = (multicast.bytes(), Vec::new());
        multicast.append_to(&mut data, false);
        assert!(data.len() <= bytes && bytes <= STREAM_MESSAGE_BYTES);

        let (mut rest, mut expected) = (&data[..], ids());
        while let Some(Prefix { length, .. }) = Prefix::decode(rest) {
            let message;
            (message, rest) = rest[PREFIX_BYTES..].split_at(length);
            assert_eq!(WatchResponse::decode(message).ok(), expected.next().map(response));
        }
        assert_eq!(expected.next(), unsent.next());
        assert!(expected.next() > Some(130));
    }
}
