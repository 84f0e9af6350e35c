//! The limits of a batch, and size estimates for requests and responses.
//!
//! `connection` forms the batches. A node builds the response to a batch in memory and sends it in one frame, so both
//! directions are kept well below the frame limit.

use kv_types::{Request, Response, Threshold};

use crate::net::job::{Job, WireResult};

/// The maximum number of requests in a batch: enough to make the overhead of a call negligible.
pub(crate) const BATCH_REQUESTS_MAX: Threshold = Threshold::new("client requests", 512);
/// The maximum bytes of keys and values in a batch, unless it has only one request. This is well below the frame limit,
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
        let (job_bytes, job_pages) = estimate_size(&job.request);
        bytes += job_bytes;
        pages += job_pages;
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

/// Returns the size of a request's keys and values, and the number of pages in its response.
fn estimate_size(request: &Request) -> (usize, usize) {
    match request {
        Request::Write(write) => {
            let bytes = match &write.operation {
                kv_types::WriteOperation::RegisterSession => 0,
                kv_types::WriteOperation::Put { key, value, condition, .. } => {
                    key.len() + value.len() + condition_bytes(condition)
                }
                kv_types::WriteOperation::Delete { key, condition, .. } => {
                    key.len() + condition_bytes(condition)
                }
                kv_types::WriteOperation::Update(update) => {
                    update.key.len() + update.value.len() + condition_bytes(&update.condition)
                }
                kv_types::WriteOperation::DeleteRange { range } => range_bytes(range),
                // A transaction may be large, so keep its batch small.
                kv_types::WriteOperation::Transaction(transaction) => {
                    TRANSACTION_BYTES * (1 + transaction.then.len() + transaction.otherwise.len())
                }
                kv_types::WriteOperation::Ordered(transaction) => {
                    TRANSACTION_BYTES * (1 + transaction.operations().count())
                }
                kv_types::WriteOperation::Import(import) => {
                    TRANSACTION_BYTES * (1 + import.changes.len())
                }
                kv_types::WriteOperation::GrantLease { .. }
                | kv_types::WriteOperation::GrantLeaseAs { .. }
                | kv_types::WriteOperation::RevokeLease { .. }
                | kv_types::WriteOperation::Compact { .. }
                | kv_types::WriteOperation::RaiseRevision { .. }
                | kv_types::WriteOperation::Access(_) => 0,
            };
            (bytes, 0)
        }
        Request::Get(get) => (get.key.len(), 0),
        Request::Range(range) => (range_bytes(&range.range), 1),
        Request::Admin(_) | Request::Watch(_) => (0, 0),
    }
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

fn condition_bytes(condition: &kv_types::Condition) -> usize {
    match condition {
        kv_types::Condition::Value(value) => value.len(),
        kv_types::Condition::Always
        | kv_types::Condition::Absent
        | kv_types::Condition::Revision(_) => 0,
    }
}

fn range_bytes(range: &kv_types::KeyRange) -> usize {
    range.start.len() + range.end.as_ref().map_or(0, bytes::Bytes::len)
}
