//! `PUT` and `DELETE` of `/api/key?key=…&revision=…`. The body of a put is the value.
//!
//! Every edit is a compare-and-swap: `revision` is the revision of the key that the visitor has seen, or 0 if it did
//! not exist. If the key has changed since, the status is 409.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::{
    Method, Request, StatusCode,
    body::{Body as _, Incoming},
};
use kv_net::Reservation;
use kv_node::service::{MemoryBudget, MemoryUse, Operation, Service};
use kv_state::{
    access::{Keys, Need},
    limits::VALUE_BYTES_MAX,
};
use kv_types::{Condition, Growing, Response, Update, WireError, WriteOperation, WriteRequest};
use serde_json::json;
use tokio::time::timeout;

use super::store::{Store, unexpected_response};
use crate::server::http::{
    HttpResponse, JSON, TEXT,
    console::{guard, query::Query},
    reply,
};

/// A stalled upload must not hold its memory forever.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn handle(
    store: Store<'_>,
    request: Request<Incoming>,
) -> Result<HttpResponse, WireError> {
    let Store { service, ctx, .. } = store;
    if !guard::is_same_origin(&request) {
        let reason = "an edit needs the console's own origin in the Origin header\n";
        return Ok(reply(StatusCode::FORBIDDEN, TEXT, reason));
    }
    if !store.may_edit() {
        return Ok(match service.view().is_auth_enabled() {
            true => reply(StatusCode::UNAUTHORIZED, TEXT, "log in to edit keys\n"),
            false => reply(
                StatusCode::FORBIDDEN,
                TEXT,
                "the console is read-only: enable authentication, or set `http.anonymous-edit`\n",
            ),
        });
    }
    let (head, body) = request.into_parts();
    let query = Query::of(&head.uri);
    let key = query.bytes("key")?;
    let condition = match query.required_number("revision")? {
        0 => Condition::Absent,
        revision => Condition::Revision(revision),
    };
    let mut memory = Reservation::default();
    let operation = if head.method == Method::DELETE {
        WriteOperation::Delete { key, condition, return_previous: false }
    } else {
        if body.size_hint().exact().is_none_or(|size| size > MemoryBudget::SMALL as u64) {
            // Only those who may write get to use the memory budget.
            service.authorize(ctx, Operation::Put, "put", Need::Write(Keys::One(&key)))?;
        }
        let value = timeout(UPLOAD_TIMEOUT, read_value(service, body, &mut memory))
            .await
            .unwrap_or(Err(WireError::Timeout { node: service.view().id().get() }))
            .inspect_err(|error| service.reject(ctx, Operation::Put, error))?;
        let update = Update { key, value, condition, keep_lease: true, ..Update::default() };
        WriteOperation::Update(Growing(update))
    };
    let response =
        store.call(kv_types::Request::Write(WriteRequest { tag: None, operation })).await?;
    if let Response::Written { revision, .. } | Response::Deleted { revision, .. } = response {
        Ok(reply(StatusCode::OK, JSON, json!({ "revision": revision }).to_string()))
    } else if let Response::Refused { .. } = response {
        Ok(reply(StatusCode::CONFLICT, TEXT, "the key has changed since it was read\n"))
    } else {
        Err(unexpected_response())
    }
}

/// Reads a body, and grows `memory` as its bytes arrive. The pipeline enforces `limits.value` afterwards.
async fn read_value(
    service: &Service,
    mut body: Incoming,
    memory: &mut Reservation,
) -> Result<Bytes, WireError> {
    let mut value = BytesMut::new();
    loop {
        let size = body.size_hint().lower().saturating_add(value.len() as u64);
        if size > VALUE_BYTES_MAX as u64 {
            return Err(WireError::TooLarge {
                node: service.view().id().get(),
                what: "value".to_owned(),
                size,
                limit: VALUE_BYTES_MAX as u64,
                setting: "the maximum of limits.value".to_owned(),
            });
        }
        let Some(frame) = body.frame().await else { return Ok(value.freeze()) };
        let frame = frame.map_err(|error| WireError::BadInput {
            reason: format!("the value is incomplete: {error}"),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        // Both the buffer and the command that is built from it hold the bytes.
        let needed = 2 * (value.len() + data.len()).saturating_sub(MemoryBudget::SMALL);
        let needed = needed.min(service.memory().share(MemoryUse::Bodies).capacity());
        if needed > memory.bytes() {
            memory.merge(service.memory().try_reserve(MemoryUse::Bodies, needed - memory.bytes())?);
        }
        value.extend_from_slice(&data);
    }
}
