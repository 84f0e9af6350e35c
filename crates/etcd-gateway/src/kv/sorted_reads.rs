//! Sorted or filtered reads with a limit, inside a transaction.
//!
//! A native transaction returns ranges in key order, so the gateway has to fetch the whole range to select a few keys. If that
//! exceeds the response limit, the transaction only counts the range, and the gateway reads it afterwards, page by page, at the
//! revision that the count saw.

use etcd_wire::messages::{self, Operation, RangeRequest, RequestOp, TxnRequest, TxnResponse};

use crate::{
    caller::Caller,
    errors::{self, GrpcResult},
    kv::range::Order,
    transport::reply::Charged,
};

/// The maximum number of keys that the deferred reads of a branch with writes may return. More could exceed the limit
/// of a range response after the writes have taken effect.
const KEYS_MAX: i64 = 64;

fn is_write(operation: &RequestOp) -> bool {
    !matches!(operation.request, Some(Operation::Range(_)))
}

/// Returns the reads of a branch that can be deferred, with their positions.
fn deferrable(branch: &[RequestOp]) -> impl Iterator<Item = (usize, &RangeRequest)> {
    let writes = branch.iter().position(is_write).zip(branch.iter().rposition(is_write));
    let mut keys = 0_i64;
    branch.iter().enumerate().filter_map(move |(index, operation)| {
        let Some(Operation::Range(read)) = &operation.request else { return None };
        if read.limit <= 0 || !Order::of(read).is_ok_and(|order| order.needs_all) {
            return None;
        }
        keys = keys.saturating_add(read.limit);
        // No revision shows the state between two writes of a transaction.
        let is_safe = |(first, last)| keys <= KEYS_MAX && !(first..last).contains(&index);
        writes.is_none_or(is_safe).then_some((index, read))
    })
}

/// Returns the transaction with counts in place of its deferrable reads, if it has any.
pub(crate) fn with_counts(request: &TxnRequest) -> Option<TxnRequest> {
    let rewrite = |branch: &[RequestOp]| {
        let mut rewritten = branch.to_vec();
        for (index, read) in deferrable(branch) {
            let count = RangeRequest { count_only: true, ..read.clone() };
            rewritten[index].request = Some(Operation::Range(count));
        }
        rewritten
    };
    let (success, failure) = (rewrite(&request.success), rewrite(&request.failure));
    let rewritten = TxnRequest { compare: request.compare.clone(), success, failure };
    (rewritten != *request).then_some(rewritten)
}

impl Caller {
    /// Replaces the counts in the response to [`with_counts`] by the reads that they stand for. Returns `None` if a compaction
    /// has overtaken a branch without writes, which can be executed again.
    pub(crate) async fn read_deferred(
        &self,
        request: &TxnRequest,
        Charged { mut response, mut memory }: Charged<TxnResponse>,
    ) -> GrpcResult<Option<Charged<TxnResponse>>> {
        let branch = if response.succeeded { &request.success } else { &request.failure };
        for (index, read) in Vec::from_iter(deferrable(branch)) {
            let slot = response.responses.get_mut(index).and_then(|it| it.response.as_mut());
            let Some(messages::Outcome::Range(counted)) = slot else {
                return Err(errors::internal("the response to a count is missing"));
            };
            let header = counted.header.take();
            let seen = header.as_ref().map_or(0, |header| header.revision);
            let revision = if read.revision > 0 { read.revision } else { seen };
            let serializable = read.serializable && is_serializable(request);
            match self.range(RangeRequest { revision, serializable, ..read.clone() }).await {
                Ok(found) => {
                    *counted = messages::RangeResponse { header, ..found.response };
                    memory.merge(found.memory);
                }
                Err(status) if branch.iter().any(is_write) => {
                    let reason = format!("applied, but a read in it failed: {}", status.message());
                    return Err(errors::response_lost(&reason));
                }
                Err(status) if errors::is_compacted(&status) => return Ok(None),
                Err(status) => return Err(status),
            }
        }
        Ok(Some(Charged { response, memory }))
    }
}

/// Returns whether a transaction has only serializable reads. One with only comparisons is linearizable.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure).peekable();
    operations.peek().is_some()
        && operations.all(|it| matches!(&it.request, Some(Operation::Range(it)) if it.serializable))
}
