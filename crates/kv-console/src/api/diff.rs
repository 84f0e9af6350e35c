//! The difference between two versions of a key, as `kvctl` shows it.

use bytes::Bytes;
use kv_formats::kubernetes::Secrets;
use kv_net::IncomingBody;
use kv_types::Fault;
use serde_json::{Value, json};

use super::{store::Store, upload};
use crate::query::Query;

/// Comparing takes far longer per byte than encoding does, so it moves to another thread at a smaller size.
const COST_PER_BYTE: usize = 64;

/// Compares the versions `old` and `new`. Each is a revision or `now`, or is left out to stand for no value. A `draft` is a new
/// value that has not been saved.
pub(super) async fn of_key(
    store: &Store<'_>,
    query: Query<'_>,
    draft: Option<IncomingBody>,
) -> Result<Value, Fault> {
    let service = store.service;
    let (key, mut memory) = (query.bytes("key")?, upload::memory());
    let new = match draft {
        Some(body) => Some(upload::draft(store, &key, body, &mut memory).await?),
        None => version(store, &key, query, "new").await?,
    };
    let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
    upload::reserve(service, &mut memory, size(&new)).await?;
    let old = version(store, &key, query, "old").await?;
    let bytes = size(&old) + size(&new);
    upload::reserve(service, &mut memory, bytes).await?;

    let secrets =
        if query.raw("secrets") == Some("shown") { Secrets::Shown } else { Secrets::Masked };
    let compare = || {
        json!({
            "rows": kv_formats::diff::compare(old.as_deref(), new.as_deref(), secrets),
            "has_secrets": old.iter().chain(&new).any(|it| kv_formats::diff::is_secret(it)),
        })
    };
    Ok(service.offload().run(bytes.saturating_mul(COST_PER_BYTE), compare).await)
}

async fn version(
    store: &Store<'_>,
    key: &Bytes,
    query: Query<'_>,
    name: &str,
) -> Result<Option<Bytes>, Fault> {
    let revision = match query.raw(name) {
        None => return Ok(None),
        Some("now") => None,
        Some(_) => query.number(name)?,
    };
    // The memory for a response is released, since the read of the other version might wait for it.
    let (item, _memory) = store.get(key, revision).await?;
    Ok(item.map(|it| it.value))
}
