//! The `Txn` method: validates a transaction as etcd does, and translates it to a native ordered transaction.

use std::{collections::BTreeSet, vec};

use bytes::Bytes;
use etcd_wire::messages::{
    self, CompareResult, CompareTarget, DeleteRangeResponse, Operand, Operation, PutResponse,
    RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use kv_service::{Charge, Op};
use kv_state::matches;
use kv_types::{
    Check, Compare, CompareKeys, Fault, KeyRange, LeaseId, Nested, OrderedOperation, OrderedRead,
    OrderedTransaction, Projection, Relation, Request, Response, Revision, TransactionResult,
    WriteOperation, WriteRequest,
};
use tokio::time::Instant;
use tonic::Status;

use super::sorted_reads::is_serializable;
use crate::{
    caller::{Caller, read_revision, signed},
    errors::{self, GrpcResult, mismatch},
    header::operation_header,
    kv::{
        range::{Keys, Order, RangeResult, projection},
        sorted_reads,
        swap::{as_conditional_put, as_txn_response},
        write::{check_put, put_operation, update, write_result},
    },
    transport::reply::Charged,
};

type NativeResult = Result<(Response, Charge), Fault>;

impl Caller {
    pub(crate) async fn transact(&self, request: TxnRequest) -> GrpcResult<Charged<TxnResponse>> {
        check(self, &request, self.view().settings().etcd_operations)?;
        // The audit log distinguishes transactions from puts.
        if let Some((put, condition)) = as_conditional_put(&request)
            && !self.view().audits_writes()
        {
            self.check_size(&request)?;
            let native = Request::Write(WriteRequest {
                tag: None,
                operation: put_operation(put, condition),
            });
            let op = Op { sent_as: Some(self.operation), ..Op::new(native, self.timeout) };
            let result = self.service().call_charged(&self.ctx, op).await;
            let result = result.map(|(response, memory)| (as_txn_response(response), memory));
            return self.txn_response(&request, result);
        }
        check_writes(&request)?;
        self.check_size(&request)?;
        let result = self.execute_txn(&request).await?;
        if result.as_ref().is_err_and(Fault::is_too_large)
            && let Some(counting) = sorted_reads::with_counts(&request)
        {
            let begun = Instant::now();
            while begun.elapsed() < self.timeout {
                let result = Box::pin(self.execute_txn(&counting)).await?;
                let counted = self.txn_response(&counting, result)?;
                let response = Box::pin(self.read_deferred(&request, counted)).await?;
                if let Some(response) = response {
                    return Ok(response);
                }
            }
            return Err(errors::timed_out());
        }
        self.txn_response(&request, result)
    }

    async fn execute_txn(&self, request: &TxnRequest) -> GrpcResult<NativeResult> {
        let operation = WriteOperation::Ordered(translate(request)?);
        let native = operation.into();
        let is_serializable = is_serializable(request);
        if is_serializable {
            self.wait_for_reported().await;
        }
        Ok(self
            .service()
            .call_charged(&self.ctx, Op { is_serializable, ..Op::new(native, self.timeout) })
            .await)
    }

    fn txn_response(
        &self,
        request: &TxnRequest,
        result: NativeResult,
    ) -> GrpcResult<Charged<TxnResponse>> {
        let (response, memory) = result.map_err(|error| self.status(&error))?;
        match response {
            Response::Transaction { revision, result } => {
                let succeeded = result.succeeded;
                let responses = branch_responses(request, result.into_inner())?;
                let response = TxnResponse { header: self.header(revision), succeeded, responses };
                Ok(Charged { response, memory })
            }
            // A put with `ignore_value` or `ignore_lease` found no key.
            Response::Refused { .. } => Err(errors::key_not_found()),
            _ => Err(mismatch()),
        }
    }

    /// Executes a single operation as a transaction.
    pub(crate) async fn execute_single(
        &self,
        operation: Operation,
    ) -> GrpcResult<(Option<ResponseHeader>, messages::Outcome, Charge)> {
        let success = vec![RequestOp { request: Some(operation) }];
        let request = TxnRequest { success, ..TxnRequest::default() };
        let Charged { response: TxnResponse { header, responses, .. }, memory } =
            self.transact(request).await?;
        let result = responses.into_iter().next().and_then(|op| op.response);
        Ok((header, result.ok_or_else(missing_response)?, memory))
    }
}

fn missing_response() -> Status {
    Status::internal("the response to an operation is missing")
}

fn check(caller: &Caller, request: &TxnRequest, left: usize) -> GrpcResult<()> {
    let TxnRequest { compare, success, failure } = request;
    let count = compare.len().max(success.len()).max(failure.len());
    let Some(left) = left.checked_sub(count) else {
        drop(caller.reject_size(count, left, "etcd.max-txn-ops"));
        return Err(errors::too_many_operations());
    };
    if compare.iter().any(|it| it.key.is_empty()) {
        return Err(errors::no_key());
    }
    success.iter().chain(failure).try_for_each(|operation| match &operation.request {
        Some(Operation::Range(range)) => {
            Keys::new(&range.key, &range.range_end)?;
            Order::of(range).map(drop)
        }
        Some(Operation::Put(put)) => check_put(put),
        Some(Operation::DeleteRange(delete)) => Keys::new(&delete.key, &delete.range_end).map(drop),
        Some(Operation::Txn(nested)) => check(caller, nested, left),
        None => Err(errors::rejected(errors::key_not_found())),
    })
}

/// The keys that a list of operations puts, and the ranges that it deletes.
type Writes = (BTreeSet<Bytes>, Vec<KeyRange>);

/// Rejects a key that is put twice, or put and deleted. Mirrors the gaps in etcd's check: the puts of a nested
/// transaction are not compared with the deletes of a later one, and an unbounded delete counts as empty.
fn check_writes(request: &TxnRequest) -> GrpcResult<[Writes; 2]> {
    Ok([writes(&request.success)?, writes(&request.failure)?])
}

fn writes(operations: &[RequestOp]) -> GrpcResult<Writes> {
    let mut deleted = Vec::new();
    for operation in operations {
        if let Some(Operation::DeleteRange(delete)) = &operation.request
            && delete.range_end != "\0"
        {
            deleted.push(Keys::new(&delete.key, &delete.range_end)?.range());
        }
    }
    let mut put = BTreeSet::new();
    for operation in operations {
        let Some(Operation::Txn(nested)) = &operation.request else { continue };
        let [(first, first_deleted), (second, second_deleted)] = check_writes(nested)?;
        // Only one branch executes, so both may put the same key.
        let all: BTreeSet<Bytes> = first.union(&second).cloned().collect();
        if all.iter().any(|key| put.contains(key) || matches(&deleted, key)) {
            return Err(errors::duplicate_key());
        }
        put.extend(all);
        deleted.extend(first_deleted.into_iter().chain(second_deleted));
    }
    for operation in operations {
        if let Some(Operation::Put(request)) = &operation.request
            && (matches(&deleted, &request.key) || !put.insert(request.key.clone()))
        {
            return Err(errors::duplicate_key());
        }
    }
    Ok((put, deleted))
}

fn translate(request: &TxnRequest) -> GrpcResult<OrderedTransaction> {
    Ok(OrderedTransaction {
        when: request.compare.iter().map(comparison).collect::<GrpcResult<_>>()?,
        then: operations(&request.success)?,
        otherwise: operations(&request.failure)?,
    })
}

fn operations(list: &[RequestOp]) -> GrpcResult<Vec<OrderedOperation>> {
    let mut native = Vec::with_capacity(list.len());
    for operation in list {
        match &operation.request {
            Some(Operation::Range(request)) => native.extend(reads(request)?),
            Some(Operation::Put(put)) => {
                native.push(OrderedOperation::Put(update(put)));
            }
            Some(Operation::DeleteRange(delete)) => {
                let range = Keys::new(&delete.key, &delete.range_end)?.range();
                if delete.prev_kv {
                    native.push(read(range.clone(), Projection::KeyValues));
                }
                native.push(OrderedOperation::Delete(range));
            }
            Some(Operation::Txn(nested)) => {
                native.push(OrderedOperation::Transaction(Nested::new(translate(nested)?)));
            }
            None => return Err(errors::key_not_found()),
        }
    }
    Ok(native)
}

const fn read(range: KeyRange, projection: Projection) -> OrderedOperation {
    OrderedOperation::Read(OrderedRead {
        range,
        revision: None,
        limit: None,
        reverse: false,
        projection,
    })
}

/// Translates a range request to a read, followed by a count if the read has a limit.
fn reads(request: &RangeRequest) -> GrpcResult<impl Iterator<Item = OrderedOperation>> {
    let (order, range) =
        (Order::of(request)?, Keys::new(&request.key, &request.range_end)?.range());
    let (limit, projection) = (order.limit(request), projection(request, order));
    let revision = read_revision(request.revision);
    let read = OrderedRead { range, revision, limit, reverse: false, projection };
    let count =
        limit.map(|_| OrderedRead { limit: None, projection: Projection::Count, ..read.clone() });
    Ok([Some(read), count].into_iter().flatten().map(OrderedOperation::Read))
}

/// Translates the native results of the executed branch to etcd's responses.
fn branch_responses(
    request: &TxnRequest,
    result: TransactionResult,
) -> GrpcResult<Vec<ResponseOp>> {
    let branch = if result.succeeded { &request.success } else { &request.failure };
    let mut native = result.results.into_iter();
    let responses = branch.iter().map(|operation| {
        let response = Some(op_response(operation, &mut native)?);
        Ok(ResponseOp { response })
    });
    responses.collect()
}

fn op_response(
    operation: &RequestOp,
    native: &mut vec::IntoIter<Response>,
) -> GrpcResult<messages::Outcome> {
    let mut next = || native.next().ok_or_else(missing_response);
    Ok(match &operation.request {
        Some(Operation::Range(request)) => {
            let order = Order::of(request)?;
            let mut found = RangeResult::from_response(next()?)?;
            if order.limit(request).is_some() {
                found.count = RangeResult::from_response(next()?)?.count;
            }
            let header = operation_header(found.revision);
            messages::Outcome::Range(order.response(request, found, header))
        }
        Some(Operation::Put(_)) => {
            let (revision, _count, previous) = write_result(next()?)?;
            let prev_kv = previous.map(Into::into);
            messages::Outcome::Put(PutResponse { header: operation_header(revision), prev_kv })
        }
        Some(Operation::DeleteRange(delete)) => {
            let before = if delete.prev_kv {
                RangeResult::from_response(next()?)?.items
            } else {
                Vec::new()
            };
            let (revision, count, _previous) = write_result(next()?)?;
            messages::Outcome::DeleteRange(DeleteRangeResponse {
                header: operation_header(revision),
                deleted: signed(count),
                prev_kvs: before.into_iter().map(Into::into).collect(),
            })
        }
        Some(Operation::Txn(nested)) => {
            let response = next()?;
            let Response::Transaction { result, .. } = response else {
                return Err(mismatch());
            };
            let succeeded = result.succeeded;
            let responses = branch_responses(nested, result.into_inner())?;
            let header = operation_header(Revision::ZERO);
            messages::Outcome::Txn(TxnResponse { header, succeeded, responses })
        }
        None => return Err(errors::key_not_found()),
    })
}

fn comparison(compare: &messages::Compare) -> GrpcResult<Compare> {
    let (Ok(result), Ok(target)) =
        (CompareResult::try_from(compare.result), CompareTarget::try_from(compare.target))
    else {
        return Err(errors::invalid("invalid comparison"));
    };
    let relation = match result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // A missing operand is 0 or empty.
    let number = match compare.operand {
        Some(
            Operand::Version(number)
            | Operand::CreateRevision(number)
            | Operand::ModRevision(number)
            | Operand::Lease(number),
        ) => number,
        Some(Operand::Value(_)) | None => 0,
    };
    let (lease_relation, lease) = (relation, number);
    let (relation, number) = match (u64::try_from(number), relation) {
        (Ok(number), relation) => (relation, number),
        // Versions and revisions are never negative, so the result is constant.
        (Err(_), Relation::Equal | Relation::Less) => (Relation::Less, 0),
        (Err(_), Relation::NotEqual | Relation::Greater) => (Relation::Less, u64::MAX),
    };
    let check = match target {
        CompareTarget::Version => Check::Version(relation, number),
        CompareTarget::Create => Check::CreateRevision(relation, Revision(number)),
        CompareTarget::Mod => Check::ModRevision(relation, Revision(number)),
        CompareTarget::Value => {
            let value = match &compare.operand {
                Some(Operand::Value(value)) => value.clone(),
                Some(_) | None => Bytes::new(),
            };
            Check::Value(relation, value)
        }
        // Lease ids use all 64 bits and have no meaningful order.
        CompareTarget::Lease => Check::Lease(lease_relation, LeaseId(lease.cast_unsigned())),
    };
    let keys = match Keys::new(&compare.key, &compare.range_end)? {
        Keys::One(key) => CompareKeys::One(key),
        keys @ (Keys::Range(_) | Keys::None) => CompareKeys::Range(keys.range()),
    };
    Ok(Compare { keys, check })
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::{DeleteRangeRequest, PutRequest};

    fn put(key: &'static str) -> Operation {
        Operation::Put(PutRequest { key: key.into(), ..PutRequest::default() })
    }

    fn delete(key: &'static str, end: &'static str) -> Operation {
        let (key, range_end) = (key.into(), end.into());
        Operation::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    fn list(operations: Vec<Operation>) -> Vec<RequestOp> {
        operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect()
    }

    fn nested(success: Vec<Operation>, failure: Vec<Operation>) -> Operation {
        let (success, failure) = (list(success), list(failure));
        Operation::Txn(TxnRequest { compare: Vec::new(), success, failure })
    }

    #[test]
    fn duplicate_keys_are_rejected_as_in_etcd() {
        for operations in [
            vec![put("a"), put("a")],
            vec![put("a"), delete("a", "")],
            vec![delete("a", "c"), put("b")],
            vec![nested(vec![put("a")], vec![]), put("a")],
            vec![nested(vec![], vec![put("a")]), nested(vec![put("a")], vec![])],
            vec![nested(vec![delete("a", "c")], vec![]), put("b")],
            vec![nested(vec![put("b")], vec![]), delete("a", "c")],
        ] {
            assert!(writes(&list(operations.clone())).is_err(), "{operations:?}");
        }
        for operations in [
            vec![delete("a", "c"), delete("b", "d"), put("d")],
            vec![put("b"), delete("a", "\0")],
            vec![nested(vec![put("a")], vec![put("a")])],
            vec![nested(vec![put("a")], vec![]), nested(vec![delete("a", "")], vec![])],
        ] {
            assert!(writes(&list(operations.clone())).is_ok(), "{operations:?}");
        }
    }

    #[test]
    fn compares_with_negative_operand() {
        let check = |result: i32| {
            let operand = Some(Operand::Version(-3));
            let compare =
                messages::Compare { result, key: "a".into(), operand, ..Default::default() };
            let Check::Version(relation, number) = comparison(&compare).unwrap().check else {
                panic!("compares versions");
            };
            relation.holds(&0, &number)
        };
        assert_eq!([0, 1, 2, 3].map(check), [false, true, false, true]);
    }
}
