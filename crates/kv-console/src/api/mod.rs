//! The routes below `/api/`. They serve the page of the same release, and may change with it.
//!
//! Keys are percent-encoded in URLs. In JSON, keys and values are base64, and lease ids are strings, since JavaScript's
//! numbers cannot hold them. Every route does a bounded amount of work, and returns a position in `next` if there is
//! more.

mod admin;
mod diff;
mod edit;
mod folder;
mod history;
mod keys;
mod leases;
mod live;
mod operations;
mod splits;
mod store;
mod undo;
mod upload;
mod writes;
mod yaml;

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use hyper::{Method, Request, StatusCode, header::HeaderValue};
use kv_formats::kubernetes::Object;
use kv_net::IncomingBody;
use kv_service::{Charge, RequestContext, Service};
use kv_state::access::Need;
use kv_types::{Change, Fault, KeyValue, LeaseId, Permission};
use serde_json::{Value, json};

use self::store::Store;
use crate::{
    body::json_response,
    credentials::error_response,
    query::Query,
    response::{HttpResponse, TEXT, reply},
};

/// The prefix of all paths.
pub(super) const ROOT: &str = "/api/";

/// The routes that serve this node's own copy while it has no leader.
const STALE_ROUTES: [&str; 12] = [
    "session", "tree", "count", "keys", "search", "key", "diff", "history", "changes", "space",
    "export", "leased",
];

/// Returns whether a request is for one of the routes that take another method than `GET`.
pub fn allows_method<B>(request: &Request<B>) -> bool {
    is_edit(request)
        || (request.method() == Method::POST
            && matches!(request.uri().path(), "/api/diff" | "/api/yaml"))
}

/// Returns whether a request changes keys, or closes a connection.
fn is_edit<B>(request: &Request<B>) -> bool {
    matches!(
        (request.method(), request.uri().path()),
        (&Method::PUT | &Method::DELETE, "/api/key")
            | (&Method::DELETE, "/api/keys" | "/api/client")
            | (&Method::POST, "/api/undo")
    )
}

/// Serves an authenticated request.
pub(super) async fn handle(
    service: &Arc<Service>,
    ctx: &RequestContext,
    request: Request<IncomingBody>,
) -> HttpResponse {
    let store = Store::new(service, ctx);
    let response = match is_edit(&request) {
        true => edit::handle(store, request).await,
        false => read(store, request).await,
    };
    response.unwrap_or_else(|error| {
        let mut response = error_response(ctx, &error);
        if let Some(status) = specific_status(&error) {
            *response.status_mut() = status;
        }
        // The status alone does not tell: a proxy that has lost the response also sends a 503.
        if !may_have_effect(&error) {
            response.headers_mut().insert("kv-effect", HeaderValue::from_static("none"));
        }
        response
    })
}

async fn read(mut store: Store<'_>, request: Request<IncomingBody>) -> Result<HttpResponse, Fault> {
    let (head, upload) = request.into_parts();
    let (path, query) = (head.uri.path(), Query::of(&head.uri));
    let (store, mut memory) = (&mut store, Charge::default());
    let route = path.strip_prefix(ROOT).unwrap_or_default();
    let may_be_stale = STALE_ROUTES.contains(&route);
    store.is_stale = may_be_stale && store.service.view().role().leader.is_none();
    let mut body = match route {
        "session" => session(store),
        "tree" => keys::tree(store, query).await?,
        "count" => keys::count(store, query).await?,
        "keys" => keys::list(store, query).await?,
        "search" => keys::search(store, query).await?,
        "key" => {
            let (body, charge) = keys::get(store, query).await?;
            memory = charge;
            body
        }
        "diff" => {
            diff::of_key(store, query, (head.method == Method::POST).then_some(upload)).await?
        }
        "yaml" => yaml::check(store, query, upload).await?,
        "history" => history::of_key(store, query).await?,
        "changes" => history::of_prefix(store, query).await?,
        "undo" => undo::preview(store, query).await?,
        "space" => folder::space(store, query).await?,
        "export" => folder::export(store, query).await?,
        "leased" => folder::leased(store, query).await?,
        "backups" => admin::backups(store).await?,
        "access" => admin::access(store).await?,
        "limits" => operations::limits(store).await?,
        "clients" => operations::clients(store).await?,
        "events" => operations::events(store).await?,
        "watch" => live::watch(store, query).await?,
        "leases" => leases::list(store, query).await?,
        "lease" => leases::get(store, query).await?,
        "locks" => leases::locks(store).await?,
        _ => return Ok(reply(StatusCode::NOT_FOUND, TEXT, "no such route: reload the page\n")),
    };
    if may_be_stale {
        body["is_stale"] = store.is_stale.into();
    }
    let Store { service, ctx, .. } = *store;
    service.offload().run(memory.bytes(), || json_response(service, ctx, &body, memory)).await
}

/// Describes the visitor, so that the page offers only what is permitted.
fn session(store: &Store<'_>) -> Value {
    let Store { service, ctx, .. } = *store;
    let has_users = service.view().is_auth_enabled();
    let may_write = service.permissions(ctx).iter().any(|it| matches!(it, Permission::Write(_)));
    json!({
        "revision": service.view().applied().revision,
        "has_users": has_users,
        "user": ctx.user().filter(|_| has_users),
        "accepts_passwords": ctx.conn().is_secure(),
        "may_operate": service.permits(ctx, Need::Operate),
        "may_administer": service.permits(ctx, Need::Admin),
        "may_read": !store.readable().is_empty(),
        "may_read_all": service.may_read_all(ctx),
        "may_disconnect": service.permits(ctx, Need::Operate) && store.may_edit(),
        "may_edit": may_write && store.may_edit(),
    })
}

/// Returns the status of the errors that a retry cannot resolve, and that other routes report as 400 or 503.
#[expect(clippy::wildcard_enum_match_arm, reason = "`error_response` covers every error")]
const fn specific_status(error: &Fault) -> Option<StatusCode> {
    match error {
        Fault::Compacted { .. } => Some(StatusCode::GONE),
        Fault::FutureRevision { .. } | Fault::LeaseNotFound { .. } => Some(StatusCode::NOT_FOUND),
        _ if error.is_too_large() => Some(StatusCode::PAYLOAD_TOO_LARGE),
        Fault::DiskFull { .. } | Fault::QuotaExceeded { .. } => {
            Some(StatusCode::INSUFFICIENT_STORAGE)
        }
        _ => None,
    }
}

/// Returns whether a write may have been executed in spite of its error.
const fn may_have_effect(error: &Fault) -> bool {
    matches!(
        error,
        Fault::OutcomeUnknown { .. }
            | Fault::ResponseLost { .. }
            | Fault::SessionExpired { .. }
            | Fault::Storage { .. }
    )
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64.encode(bytes)
}

/// Encodes as much of a value as a row of a table can show.
fn preview(value: &[u8]) -> String {
    const BYTES_MAX: usize = 512;
    let summary = Object::of(value).map(Object::summary);
    let value = summary.as_ref().map_or(value, String::as_bytes);
    base64(&value[..value.len().min(BYTES_MAX)])
}

fn lease_id(lease: LeaseId) -> Option<String> {
    (lease != LeaseId::NONE).then(|| lease.to_string())
}

fn describe_change(change: &Change) -> Value {
    json!({ "key": base64(&change.key), "kind": kind(change.now.as_ref()) })
}

/// Names a change, given the key after it.
const fn kind(now: Option<&KeyValue>) -> &'static str {
    match now {
        Some(KeyValue { version: 1, .. }) => "created",
        Some(_) => "updated",
        None => "deleted",
    }
}
