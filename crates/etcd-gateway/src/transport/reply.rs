//! [`Reply`]: encodes the response to a unary call.

use std::{iter, sync::Arc, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    Prefix, append_frame,
    messages::{KeyValue, RangeResponse},
};
use kv_node::service::MemoryBudget;
use parking_lot::Mutex;
use prost::Message;
use raft_rpc::Reservation;
use serde::Serialize;

use crate::{
    errors::{GrpcResult, internal, timed_out},
    transport::{gzip, memory::charged},
};

/// The size of the chunks in which a large range is encoded.
const CHUNK_BYTES: usize = 128 << 10;

/// The time for which a client may stop reading a large range.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// An encoded response.
pub(crate) enum Encoded {
    Whole(Bytes),
    /// Chunks that are encoded lazily, as the connection becomes writable.
    Chunks(Box<dyn Iterator<Item = GrpcResult<Bytes>> + Send>),
}

/// The response to a unary call.
pub(crate) trait Reply {
    /// Encodes the response as a gRPC message. One that is encoded in chunks is never compressed, since its length comes first.
    fn into_grpc(self, memory: &MemoryBudget, uses_gzip: bool) -> Encoded;

    /// Encodes the response as a JSON object.
    fn into_json(self, memory: &MemoryBudget) -> GrpcResult<Encoded>;
}

impl<A: Message + Serialize> Reply for A {
    fn into_grpc(self, memory: &MemoryBudget, uses_gzip: bool) -> Encoded {
        let mut frame = Vec::new();
        append_frame(&mut frame, &self);
        if uses_gzip {
            gzip::compress_frame(&mut frame, 0);
        }
        whole(frame.into(), memory)
    }

    fn into_json(self, memory: &MemoryBudget) -> GrpcResult<Encoded> {
        Ok(whole(json(&self)?.into(), memory))
    }
}

/// Charges an encoded response to the budget if possible. It is sent even if the budget is exhausted, because its
/// request may have been a write. Reads go through admission earlier.
fn whole(data: Bytes, memory: &MemoryBudget) -> Encoded {
    Encoded::Whole(match memory.try_reserve_response(data.len()) {
        Ok(memory) if memory.bytes() > 0 => charged(data.into(), Some(Arc::new(memory))),
        Ok(_) | Err(_) => data,
    })
}

/// Drops `chunks`, and with them their memory, once the client has stopped reading. The response then ends with an error.
fn abandon_if_stalled(
    chunks: impl Iterator<Item = GrpcResult<Bytes>> + Send + 'static,
) -> Box<dyn Iterator<Item = GrpcResult<Bytes>> + Send> {
    let state = Arc::new(Mutex::new((Some(chunks), true)));
    let watched = Arc::downgrade(&state);
    drop(tokio::spawn(async move {
        while let Some(state) = watched.upgrade() {
            {
                let (chunks, has_progressed) = &mut *state.lock();
                if !std::mem::take(has_progressed) {
                    *chunks = None;
                    return;
                }
            }
            drop(state);
            tokio::time::sleep(STALL_TIMEOUT).await;
        }
    }));
    Box::new(iter::from_fn(move || {
        let (chunks, has_progressed) = &mut *state.lock();
        *has_progressed = true;
        chunks.as_mut().map_or_else(|| Some(Err(timed_out())), Iterator::next)
    }))
}

fn json(value: &impl Serialize) -> GrpcResult<Vec<u8>> {
    serde_json::to_vec(value).map_err(internal)
}

/// The response to a range request, with the memory of its keys and values. A large one is never encoded as a whole.
pub(crate) struct RangeReply {
    pub(crate) response: RangeResponse,
    pub(crate) memory: Reservation,
}

impl RangeReply {
    fn is_small(&self) -> bool {
        self.memory.bytes() == 0 || self.response.kvs.is_empty()
    }

    /// Returns the chunks of a range stream. The last one has all fields besides the items.
    pub(crate) fn into_chunks(self) -> impl Iterator<Item = RangeResponse> {
        let (head, chunks, tail) = self.split();
        let (mut chunks, mut last) =
            (chunks.peekable(), Some(RangeResponse { header: head.header, ..tail }));
        iter::from_fn(move || {
            let kvs = chunks.next().unwrap_or_default();
            let rest =
                if chunks.peek().is_some() { RangeResponse::default() } else { last.take()? };
            Some(RangeResponse { kvs, ..rest })
        })
    }

