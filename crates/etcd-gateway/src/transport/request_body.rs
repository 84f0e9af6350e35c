//! [`RequestBody`]: reads a body, and reserves memory for its bytes as they arrive.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use kv_net::{IncomingBody, Reservation};
use kv_service::MemoryUse;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{
    caller::Caller,
    errors::{self, GrpcResult},
    transport::memory::{CallPermit, try_reserve},
};

/// The time in which a message must arrive completely. A stalled upload must not hold its memory forever.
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
    permit: Arc<CallPermit>,
    /// Most messages arrive in one frame, which is then never copied.
    buffer: Bytes,
    memory: Reservation,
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
    pub(crate) fn new(body: IncomingBody, permit: Arc<CallPermit>) -> Self {
        Self { body, permit, buffer: Bytes::new(), memory: Reservation::default() }
    }

    pub(crate) fn permit(&self) -> &CallPermit {
        &self.permit
    }

    /// Reads until at least `wanted` bytes are buffered or the body ends, and returns the buffer.
    pub(crate) async fn fill(
        &mut self,
        caller: &Caller,
        wanted: usize,
        deadline: Option<Instant>,
    ) -> GrpcResult<&[u8]> {
        while self.buffer.len() < wanted {
            let frame = match deadline {
                Some(deadline) => timeout_at(deadline, self.body.frame()).await,
                None => Ok(self.body.frame().await),
            };
            let frame = frame.map_err(|_elapsed| {
                Status::deadline_exceeded("the request did not arrive in time")
            })?;
            let Some(frame) =
                frame.transpose().map_err(|error| Status::cancelled(error.to_string()))?
            else {
                break;
            };
            let Ok(data) = frame.into_data() else { continue };
            reserve_body(caller, &self.permit, &mut self.memory, self.buffer.len() + data.len())?;
            self.buffer = match std::mem::take(&mut self.buffer) {
                buffer if buffer.is_empty() => data,
                buffer => {
                    let mut buffer = BytesMut::from(buffer);
                    buffer.extend_from_slice(&data);
                    buffer.freeze()
                }
            };
        }
        Ok(&self.buffer)
    }

    /// Removes at most `bytes` from the buffer, and returns them with their reservation.
    pub(crate) fn take(&mut self, bytes: usize) -> (Bytes, Reservation) {
        (self.buffer.split_to(bytes.min(self.buffer.len())), std::mem::take(&mut self.memory))
    }
}

/// Grows `memory` to cover a message of `bytes`.
pub(crate) fn reserve_body(
    caller: &Caller,
    permit: &CallPermit,
    memory: &mut Reservation,
    bytes: usize,
) -> GrpcResult<()> {
    // Both the buffer and the command that is built from it hold the bytes.
    let needed = 2 * bytes.saturating_sub(permit.free_bytes());
    let needed = needed.min(caller.service().memory().share(MemoryUse::Bodies).capacity());
    if needed > memory.bytes() {
        memory.merge(try_reserve(caller, MemoryUse::Bodies, needed - memory.bytes())?);
    }
    Ok(())
}

/// Reserves the memory needed to decode a message with `items` list items.
pub(crate) fn reserve_items(caller: &Caller, items: usize) -> GrpcResult<Reservation> {
    let limit = || ITEMS_MAX.max(caller.view().settings().etcd_operations.saturating_mul(16));
    match items {
        ..=FREE_ITEMS => Ok(Reservation::default()),
        _ if items > limit() => {
            drop(caller.reject_size(items, limit(), "etcd.max-txn-ops"));
            Err(errors::too_many_operations())
        }
        _ => try_reserve(caller, MemoryUse::Bodies, items * ITEM_BYTES),
    }
}
