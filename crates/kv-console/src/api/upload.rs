//! Reads the value in the body of a request, within the memory budget.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use kv_net::{IncomingBody, Reservation};
use kv_service::{MemoryBudget, MemoryUse, Operation, Service};
use kv_state::access::{Keys, Need};
use kv_state::limits::VALUE_BYTES_MAX;
use kv_types::Fault;
use tokio::time::timeout;

use super::store::Store;

/// A stalled upload must not hold its memory forever.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Reads a body, and grows `memory` as its bytes arrive. The pipeline enforces `limits.value` afterwards.
pub(super) async fn read(
    service: &Service,
    body: IncomingBody,
    memory: &mut Reservation,
) -> Result<Bytes, Fault> {
    let value = timeout(TIMEOUT, collect(service, body, memory)).await;
    value.unwrap_or(Err(Fault::Timeout { node: service.view().id().get() }))
}

/// Reads a value that has not been saved. Only those who may write the key get to upload one.
pub(super) async fn draft(
    store: &Store<'_>,
    key: &Bytes,
    body: IncomingBody,
    memory: &mut Reservation,
) -> Result<Bytes, Fault> {
    store.service.authorize(store.ctx, Operation::Put, "put", Need::Write(Keys::One(key)))?;
    read(store.service, body, memory).await
}

async fn collect(
    service: &Service,
    mut body: IncomingBody,
    memory: &mut Reservation,
) -> Result<Bytes, Fault> {
    let mut value = BytesMut::new();
    loop {
        let size = body.size_hint().lower().saturating_add(value.len() as u64);
        if size > VALUE_BYTES_MAX as u64 {
            return Err(Fault::TooLarge {
                node: service.view().id().get(),
                what: "value".to_owned(),
                size,
                limit: VALUE_BYTES_MAX as u64,
                setting: "the maximum of limits.value".to_owned(),
            });
        }
        let Some(frame) = body.frame().await else { return Ok(value.freeze()) };
        let frame = frame.map_err(|error| Fault::BadInput {
            reason: format!("the value is incomplete: {error}"),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        reserve(service, memory, value.len() + data.len())?;
        value.extend_from_slice(&data);
    }
}

/// Grows `memory` to cover values of `bytes`, and as much again for what is built from them.
pub(super) fn reserve(
    service: &Service,
    memory: &mut Reservation,
    bytes: usize,
) -> Result<(), Fault> {
    let needed = 2 * bytes.saturating_sub(MemoryBudget::SMALL);
    let needed = needed.min(service.memory().share(MemoryUse::Bodies).capacity());
    if needed > memory.bytes() {
        memory.merge(service.memory().try_reserve(MemoryUse::Bodies, needed - memory.bytes())?);
    }
    Ok(())
}
