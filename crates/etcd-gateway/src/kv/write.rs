//! The `Put`, `DeleteRange` and `Compact` methods.

use etcd_wire::messages::{
    self, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, Operation,
    PutRequest, PutResponse,
};
use kv_service::Charge;
use kv_state::access::Need;
use kv_types::{Condition, Growing, KeyValue, LeaseId, Response, Revision, Update, WriteOperation};

use crate::{
    caller::{Caller, signed, unsigned},
    errors::{self, GrpcResult, mismatch},
    kv::range::Keys,
    transport::reply::Charged,
};

/// Validates a put as etcd does before it accesses the store.
pub(crate) fn check_put(request: &PutRequest) -> GrpcResult<()> {
    if request.key.is_empty() {
        return Err(errors::no_key());
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::invalid("value is provided"));
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(errors::invalid("lease is provided"));
    }
    Ok(())
}

/// Converts a put to its native form.
pub(crate) fn update(request: &PutRequest) -> Update {
    Update {
        key: request.key.clone(),
        value: request.value.clone(),
        condition: Condition::Always,
        return_previous: request.prev_kv,
        lease: LeaseId(request.lease.cast_unsigned()),
        keep_value: request.ignore_value,
        keep_lease: request.ignore_lease,
    }
}

/// Converts a put to the simplest native operation that can express it.
pub(crate) fn put_operation(request: &PutRequest, condition: Condition) -> WriteOperation {
    if request.lease != 0 || request.ignore_value {
        return WriteOperation::Update(Growing(Update { condition, ..update(request) }));
    }
    let (key, value) = (request.key.clone(), request.value.clone());
    WriteOperation::Put { key, value, condition, return_previous: request.prev_kv }
}

impl Caller {
    async fn write_charged(&self, operation: WriteOperation) -> GrpcResult<(Response, Charge)> {
        self.call_charged(self.op(operation.into())).await
    }

    pub(crate) async fn put(&self, request: PutRequest) -> GrpcResult<Charged<PutResponse>> {
        check_put(&request)?;
        self.check_size(&request)?;
        if request.ignore_lease {
            // `ignore_lease` requires the key to exist, which a transaction checks.
            let (header, response, memory) =
                Box::pin(self.execute_single(Operation::Put(request))).await?;
            let messages::Outcome::Put(PutResponse { prev_kv, .. }) = response else {
                return Err(mismatch());
            };
            return Ok(Charged { response: PutResponse { header, prev_kv }, memory });
        }
        let (response, memory) =
            self.write_charged(put_operation(&request, Condition::Always)).await?;
        if let Response::Refused { .. } = response {
            return Err(errors::key_not_found());
        }
        let (revision, _count, previous) = write_result(response)?;
        let response =
            PutResponse { header: self.header(revision), prev_kv: previous.map(Into::into) };
        Ok(Charged { response, memory })
    }

    pub(crate) async fn delete(
        &self,
        request: DeleteRangeRequest,
    ) -> GrpcResult<Charged<DeleteRangeResponse>> {
        let keys = Keys::new(&request.key, &request.range_end)?;
        let operation = match keys {
            Keys::One(key) => WriteOperation::Delete {
                key,
                condition: Condition::Always,
                return_previous: request.prev_kv,
            },
            Keys::Range(range) if !request.prev_kv => WriteOperation::DeleteRange { range },
            // A transaction reads the previous values and deletes them atomically.
            Keys::Range(_) | Keys::None => {
                let execute_single = self.execute_single(Operation::DeleteRange(request));
                let (header, response, memory) = Box::pin(execute_single).await?;
                let messages::Outcome::DeleteRange(response) = response else {
                    return Err(mismatch());
                };
                return Ok(Charged {
                    response: DeleteRangeResponse { header, ..response },
                    memory,
                });
            }
        };
        let (response, memory) = self.write_charged(operation).await?;
        let (revision, count, previous) = write_result(response)?;
        let response = DeleteRangeResponse {
            header: self.header(revision),
            deleted: signed(count),
            prev_kvs: previous.into_iter().map(Into::into).collect(),
        };
        Ok(Charged { response, memory })
    }

    pub(crate) async fn compact(&self, request: CompactionRequest) -> GrpcResult<HeaderResponse> {
        // A compaction through another node may not have been applied here yet.
        let current = self.refresh().await?;
        let (revision, oldest) =
            (Revision(unsigned(request.revision)), self.view().known_oldest_revision());
        // If the oldest revision is 1, the store has never been compacted.
        if request.revision == 0 && oldest == Revision::FIRST {
            self.authorize(Need::Operate)?;
            return Ok(HeaderResponse { header: self.header(current) });
        }
        if revision < oldest || revision == oldest && oldest > Revision::FIRST {
            return Err(errors::compacted());
        }
        let (current, has_effect, response) =
            self.write_with_revision(WriteOperation::Compact { revision }).await?;
        let Response::Compacted { oldest } = response else { return Err(mismatch()) };
        // A concurrent compaction came first.
        if !has_effect || revision < oldest {
            return Err(errors::compacted());
        }
        // Serializable reads on this node must see it too. It has taken effect, so a failure to catch up is not reported.
        if self.view().applied().oldest_revision < oldest && !self.service().is_behind() {
            self.catch_up().await;
        }
        Ok(HeaderResponse { header: self.header(current) })
    }
}

/// Returns the revision of a write, the number of keys that it changed, and the previous key-value pair.
pub(crate) fn write_result(response: Response) -> GrpcResult<(Revision, u64, Option<KeyValue>)> {
    match response {
        Response::Written { revision, previous } => Ok((revision, 1, previous)),
        Response::Deleted { revision, count, previous } => Ok((revision, count, previous)),
        _ => Err(mismatch()),
    }
}
