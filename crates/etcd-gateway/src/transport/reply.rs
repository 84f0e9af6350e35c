//! [`Reply`]: encodes the response to a unary call.

use std::{io, iter, sync::Arc, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    Prefix, append_frame,
    messages::{KeyValue, RangeResponse},
};
use kv_service::{Account, Charge, MemoryBudget};
use kv_types::{Overload, Threshold};
use parking_lot::Mutex;
use prost::Message;
use serde::Serialize;

use crate::{
    errors::{GrpcResult, internal, saturated, timed_out},
    transport::gzip,
};

/// The size of the chunks in which a large range is encoded.
const CHUNK_BYTES: Threshold = Threshold::new("reply chunk", 128 << 10).at_least(64);

/// The memory of a response from which its JSON is measured before it is written.
const MEASURED_BYTES: Threshold = Threshold::new("measured reply", 4 << 20);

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
    fn into_grpc(self, account: &Arc<Account>, uses_gzip: bool) -> GrpcResult<Encoded>;

    /// Encodes the response as a JSON object.
    fn into_json(self, account: &Arc<Account>) -> GrpcResult<Encoded>;

    /// Returns the size of the largest part that cannot be divided into chunks.
    fn indivisible_bytes(&self) -> usize;
}

/// A response without values. Only a listing of leases, users or keys can be large, and that can be rejected.
impl<A: Message + Serialize> Reply for A {
    fn into_grpc(self, account: &Arc<Account>, uses_gzip: bool) -> GrpcResult<Encoded> {
        charge_or_reject(frame(&self, uses_gzip), account)
    }

    fn into_json(self, account: &Arc<Account>) -> GrpcResult<Encoded> {
        charge_or_reject(json(&self)?, account)
    }

    fn indivisible_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// A response with the memory that the node has reserved for its keys and values. It is never rejected, because its request may
/// have been a write.
pub(crate) struct Charged<A> {
    pub(crate) response: A,
    pub(crate) memory: Charge,
}

impl<A: Message + Serialize> Reply for Charged<A> {
    fn into_grpc(self, account: &Arc<Account>, uses_gzip: bool) -> GrpcResult<Encoded> {
        Ok(whole(frame(&self.response, uses_gzip), account, self.memory))
    }

    fn into_json(self, account: &Arc<Account>) -> GrpcResult<Encoded> {
        // Growing the buffer would take up to three times the text, which for tiny keys is several times their size.
        let is_large = self.memory.bytes() > MEASURED_BYTES.get();
        let mut text = Vec::with_capacity(if is_large { json_len(&self.response) } else { 128 });
        serde_json::to_writer(&mut text, &self.response).map_err(internal)?;
        Ok(whole(text, account, self.memory))
    }

