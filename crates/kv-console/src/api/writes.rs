//! [`Writes`]: the writes of one edit. They are one transaction, except that each of Kubernetes' objects has its own.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kv_formats::kubernetes::Writer;
use kv_types::{
    Check, Compare, CompareKeys, Fault, LeaseId, Relation, Response, Revision, Transaction,
    TransactionOperation, WriteOperation, calls::UnexpectedResponse,
};

use super::store::Store;

/// The most objects that one edit writes.
pub(super) const OBJECTS_MAX: usize = 1_000;

/// The write of a key, and the comparison that holds while that is unchanged.
pub(super) type Guarded = (Compare, TransactionOperation);

/// Returns a write that requires its key to have the revision `seen`, which is 0 if it does not exist.
pub(super) fn guarded(
    key: bytes::Bytes,
    seen: Revision,
    value: Option<bytes::Bytes>,
    lease: LeaseId,
) -> Guarded {
    let compare = Compare {
        keys: CompareKeys::One(key.clone()),
        check: Check::ModRevision(Relation::Equal, seen),
    };
    let write = match value {
        Some(value) => TransactionOperation::Put { key, value, lease, return_previous: false },
        None => TransactionOperation::Delete { key, return_previous: false },
    };
    (compare, write)
}

#[derive(Default)]
pub(super) struct Writes {
    pub(super) together: Option<WriteOperation>,
    pub(super) objects: Writer<Guarded>,
    /// The deletion of whatever remains of a folder after its objects.
    pub(super) remainder: Option<WriteOperation>,
}

impl From<WriteOperation> for Writes {
    fn from(operation: WriteOperation) -> Self {
        Self { together: Some(operation), ..Self::default() }
    }
}

impl Writes {
    /// Returns the last revision, or `None` if a key has changed. The other objects are written even then.
    pub(super) async fn commit(self, store: &Store<'_>) -> Result<Option<Revision>, Fault> {
        let (last, is_complete) = (&AtomicU64::new(0), &AtomicBool::new(true));
        if let Some(operation) = self.together {
            let Some(revision) = commit(store, operation).await? else { return Ok(None) };
            last.store(revision.0, Ordering::Relaxed);
        }
        let write = |(compare, write): Guarded| async move {
            let transaction =
                Transaction { when: vec![compare], then: vec![write], otherwise: Vec::new() };
            let written = commit(store, WriteOperation::Transaction(transaction)).await?;
            last.fetch_max(written.unwrap_or(Revision::ZERO).0, Ordering::Relaxed);
            is_complete.fetch_and(written.is_some(), Ordering::Relaxed);
            Ok::<_, Fault>(())
        };
        self.objects.run(write).await?;
        if let Some(operation) = self.remainder.filter(|_| is_complete.load(Ordering::Relaxed)) {
            let Response::Transaction { revision, result } =
                store.execute(operation.into()).await?
            else {
                return Err(UnexpectedResponse.into());
            };
            return Ok(result.succeeded.then_some(revision));
        }
        Ok(is_complete.load(Ordering::Relaxed).then(|| Revision(last.load(Ordering::Relaxed))))
    }
}

async fn commit(store: &Store<'_>, operation: WriteOperation) -> Result<Option<Revision>, Fault> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "these writes have no other responses")]
    Ok(match store.execute(operation.into()).await? {
        Response::Written { revision, .. } | Response::Deleted { revision, .. } => Some(revision),
        Response::Transaction { revision, result } => {
            let is_void = matches!(*result.results, [Response::Deleted { count: 0, .. }]);
            (result.succeeded && !is_void).then_some(revision)
        }
        Response::Refused { .. } => None,
        _ => return Err(UnexpectedResponse.into()),
    })
}
