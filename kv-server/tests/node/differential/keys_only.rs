//! Masks the leases in keys-only responses. etcd 3.7 serves these from an index that has no leases, unless they are
//! sorted by value; earlier releases and this store return them.

use etcd_wire::messages::*;

pub(super) fn mask_range(request: &RangeRequest, mut response: RangeResponse) -> RangeResponse {
    if request.keys_only && request.sort_target != i32::from(SortTarget::Value) {
        for item in &mut response.kvs {
            item.lease = 0;
        }
    }
    response
}

pub(super) fn mask_txn(request: &TxnRequest, mut response: TxnResponse) -> TxnResponse {
    let branch = if response.succeeded { &request.success } else { &request.failure };
    for (operation, outcome) in branch.iter().zip(&mut response.responses) {
        outcome.response = match (&operation.request, outcome.response.take()) {
            (Some(Operation::Range(request)), Some(Outcome::Range(it))) => {
                Some(Outcome::Range(mask_range(request, it)))
            }
            (Some(Operation::Txn(request)), Some(Outcome::Txn(it))) => {
                Some(Outcome::Txn(mask_txn(request, it)))
            }
            (_, other) => other,
        };
    }
    response
}
