//! `/keys.json` and `/history.json`, which remain for scripts that were written against release 0.3.0.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_service::{Op, RequestContext, Service};
use kv_types::{
    Consistency, Fault, KeyRange, KeyValue, Projection, RangeRequest, Request, Response,
    WatchRequest,
};
use serde_json::{Value, json};

const KEYS_MAX: u64 = 50;
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of bytes to which a displayed value is truncated.
const VALUE_BYTES_SHOWN: usize = 512;

/// Returns a page of the keys with `prefix`, starting at `from`.
pub(crate) async fn list(
    service: &Arc<Service>,
    ctx: &RequestContext,
    prefix: &[u8],
    from: &[u8],
) -> Result<Value, Fault> {
    let start = Bytes::copy_from_slice(prefix.max(from));
    let request = Request::Range(RangeRequest {
        range: KeyRange { start, end: KeyRange::prefix(prefix.to_vec()).end },
        limit: Some(KEYS_MAX),
        reverse: false,
        revision: None,
        projection: Projection::KeyValues,
        consistency: Consistency::Linearizable,
    });
    let Response::Page { items, more, .. } = service.call(ctx, Op::new(request, TIMEOUT)).await?
    else {
        return Err(Fault::BadInput { reason: "unexpected response to a range".to_owned() });
    };
    let next =
        items.last().filter(|_| more).map(|last| hex::encode([&last.key, &b"\0"[..]].concat()));
    Ok(json!({ "keys": items.iter().map(describe).collect::<Vec<_>>(), "next": next }))
}

/// Returns the changes to a key since the compaction revision, newest first.
pub(crate) async fn history(
    service: &Arc<Service>,
    ctx: &RequestContext,
    key: &[u8],
) -> Result<Value, Fault> {
    service.catch_up_briefly().await;
    let oldest = service.view().applied().oldest_revision;
    let request = Request::Watch(WatchRequest {
        ranges: vec![kv_types::only(&Bytes::copy_from_slice(key))],
        after: oldest,
        previous: false,
        wait_ms: 0,
    });
    let Response::Changes { changes, .. } = service.call(ctx, Op::new(request, TIMEOUT)).await?
    else {
        return Err(Fault::BadInput { reason: "unexpected response to a watch".to_owned() });
    };
    let changes = changes.iter().rev().map(
        |change| json!({ "revision": change.revision, "now": change.now.as_ref().map(describe) }),
    );
    Ok(json!({ "since": oldest, "changes": changes.collect::<Vec<_>>() }))
}

fn describe(item: &KeyValue) -> Value {
    json!({
        "key": text(&item.key),
        "id": hex::encode(&item.key),
        "revision": item.mod_revision,
        "version": item.version,
        "lease": item.lease,
        "size": item.value.len(),
        "value": text(&item.value[..item.value.len().min(VALUE_BYTES_SHOWN)]),
    })
}

/// Formats bytes for display, escaping them unless they are valid UTF-8.
fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        // Truncation may have split a character.
        Err(error) if error.error_len().is_none() && bytes.len() == VALUE_BYTES_SHOWN => {
            String::from_utf8_lossy(&bytes[..error.valid_up_to()]).into_owned()
        }
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_escapes_binary_and_drops_split_character() {
        assert_eq!(text("grün".as_bytes()), "grün");
        assert_eq!(text(b"\xff\0a"), "\\xff\\x00a");
        let long = "é".repeat(300);
        assert_eq!(text(&long.as_bytes()[..VALUE_BYTES_SHOWN]), "é".repeat(256));
        let odd = format!("x{long}");
        assert_eq!(text(&odd.as_bytes()[..VALUE_BYTES_SHOWN]), format!("x{}", "é".repeat(255)));
    }
}
