//! [`RequestBody`]: reads a body, once there is memory for it.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use kv_net::IncomingBody;
use kv_service::{BodyMemory, MemoryBudget};
use kv_types::Fault;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    caller::Caller,
    errors::{self, GrpcResult},
    transport::memory::CallPermit,
};

/// The time in which a message must arrive completely, besides its wait for memory. A stalled upload must not hold its memory forever.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// A message that exceeds the limit on writes by less than this is still read, and rejected with etcd's error.
const MARGIN_BYTES: usize = 512 << 10;
/// The memory of a decoded list item, which takes as little as two bytes on the wire.
const ITEM_BYTES: usize = 384;
const FREE_ITEMS: usize = 128;
const ITEMS_MAX: usize = 1 << 17;

/// The part of a body that has been read but not consumed.
pub(crate) struct RequestBody {
    body: IncomingBody,
    free_bytes: usize,
    /// Most messages arrive in one frame, which is then never copied.
    buffer: Bytes,
    memory: BodyMemory,
}

/// Returns the maximum size of an incoming message.
pub(crate) fn message_bytes_max(caller: &Caller) -> usize {
    caller.view().settings().etcd_request_bytes + MARGIN_BYTES
}

/// Returns the deadline for a message that begins now.
pub(crate) fn deadline() -> Instant {
    Instant::now() + MESSAGE_TIMEOUT
}

impl RequestBody {
    pub(crate) fn new(caller: &Caller, body: IncomingBody, permit: &CallPermit) -> Self {
        let free_bytes = permit.free_bytes();
        let memory = BodyMemory::new(free_bytes, caller.timeout);
        Self { body, free_bytes, buffer: Bytes::new(), memory }
    }

    /// Reads until at least `wanted` bytes are buffered or the body ends, and returns the buffer.
    pub(crate) async fn fill(
        &mut self,
        caller: &Caller,
        wanted: usize,
        deadline: Option<Instant>,
    ) -> GrpcResult<&[u8]> {
        while self.buffer.len() < wanted && self.read_frame(caller, wanted, deadline).await? {}
        Ok(&self.buffer)
    }

    /// Reads until the body ends or exceeds `limit`, and returns the size of the buffer.
    pub(crate) async fn fill_to_end(&mut self, caller: &Caller, limit: usize) -> GrpcResult<usize> {
        let length = self.body.size_hint().exact().and_then(|it| usize::try_from(it).ok());
        let deadline = Some(deadline());
        while self.buffer.len() <= limit {
            // A body without a length may reach the limit, once it has turned out not to be small.
            let small = Some(self.buffer.len()).filter(|it| *it <= MemoryBudget::SMALL);
            let expected = length.or(small).unwrap_or(limit).min(limit);
            if !self.read_frame(caller, expected, deadline).await? {
                break;
            }
        }
        Ok(self.buffer.len())
    }

    /// Appends the next frame of a message of `expected` bytes. Returns `false` at the end of the body.
    async fn read_frame(
        &mut self,
        caller: &Caller,
        expected: usize,
        deadline: Option<Instant>,
    ) -> GrpcResult<bool> {
        let (budget, sizes) = (caller.service().memory(), (self.buffer.len(), expected));
        let frame = match self.memory.receive(budget, sizes, deadline, self.body.frame()).await {
            Ok(Some(frame)) => frame.map_err(|error| Status::cancelled(error.to_string()))?,
            Ok(None) => return Ok(false),
            Err(Fault::Timeout { .. }) => {
                return Err(Status::deadline_exceeded("the request did not arrive in time"));
            }
            Err(error) => return Err(caller.reject(&error)),
        };
        if let Ok(data) = frame.into_data() {
            self.buffer = match std::mem::take(&mut self.buffer) {
                buffer if buffer.is_empty() => data,
                buffer => {
                    let mut buffer = BytesMut::from(buffer);
                    buffer.extend_from_slice(&data);
                    buffer.freeze()
                }
            };
        }
        Ok(true)
    }

    /// Removes at most `bytes` from the buffer, and returns them with their memory, which has yet to be [covered](cover).
    pub(crate) fn take(&mut self, caller: &Caller, bytes: usize) -> (Bytes, BodyMemory) {
        let next = BodyMemory::new(self.free_bytes, caller.timeout);
        let data = self.buffer.split_to(bytes.min(self.buffer.len()));
        (data, std::mem::replace(&mut self.memory, next))
    }
}

/// Reserves the memory for a complete message of `bytes`, and for decoding its `items` list items.
pub(crate) async fn cover(
    caller: &Caller,
    memory: &mut BodyMemory,
    bytes: usize,
    items: usize,
) -> GrpcResult<()> {
    let limit = || ITEMS_MAX.max(caller.view().settings().etcd_operations.saturating_mul(16));
    let extra = match items {
        ..=FREE_ITEMS => 0,
        _ if items > limit() => {
            drop(caller.reject_size(items, limit(), "etcd.max-txn-ops"));
            return Err(errors::too_many_operations());
        }
        _ => items * ITEM_BYTES,
    };
    let covered = memory.cover(caller.service().memory(), bytes, extra).await;
    covered.map_err(|error| caller.reject(&error))
}
