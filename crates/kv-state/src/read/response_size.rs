//! Limits on the size of responses. A write must never take effect and then turn out to have a response that cannot be sent.
//!
//! The leader checks a transaction before it proposes it (`cost`). Since the data can grow in between, the applier checks again
//! from feature level 4 on, before it writes. That check must be deterministic, so it leaves out reads of the past, which a node
//! may have compacted when it replays its log, and pages, whose size is a setting. `WRITTEN_BYTES_MAX` leaves room for those.

use bytes::Bytes;
use kv_types::{
    AdminResponse, Change, Fault, KeyValue, LeaseStatus, Listed, Outcome, Overload, Response,
};
use raft_core::NodeId;

use crate::{
    limits::TRANSACTION_BYTES_MAX,
    read::reader::{ITEM_OVERHEAD_BYTES, answer_bytes},
    txn::write_set::Extent,
};

/// The largest response to a transaction that has already written. It fits the smallest client frame.
const WRITTEN_BYTES_MAX: usize = kv_types::CLIENT_FRAME_BYTES - (4 << 20);

/// The memory of a request covers this many results of its transaction.
const FREE_RESULTS: usize = 128;

/// Returns the size of a key and its value in a response.
pub(crate) const fn item_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + ITEM_OVERHEAD_BYTES
}

/// Returns the memory of a key in the listing of a lease. The list and its encoding exist at the same time.
pub(crate) const fn listed_key_bytes(key: &[u8]) -> usize {
    size_of::<Bytes>() + 2 * key.len()
}

/// The fixed cost of a watch event.
pub(crate) const EVENT_BYTES: usize = size_of::<Change>();

/// Returns the memory of a watch event. It exceeds the size of the event in protobuf.
#[must_use]
pub fn event_bytes(change: &Change) -> usize {
    let items = change.now.iter().chain(&change.previous);
    EVENT_BYTES + change.key.len() + items.map(|it| item_bytes(&it.key, &it.value)).sum::<usize>()
}

/// Returns the size of the response to a read that has been measured.
pub(crate) const fn extent_bytes(extent: Extent) -> usize {
    extent.bytes + extent.items * ITEM_OVERHEAD_BYTES
}

pub(crate) fn too_large(node: NodeId, size: u64) -> Fault {
    Fault::ResponseTooLarge { node, size, limit: TRANSACTION_BYTES_MAX as u64 }
}

/// Checks the size of a transaction's response while it is built.
pub(crate) fn check(node: NodeId, bytes: usize, wrote: bool) -> Result<(), Fault> {
    let limit = if wrote { WRITTEN_BYTES_MAX } else { TRANSACTION_BYTES_MAX };
    if bytes <= limit { Ok(()) } else { Err(too_large(node, bytes as u64)) }
}

/// Makes the responses to a batch fit one frame, by replacing the surplus with an error that the caller retries. A retried write
/// gets its original response from its session.
pub fn fit_frame(node: NodeId, responses: &mut [Outcome<Response>]) {
    let mut total = 0;
    for slot in responses {
        let Ok(response) = slot else { continue };
        let bytes = total_bytes(response);
        if let Some(error) = check_changes(node, response, bytes) {
            *slot = Err(error);
        } else if total == 0 || bytes == 0 || total + bytes <= TRANSACTION_BYTES_MAX {
            total += bytes;
        } else if let Response::Value { .. } | Response::Page { .. } | Response::Changes { .. } =
            response
        {
            *slot = Err(Overload::BatchSize.at(node));
        } else {
            let reason = "the responses to its batch did not fit one frame".to_owned();
            *slot = Err(Fault::OutcomeUnknown { node, reason });
        }
    }
}

/// Rejects watch events that no frame can hold. They are those of one revision, so a retry would fail in the same way.
fn check_changes(node: NodeId, response: &Response, bytes: usize) -> Option<Fault> {
    const LIMIT: usize = kv_types::CLIENT_FRAME_BYTES - (64 << 10);
    // Encoding at most doubles the estimate, so that ordinary responses need not be measured.
    if bytes <= LIMIT / 2 || !matches!(response, Response::Changes { .. }) {
        return None;
    }
    let size = postcard::serialized_size(response).ok().filter(|it| *it > LIMIT)?;
    let (what, setting) = ("what one revision has changed".to_owned(), "fixed".to_owned());
    Some(Fault::TooLarge { node, what, size: size as u64, limit: LIMIT as u64, setting })
}

/// Returns the size of a response, including the results of a transaction.
#[must_use]
pub fn total_bytes(response: &Response) -> usize {
    let Response::Transaction { result, .. } = response else { return answer_bytes(response) };
    result.results.iter().map(total_bytes).sum()
}

/// Returns the memory that a response occupies beyond its fixed part, whether it is encoded or not.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "other responses have at most one item")]
pub fn memory_bytes(response: &Response) -> usize {
    let lists = match response {
        Response::Transaction { result, .. } => {
            let results = result.results.len().saturating_sub(FREE_RESULTS) * size_of::<Response>();
            return results + result.results.iter().map(memory_bytes).sum::<usize>();
        }
        Response::Page { items, .. } | Response::Admin(AdminResponse::LockKeys(items)) => {
            items.len() * size_of::<KeyValue>()
        }
        Response::Changes { changes, .. } => return changes.iter().map(event_bytes).sum(),
        Response::Admin(AdminResponse::Leases(leases)) => leases.len() * size_of::<LeaseStatus>(),
        Response::Admin(AdminResponse::Listed(Listed::Lease { keys: Some(keys), .. })) => {
            keys.iter().map(|key| listed_key_bytes(key)).sum()
        }
        Response::Admin(AdminResponse::Space(page)) => page
            .prefixes
            .iter()
            .chain(&page.largest_keys)
            .map(|item| item.0.len() + size_of_val(item))
            .sum(),
        _ => 0,
    };
    lists + answer_bytes(response)
}

#[cfg(test)]
mod tests {
    use kv_types::Revision;

    use super::*;

    #[test]
    fn events_that_exceed_a_frame_only_when_encoded_are_rejected() {
        for (key_bytes, fits) in [(320, true), (332, false)] {
            let key = vec![b'k'; key_bytes].into();
            let changes =
                vec![Change { revision: Revision(2), key, now: None, previous: None }; 100_000];
            let mut responses = [Ok(Response::Changes { revision: Revision(2), changes })];
            fit_frame(NodeId::new(1).unwrap(), &mut responses);
            assert_eq!(!matches!(responses, [Err(Fault::TooLarge { .. })]), fits);
        }
    }
}
