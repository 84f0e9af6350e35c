//! Sends the workload's requests through etcd's API, and translates the responses back, so that one checker serves both protocols.

use bytes::Bytes;
use etcd_wire::{client::CallError, messages as wire};
use futures::{TryStreamExt as _, stream};
use kv_types::{
    Check, Compare, CompareKeys, Condition, Consistency, KeyRange, KeyValue, Nested,
    OrderedOperation, OrderedRead, OrderedTransaction, Projection, RangeRequest, Relation, Request,
    Response, Revision, TransactionResult, Update, WriteOperation, only,
};

use super::{
    etcd::{COMPACTED, DELETE, Etcd, PUT, RANGE, TXN},
    ledger::PREFIX,
    world::random,
};

const DESCEND: i32 = 2;

/// Returns `None`, without sending it, for a request that etcd's API cannot express.
pub(super) async fn send(
    etcd: &Etcd<'_>,
    request: &Request,
) -> Option<Result<Response, CallError>> {
    Some(match request {
        Request::Get(get) => {
            let request = wire::RangeRequest {
                key: scoped(&get.key),
                revision: get.revision.unwrap_or(Revision::ZERO).0.cast_signed(),
                serializable: get.consistency != Consistency::Linearizable,
                ..Default::default()
            };
            etcd.call(RANGE, &request).await.map(|mut it: wire::RangeResponse| Response::Value {
                revision: get.revision.unwrap_or(revision(it.header)),
                found: it.kvs.pop().map(unscoped),
            })
        }
        Request::Range(request) => {
            let RangeRequest { range, limit, reverse, projection, revision, .. } = request.clone();
            let read = OrderedRead { range, revision, limit, reverse, projection };
            let response = if !reverse && random().chance(300) {
                stream_range(etcd, range_request(&read)).await
            } else {
                etcd.call(RANGE, &range_request(&read)).await
            };
            response.map(|it| page(&read, it))
        }
        Request::Write(write) => match write.operation.clone() {
            WriteOperation::Put { key, value, condition: Condition::Always, return_previous } => {
                let put = Update { key, value, return_previous, ..Update::default() };
                etcd.call(PUT, &put_request(&put)).await.map(written)
            }
            WriteOperation::Delete { key, condition: Condition::Always, return_previous } => {
                etcd.call(DELETE, &delete_request(&only(&key), return_previous)).await.map(deleted)
            }
            WriteOperation::DeleteRange { range } => {
                etcd.call(DELETE, &delete_request(&range, false)).await.map(deleted)
            }
            WriteOperation::Ordered(transaction) => etcd
                .call(TXN, &txn_request(&transaction)?)
                .await
                .map(|it| transacted(&transaction, it)),
            _ => return None,
        },
        Request::Admin(_) | Request::Watch(_) => return None,
    })
}

/// Reads a range in chunks, and joins them.
async fn stream_range(
    etcd: &Etcd<'_>,
    request: wire::RangeRequest,
) -> Result<wire::RangeResponse, CallError> {
    let chunks =
        etcd.grpc_stream("etcdserverpb.KV/RangeStream", stream::iter([request.clone()])).await?;
    let join = async |all: wire::RangeResponse, chunk: wire::RangeStreamResponse| {
        let chunk = chunk.range_response.expect("a chunk has a response");
        Ok(wire::RangeResponse { kvs: [all.kvs, chunk.kvs].concat(), ..chunk })
    };
    match chunks.try_fold(wire::RangeResponse::default(), join).await {
        // A stream keeps no history, and cannot start again after its first chunk.
        Err(error) if error.message == COMPACTED => etcd.call(RANGE, &request).await,
        result => result,
    }
}

pub(super) fn revision(header: Option<wire::ResponseHeader>) -> Revision {
    Revision(header.expect("a response has a header").revision.cast_unsigned())
}

fn scoped(key: &[u8]) -> Bytes {
    [PREFIX.as_bytes(), key].concat().into()
}

fn unscoped(found: wire::KeyValue) -> KeyValue {
    KeyValue { key: found.key.slice(PREFIX.len()..), ..found.into() }
}

fn bounds(range: &KeyRange) -> (Bytes, Bytes) {
    let end = scoped(range.end.as_deref().unwrap_or(&[u8::MAX]));
    (scoped(&range.start), if range.single_key().is_some() { Bytes::new() } else { end })
}

fn range_request(read: &OrderedRead) -> wire::RangeRequest {
    let (key, range_end) = bounds(&read.range);
    wire::RangeRequest {
        key,
        range_end,
        limit: read.limit.unwrap_or(0).cast_signed(),
        revision: read.revision.unwrap_or(Revision::ZERO).0.cast_signed(),
        sort_order: if read.reverse { DESCEND } else { 0 },
        keys_only: read.projection == Projection::KeysOnly,
        count_only: read.projection == Projection::Count,
        ..Default::default()
    }
}

