//! Edits: `PUT` and `DELETE` of `/api/key`, `DELETE` of `/api/keys`, and `POST` of `/api/undo`. The body of a put is the value.
//! `DELETE` of `/api/client` closes a connection, and passes the same guards.
//!
//! Every edit is a compare-and-swap: `revision` is the revision that the visitor has seen, or 0 for a key that did not exist. If a
//! key has changed since, or nothing is left to delete, the status is 409.

use hyper::{Method, Request, StatusCode, body::Body as _};
use kv_net::IncomingBody;
use kv_service::BodyMemory;
use kv_service::{MemoryBudget, Operation};
use kv_state::access::{Keys, Need};
use kv_types::{Condition, Fault, Growing, Revision, Update, WriteOperation};
use serde_json::json;

use super::{folder, operations, store::Store, undo, upload};
use crate::{
    guard,
    query::Query,
    response::{HttpResponse, JSON, TEXT, reply},
};

pub(super) async fn handle(
    mut store: Store<'_>,
    request: Request<IncomingBody>,
) -> Result<HttpResponse, Fault> {
    if !guard::is_same_origin(&request) {
        let reason = "an edit needs the console's own origin in the Origin header\n";
        return Ok(reply(StatusCode::FORBIDDEN, TEXT, reason));
    }
    if !store.may_edit() {
        return Ok(match store.service.view().is_auth_enabled() {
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
    let mut memory = upload::memory();
    let writes = match head.uri.path() {
        "/api/client" => return operations::disconnect(&store, query).await,
        "/api/keys" => folder::deletion(&mut store, query).await?,
        "/api/undo" => undo::writes(&mut store, query).await?,
        _ => {
            let value = (head.method == Method::PUT).then_some(body);
            Some(write_of_key(&store, query, value, &mut memory).await?.into())
        }
    };
    let Some(writes) = writes else { return Ok(conflict()) };
    Ok(match writes.commit(&store).await? {
        Some(revision) => reply(StatusCode::OK, JSON, json!({ "revision": revision }).to_string()),
        None => conflict(),
    })
}

fn conflict() -> HttpResponse {
    reply(StatusCode::CONFLICT, TEXT, "a key has changed since it was read\n")
}

/// Returns the put of the value in `body`, or without one, the delete of the key.
async fn write_of_key(
    store: &Store<'_>,
    query: Query<'_>,
    body: Option<IncomingBody>,
    memory: &mut BodyMemory,
) -> Result<WriteOperation, Fault> {
    let Store { service, ctx, .. } = *store;
    let key = query.bytes("key")?;
    let condition = match query.required_number("revision")? {
        0 => Condition::Absent,
        revision => Condition::Revision(Revision(revision)),
    };
    let Some(body) = body else {
        return Ok(WriteOperation::Delete { key, condition, return_previous: false });
    };
    if body.size_hint().exact().is_none_or(|size| size > MemoryBudget::SMALL as u64) {
        // Only those who may write get to use the memory budget.
        service.authorize(ctx, Operation::Put, "put", Need::Write(Keys::One(&key)))?;
    }
    let value = upload::read(service, body, memory)
        .await
        .inspect_err(|error| service.reject(ctx, Operation::Put, error))?;
    let update = Update { key, value, condition, keep_lease: true, ..Update::default() };
    Ok(WriteOperation::Update(Growing(update)))
}
