//! Live updates: a long poll that names the keys that have changed, so that the page can reload what it shows of them.

use bytes::Bytes;
use kv_types::{Fault, Response, WatchRequest, calls::UnexpectedResponse};
use serde_json::{Value, json};

use super::{describe_change, store::Store};
use crate::query::Query;

/// Below the idle timeout of common proxies.
const WAIT_MS: u32 = 20_000;
/// Beyond this many revisions or keys, reloading everything is cheaper than following the changes.
const CHANGES_MAX: usize = 500;
/// The memory of a waiting request.
const REQUEST_BYTES: usize = 16 << 10;

/// Waits for changes after the revision `after`. In the response, `changes` is null if any key may have changed.
pub(super) async fn watch(store: &Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let Store { service, ctx, .. } = *store;
    let (ranges, after) = (store.readable_in(&Bytes::new())?, query.required_number("after")?);
    let current = || service.view().applied().revision;
    let reload_all = || Ok(json!({ "revision": current(), "changes": null }));
    // The page is ahead of the node after a restore, or behind a load balancer.
    if !(after..=after + CHANGES_MAX as u64).contains(&current()) {
        return reload_all();
    }
    let request = WatchRequest { ranges, after, previous: false, wait_ms: WAIT_MS };
    let _permit = service.admit_watch(ctx, &request, REQUEST_BYTES, false)?;
    match service.watch(ctx, request).await {
        Ok((Response::Changes { revision, changes }, _memory)) if changes.len() <= CHANGES_MAX => {
            let changes = Value::from_iter(changes.iter().map(describe_change));
            Ok(json!({ "revision": revision, "changes": changes }))
        }
        Ok((Response::Changes { .. }, _))
        | Err(Fault::Compacted { .. } | Fault::TooLarge { .. } | Fault::ResponseTooLarge { .. }) => {
            reload_all()
        }
        Ok(_) => Err(UnexpectedResponse.into()),
        Err(error) => Err(error),
    }
}