fn put_request(put: &Update) -> wire::PutRequest {
    wire::PutRequest {
        key: scoped(&put.key),
        value: if put.keep_value { Bytes::new() } else { put.value.clone() },
        lease: if put.keep_lease { 0 } else { put.lease.0.cast_signed() },
        prev_kv: put.return_previous,
        ignore_value: put.keep_value,
        ignore_lease: put.keep_lease,
    }
}

fn delete_request(range: &KeyRange, prev_kv: bool) -> wire::DeleteRangeRequest {
    let (key, range_end) = bounds(range);
    wire::DeleteRangeRequest { key, range_end, prev_kv }
}

fn txn_request(transaction: &OrderedTransaction) -> Option<wire::TxnRequest> {
    let operation = |operation: &OrderedOperation| {
        let request = match operation {
            OrderedOperation::Put(put) => wire::Operation::Put(put_request(put)),
            OrderedOperation::Delete(range) => {
                wire::Operation::DeleteRange(delete_request(range, false))
            }
            OrderedOperation::Read(read) => wire::Operation::Range(range_request(read)),
            // Its response has no revision.
            OrderedOperation::Transaction(_) => return None,
        };
        Some(wire::RequestOp { request: Some(request) })
    };
    Some(wire::TxnRequest {
        compare: transaction.when.iter().map(compare).collect::<Option<_>>()?,
        success: transaction.then.iter().map(operation).collect::<Option<_>>()?,
        failure: transaction.otherwise.iter().map(operation).collect::<Option<_>>()?,
    })
}

fn compare(compare: &Compare) -> Option<wire::Compare> {
    use wire::Operand;
    let CompareKeys::One(key) = &compare.keys else { return None };
    let (relation, target, operand) = match compare.check.clone() {
        Check::Exists => (Relation::Greater, 0, Operand::Version(0)),
        Check::Absent => (Relation::Equal, 0, Operand::Version(0)),
        Check::Version(relation, it) => (relation, 0, Operand::Version(it.cast_signed())),
        Check::CreateRevision(relation, it) => {
            (relation, 1, Operand::CreateRevision(it.0.cast_signed()))
        }
        Check::ModRevision(relation, it) => (relation, 2, Operand::ModRevision(it.0.cast_signed())),
        Check::Value(relation, it) => (relation, 3, Operand::Value(it)),
        Check::Lease(relation, it) => (relation, 4, Operand::Lease(it.0.cast_signed())),
    };
    let result = match relation {
        Relation::Equal => 0,
        Relation::Greater => 1,
        Relation::Less => 2,
        Relation::NotEqual => 3,
    };
    Some(wire::Compare {
        result,
        target,
        key: scoped(key),
        operand: Some(operand),
        range_end: Bytes::new(),
    })
}

fn page(read: &OrderedRead, response: wire::RangeResponse) -> Response {
    let (revision, count, more) =
        (revision(response.header), response.count.cast_unsigned(), response.more);
    if read.projection == Projection::Count {
        return Response::Count { revision, count };
    }
    let items = Vec::from_iter(response.kvs.into_iter().map(unscoped));
    let expected = count.min(read.limit.unwrap_or(count));
    assert_eq!(
        (items.len() as u64, more),
        (expected, expected < count),
        "{read:?} has the count {count}"
    );
    Response::Page { revision, items, more }
}

fn written(response: wire::PutResponse) -> Response {
    Response::Written {
        revision: revision(response.header),
        previous: response.prev_kv.map(unscoped),
    }
}

fn deleted(mut response: wire::DeleteRangeResponse) -> Response {
    let (count, previous) =
        (response.deleted.cast_unsigned(), response.prev_kvs.pop().map(unscoped));
    Response::Deleted { revision: revision(response.header), count, previous }
}

fn transacted(transaction: &OrderedTransaction, response: wire::TxnResponse) -> Response {
    let wire::TxnResponse { header, succeeded, responses } = response;
    let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
    let results =
        branch.iter().zip(responses).map(|(operation, it)| match (operation, it.response) {
            (OrderedOperation::Read(read), Some(wire::Outcome::Range(it))) => page(read, it),
            (_, Some(wire::Outcome::Put(it))) => written(it),
            (_, Some(wire::Outcome::DeleteRange(it))) => deleted(it),
            (_, other) => panic!("{operation:?} has the response {other:?}"),
        });
    let result = Nested::new(TransactionResult { succeeded, results: results.collect() });
    Response::Transaction { revision: revision(header), result }
}