    fn indivisible_bytes(&self) -> usize {
        self.response.encoded_len()
    }
}

fn charge_or_reject(data: Vec<u8>, account: &Arc<Account>) -> GrpcResult<Encoded> {
    let mut memory = Charge::default();
    if data.len() > MemoryBudget::SMALL && !account.try_cover(&mut memory, data.len()) {
        return Err(saturated(Overload::ResponseMemory));
    }
    Ok(whole(data, account, memory))
}

fn whole(mut data: Vec<u8>, account: &Arc<Account>, mut memory: Charge) -> Encoded {
    // Headers and field names are charged if possible. The memory of the request is of their order of magnitude.
    account.try_cover(&mut memory, data.len());
    if memory.bytes() == 0 {
        return Encoded::Whole(data.into());
    }
    data.shrink_to_fit();
    Encoded::Whole(account.attach(data, memory))
}

/// Keeps `memory` until all chunks are sent. Drops both once the client has stopped reading them, even if it reads other
/// responses on its connection. The response then ends with an error.
fn abandon_if_stalled(
    chunks: impl Iterator<Item = GrpcResult<Vec<u8>>> + Send + 'static,
    account: Arc<Account>,
    memory: Charge,
) -> Box<dyn Iterator<Item = GrpcResult<Bytes>> + Send> {
    let state = Arc::new(Mutex::new((Some((chunks, memory)), true)));
    let watched = Arc::downgrade(&state);
    drop(kv_runtime::spawn(async move {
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
        let Some((chunks, _memory)) = chunks else { return Some(Err(timed_out())) };
        Some(chunks.next()?.map(|chunk| account.attach(chunk, Arc::clone(&state))))
    }))
}

fn frame(message: &impl Message, uses_gzip: bool) -> Vec<u8> {
    let mut frame = Vec::new();
    append_frame(&mut frame, message);
    if uses_gzip {
        gzip::compress_frame(&mut frame, 0);
    }
    frame
}

fn json(value: &impl Serialize) -> GrpcResult<Vec<u8>> {
    serde_json::to_vec(value).map_err(internal)
}

/// The response to a range request, with the memory of its keys and values. A large one is never encoded as a whole.
pub(crate) struct RangeReply {
    pub(crate) response: RangeResponse,
    pub(crate) memory: Charge,
}

impl RangeReply {
    fn is_whole(&self) -> bool {
        self.memory.bytes() <= MemoryBudget::SMALL || self.response.kvs.len() <= 1
    }
}

/// Returns the chunks of a range stream. The last one has all fields besides the items.
pub(crate) fn into_chunks(response: RangeResponse) -> impl Iterator<Item = RangeResponse> {
    let (head, chunks, tail) = split(response);
    let (mut chunks, mut last) =
        (chunks.peekable(), Some(RangeResponse { header: head.header, ..tail }));
    iter::from_fn(move || {
        let kvs = chunks.next().unwrap_or_default();
        let rest = if chunks.peek().is_some() { RangeResponse::default() } else { last.take()? };
        Some(RangeResponse { kvs, ..rest })
    })
}

/// Splits a response into the fields before the items, the items in chunks, and the fields after them.
fn split(
    response: RangeResponse,
) -> (RangeResponse, impl Iterator<Item = Vec<KeyValue>>, RangeResponse) {
    let RangeResponse { header, kvs, more, count } = response;
    let mut items = kvs.into_iter();
    let chunks = iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES.get()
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

impl Reply for RangeReply {
    fn into_grpc(self, account: &Arc<Account>, uses_gzip: bool) -> GrpcResult<Encoded> {
        if self.is_whole() {
            return Ok(whole(frame(&self.response, uses_gzip), account, self.memory));
        }
        let prefix = Prefix::of(&self.response).encode();
        let (head, chunks, tail) = split(self.response);
        // In protobuf, concatenated messages are merged.
        let parts = iter::once(head)
            .chain(chunks.map(|kvs| RangeResponse { kvs, ..Default::default() }))
            .chain([tail]);
        let parts = iter::once(prefix.to_vec()).chain(parts.map(|part| part.encode_to_vec()));
        Ok(Encoded::Chunks(abandon_if_stalled(parts.map(Ok), Arc::clone(account), self.memory)))
    }

    fn into_json(self, account: &Arc<Account>) -> GrpcResult<Encoded> {
        if self.is_whole() {
            return Ok(whole(json(&self.response)?, account, self.memory));
        }
        let inner = |text: &[u8]| text[1..text.len() - 1].to_vec();
        let (head, chunks, tail) = split(self.response);
        // Neither object is empty: there is a header, and the count is positive.
        let head = [b"{", &*inner(&json(&head)?), b",\"kvs\":"].concat();
        let tail = [b"],", &*inner(&json(&tail)?), b"}"].concat();
        let chunks = chunks.enumerate().map(|(index, chunk)| {
            // The chunks continue the list that the first one opens.
            let mut text = json(&chunk)?;
            text.pop();
            text[0] = if index == 0 { b'[' } else { b',' };
            Ok(text)
        });
        let parts = iter::once(Ok(head)).chain(chunks).chain([Ok(tail)]);
        Ok(Encoded::Chunks(abandon_if_stalled(parts, Arc::clone(account), self.memory)))
    }

    fn indivisible_bytes(&self) -> usize {
        self.response.kvs.iter().map(|item| item.value.len()).max().unwrap_or_default()
    }
}

/// Measures a response without storing it. JSON takes up to ten times the size of protobuf.
pub(super) fn json_len(response: &impl Serialize) -> usize {
    struct Counter(usize);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    // The actual encoding reports the error.
    drop(serde_json::to_writer(&mut counter, response));
    counter.0
}

#[cfg(test)]
mod tests {
    use etcd_wire::{framed, messages::ResponseHeader};
    use raft_core::NodeId;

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
        let budget = Arc::new(MemoryBudget::new(NodeId::new(1).unwrap(), 8 << 20, None));
        let account = Account::new(Arc::clone(&budget));
        let reply = || RangeReply {
            response: response.clone(),
            memory: account.try_charge(1 << 20).unwrap(),
        };
        let join = |encoded| {
            let Encoded::Chunks(chunks) = encoded else { panic!("not chunked") };
            let unsent = Vec::from_iter(chunks.map(Result::unwrap));
            assert_eq!(budget.total().used(), 1 << 20);
            unsent.concat()
        };
        assert!(join(reply().into_grpc(&account, false).unwrap()) == framed(&response));
        assert!(join(reply().into_json(&account).unwrap()) == json(&response).unwrap());
        assert_eq!(budget.total().used(), 0);

        let Encoded::Chunks(mut stalled) = reply().into_grpc(&account, false).unwrap() else {
            panic!("not chunked")
        };
        tokio::time::sleep(3 * STALL_TIMEOUT).await;
        assert_eq!(budget.total().used(), 0, "a stalled client keeps no memory");
        assert!(stalled.next().unwrap().is_err());
    }
}
