//! The limits of a batch, and size estimates for requests and responses.
//!
//! `connection` forms the batches. A node builds the response to a batch in memory and sends it in one frame, so both
//! directions are kept well below the frame limit.

use kv_types::{Request, Response, Threshold, WriteOperation, encoded_len};

use crate::net::job::{Job, WireResult};

/// The maximum number of requests in a batch: enough to make the overhead of a call negligible.
pub(crate) const BATCH_REQUESTS_MAX: Threshold = Threshold::new("client requests", 512);
/// The maximum size of a batch, unless it has only one request. This is well below the frame limit,
/// and keeps a batch from delaying the next one for long.
const BATCH_BYTES_MAX: Threshold = Threshold::new("client batch", 1 << 20).at_least(64);
/// The target size of the response to a batch of reads, which is estimated from earlier batches.
pub(crate) const READ_RESPONSE_BYTES: usize = 4 << 20;
/// The number of reads in the first batch. With the default limit on values, the response fills at most half a frame.
pub(crate) const READ_BATCH_FIRST: usize = 16;
/// The maximum number of range requests in a batch. Each may return 1 MiB, and the total must fit into a frame.
const BATCH_PAGES_MAX: usize = 16;
/// The estimated size of one operation of a transaction, including its response.
const TRANSACTION_BYTES: usize = 4 << 10;

/// Returns how many of the waiting jobs form the next batch: at least one.
pub(crate) fn batch_length(held: &[Job], longest: usize) -> usize {
    let (mut bytes, mut pages) = (0, 0);
    let mut length = 0;
    for job in held.iter().take(longest) {
        bytes += estimate_size(&job.request) + encoded_len(&job.ttls);
        pages += usize::from(matches!(job.request, Request::Range(_)));
        let is_alone = job.alone || matches!(job.request, Request::Watch(_));
        let full = bytes > BATCH_BYTES_MAX.get() || pages > BATCH_PAGES_MAX || is_alone;
        if length > 0 && full {
            break;
        }
        length += 1;
        if is_alone {
            break;
        }
    }
    length
}

/// Returns the size of a request, or more if its response may be large.
#[expect(clippy::wildcard_enum_match_arm, reason = "other writes have one operation")]
fn estimate_size(request: &Request) -> usize {
    let Request::Write(write) = request else { return encoded_len(request) };
    let operations = match &write.operation {
        WriteOperation::Transaction(it) => 1 + it.then.len() + it.otherwise.len(),
        WriteOperation::Ordered(it) => 1 + it.operations().count(),
        WriteOperation::Import(import) => 1 + import.changes.len(),
        _ => 0,
    };
    encoded_len(request).max(TRANSACTION_BYTES * operations)
}

/// Returns the size of the keys and values in a response.
pub(crate) fn response_bytes(response: &WireResult) -> usize {
    let item_bytes = |item: &kv_types::KeyValue| item.key.len() + item.value.len();
    match response {
        Ok(Response::Value { found, .. }) => found.as_ref().map_or(0, item_bytes),
        Ok(Response::Page { items, .. }) => items.iter().map(item_bytes).sum(),
        Ok(
            Response::Session { .. }
            | Response::Written { .. }
            | Response::Deleted { .. }
            | Response::Refused { .. }
            | Response::Count { .. }
            | Response::Admin(_)
            | Response::Transaction { .. }
            | Response::Lease { .. }
            | Response::Compacted { .. }
            | Response::Changes { .. },
        )
        | Err(_) => 0,
    }
}
