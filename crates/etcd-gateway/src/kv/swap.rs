//! Recognizes the transaction with which Kubernetes creates and updates objects, and executes it as a conditional put.
//!
//! ```text
//! If(mod_revision(key) == R) Then(Put(key)) [Else(Get(key))]
//! ```
//!
//! The two have the same effect and need the same permissions. A put is much cheaper to decode and to apply, and its value can
//! be compressed once for all nodes.

use etcd_wire::messages::{
    CompareResult, CompareTarget, Operand, Operation, PutRequest, RequestOp, TxnRequest,
};
use kv_types::{Condition, Nested, Response, Revision, TransactionResult};

/// Returns the put and its condition, if that is all that a transaction does.
pub(crate) fn as_conditional_put(request: &TxnRequest) -> Option<(&PutRequest, Condition)> {
    let ([compare], [RequestOp { request: Some(Operation::Put(put)) }]) =
        (&*request.compare, &*request.success)
    else {
        return None;
    };
    let condition = match compare.operand {
        None | Some(Operand::ModRevision(0)) => Condition::Absent,
        Some(Operand::ModRevision(revision)) => {
            Condition::Revision(Revision(revision.try_into().ok()?))
        }
        Some(_) => return None,
    };
    let compares_revision = compare.target == i32::from(CompareTarget::Mod)
        && compare.result == i32::from(CompareResult::Equal)
        && compare.key == put.key
        && compare.range_end.is_empty();
    let reads_at_most_the_key = match &*request.failure {
        [] => true,
        [RequestOp { request: Some(Operation::Range(get)) }] => {
            get.key == put.key && get.range_end.is_empty() && get.revision <= 0 && get.limit <= 0
        }
        _ => false,
    };
    (compares_revision && reads_at_most_the_key && !put.ignore_value && !put.ignore_lease)
        .then_some((put, condition))
}

/// Converts the response to a conditional put to that of the transaction.
pub(crate) fn as_txn_response(response: Response) -> Response {
    let (revision, succeeded, result) = match response {
        Response::Written { revision, .. } => (revision, true, response),
        Response::Refused { revision, current } => (
            revision,
            false,
            Response::Page { revision, items: Vec::from_iter(current), more: false },
        ),
        other => return other,
    };
    let result = Nested::new(TransactionResult { succeeded, results: vec![result] });
    Response::Transaction { revision, result }
}