    /// Splits the response into the fields before the items, the items in chunks, and the fields after them.
    fn split(self) -> (RangeResponse, impl Iterator<Item = Vec<KeyValue>>, RangeResponse) {
        let Self { response: RangeResponse { header, kvs, more, count }, memory } = self;
        let mut items = kvs.into_iter();
        let chunks = iter::from_fn(move || {
            let (_memory, mut chunk, mut bytes) = (&memory, Vec::new(), 0);
            while bytes < CHUNK_BYTES
                && let Some(item) = items.next()
            {
                bytes += item.encoded_len();
                chunk.push(item);
            }
            (!chunk.is_empty()).then_some(chunk)
        });
        (
            RangeResponse { header, ..Default::default() },
            chunks,
            RangeResponse { more, count, ..Default::default() },
        )
    }
}

impl Reply for RangeReply {
    fn into_grpc(self, memory: &MemoryBudget, uses_gzip: bool) -> Encoded {
        if self.is_small() {
            return self.response.into_grpc(memory, uses_gzip);
        }
        let prefix = Prefix::of(&self.response).encode();
        let (head, chunks, tail) = self.split();
        // In protobuf, concatenated messages are merged.
        let parts = iter::once(head)
            .chain(chunks.map(|kvs| RangeResponse { kvs, ..Default::default() }))
            .chain([tail]);
        let parts = iter::once(prefix.to_vec()).chain(parts.map(|part| part.encode_to_vec()));
        Encoded::Chunks(abandon_if_stalled(parts.map(|part| Ok(part.into()))))
    }

    fn into_json(self, memory: &MemoryBudget) -> GrpcResult<Encoded> {
        if self.is_small() {
            return self.response.into_json(memory);
        }
        let inner = |text: &[u8]| text[1..text.len() - 1].to_vec();
        let (head, chunks, tail) = self.split();
        // Neither object is empty: there is a header, and the count is positive.
        let head = [b"{", &*inner(&json(&head)?), b",\"kvs\":["].concat();
        let tail = [b"],", &*inner(&json(&tail)?), b"}"].concat();
        let chunks = chunks.enumerate().map(|(index, chunk)| {
            let mut text = json(&chunk)?;
            text.pop();
            text[0] = b',';
            Ok(Bytes::from(text).slice(usize::from(index == 0)..))
        });
        Ok(Encoded::Chunks(abandon_if_stalled(
            iter::once(Ok(head.into())).chain(chunks).chain([Ok(tail.into())]),
        )))
    }
}

#[cfg(test)]
mod tests {
    use etcd_wire::{framed, messages::ResponseHeader};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn chunks_match_plain_encoding_and_hold_memory() {
        let item = |number: u8| KeyValue {
            key: vec![number].into(),
            value: vec![number; 50_000].into(),
            ..Default::default()
        };
        let header = Some(ResponseHeader { revision: 7, ..Default::default() });
        let response =
            RangeResponse { header, kvs: (0..10).map(item).collect(), more: true, count: 11 };
        let budget = MemoryBudget::new(1, 8 << 20, None);
        let reply = || RangeReply {
            response: response.clone(),
            memory: budget.try_reserve_response(1 << 20).unwrap(),
        };
        let join = |encoded| {
            let Encoded::Chunks(chunks) = encoded else { panic!("not chunked") };
            assert_eq!(budget.total().used(), 1 << 20);
            chunks.flat_map(Result::unwrap).collect::<Vec<u8>>()
        };
        assert!(join(reply().into_grpc(&budget, false)) == framed(&response));
        assert!(join(reply().into_json(&budget).unwrap()) == json(&response).unwrap());
        assert_eq!(budget.total().used(), 0);

        let Encoded::Chunks(mut stalled) = reply().into_grpc(&budget, false) else {
            panic!("not chunked")
        };
        tokio::time::sleep(3 * STALL_TIMEOUT).await;
        assert_eq!(budget.total().used(), 0, "a stalled client keeps no memory");
        assert!(stalled.next().unwrap().is_err());
    }
}
