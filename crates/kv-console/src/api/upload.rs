//! Reads the value in the body of a request, within the memory budget.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use kv_net::IncomingBody;
use kv_service::{BodyMemory, MemoryBudget, Operation, Service};
use kv_state::access::{Keys, Need};
use kv_state::limits::VALUE_BYTES_MAX;
use kv_types::Fault;
use tokio::time::Instant;

use super::store::Store;

/// A stalled upload must not hold its memory forever.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the memory of a request, which holds nothing yet.
pub(super) fn memory() -> BodyMemory {
    BodyMemory::new(MemoryBudget::SMALL, TIMEOUT)
}

/// Reads a value that has not been saved. Only those who may write the key get to upload one.
pub(super) async fn draft(
    store: &Store<'_>,
    key: &Bytes,
    body: IncomingBody,
    memory: &mut BodyMemory,
) -> Result<Bytes, Fault> {
    store.service.authorize(store.ctx, Operation::Put, "put", Need::Write(Keys::One(key)))?;
    read(store.service, body, memory).await
}

/// Reads a body once there is `memory` for it. The pipeline enforces `limits.value` afterwards.
pub(super) async fn read(
    service: &Service,
    mut body: IncomingBody,
    memory: &mut BodyMemory,
) -> Result<Bytes, Fault> {
    let (mut value, deadline) = (BytesMut::new(), Some(Instant::now() + TIMEOUT));
    loop {
        let size = body.size_hint().lower().saturating_add(value.len() as u64);
        if size > VALUE_BYTES_MAX as u64 {
            return Err(Fault::TooLarge {
                node: service.view().id(),
                what: "value".to_owned(),
                size,
                limit: VALUE_BYTES_MAX as u64,
                setting: "the maximum of limits.value".to_owned(),
            });
        }
        let expected = match body.size_hint().exact() {
            Some(_) => usize::try_from(size).unwrap_or(VALUE_BYTES_MAX),
            None if value.len() <= MemoryBudget::SMALL => value.len(),
            None => VALUE_BYTES_MAX,
        };
        let sizes = (value.len(), expected);
        let Some(frame) = memory.receive(service.memory(), sizes, deadline, body.frame()).await?
        else {
            reserve(service, memory, value.len()).await?;
            return Ok(value.freeze());
        };
        let frame = frame.map_err(|error| Fault::BadInput {
            reason: format!("the value is incomplete: {error}"),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        value.extend_from_slice(&data);
    }
}

/// Sets `memory` to cover values of `bytes`, and as much again for what is built from them.
pub(super) async fn reserve(
    service: &Service,
    memory: &mut BodyMemory,
    bytes: usize,
) -> Result<(), Fault> {
    memory.cover(service.memory(), bytes, 0).await
}
