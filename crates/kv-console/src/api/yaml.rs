//! Checks the syntax of a value before the editor saves it. Browsers have a parser for JSON, but none for YAML.

use kv_net::IncomingBody;
use kv_types::Fault;
use serde_json::{Value, json};

use super::{store::Store, upload};
use crate::query::Query;

/// Larger values are not checked.
const BYTES_MAX: usize = 256 << 10;
/// The time and the memory for parsing a byte, relative to those for encoding it.
const COST_PER_BYTE: usize = 64;

/// Reports the first error in a draft, if there is one.
pub(super) async fn check(
    store: &Store<'_>,
    query: Query<'_>,
    draft: IncomingBody,
) -> Result<Value, Fault> {
    let mut memory = upload::memory();
    let draft = upload::draft(store, &query.bytes("key")?, draft, &mut memory).await?;
    let text = str::from_utf8(&draft).ok().filter(|it| it.len() <= BYTES_MAX).unwrap_or_default();
    let cost = text.len() * COST_PER_BYTE;
    upload::reserve(store.service, &mut memory, cost).await?;
    let parse = || {
        let error = kv_formats::yaml::check(text).err();
        json!({ "error": error.map(|it| json!({ "line": it.marker().line(), "reason": it.info() })) })
    };
    Ok(store.service.offload().run(cost, parse).await)
}
