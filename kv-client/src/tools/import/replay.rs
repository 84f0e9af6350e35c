//! Repeats a delete whose keys do not fit in an import command, as the operation that caused it.

use futures::StreamExt as _;
use kv_types::{
    Change, Check, Compare, CompareKeys, KeyRange, LeaseId, Relation, Response, STANDBY_MARKER,
    Transaction, TransactionOperation, WriteOperation,
};

use super::ImportError;
use crate::{Client, ErrorKind};

/// Applies the changes of the cluster's next revision. Returns false if no single write has that effect.
pub(super) async fn replay(kv: &Client, changes: &[Change]) -> Result<bool, ImportError> {
    let deleted: Vec<_> = changes.iter().filter(|it| it.now.is_none()).collect();
    let Some((first, last)) = deleted.first().zip(deleted.last()) else { return Ok(false) };
    let after = |key: &[u8]| Some([key, b"\0"].concat().into());
    let span = KeyRange { start: first.key.clone(), end: after(&last.key) };
    let (mut ranges, mut is_in_range) = (Vec::<KeyRange>::new(), false);
    // The first key that is deleted, and whether all others have its lease.
    let (mut sample, mut share_lease) = (None, deleted.len() == changes.len());
    let mut items = kv.range(span).keys_only().stream();
    while let Some(item) = items.next().await {
        let item = item.map_err(ImportError::Read)?;
        let is_deleted = deleted.binary_search_by(|it| it.key.cmp(&item.key)).is_ok();
        if is_deleted {
            match ranges.last_mut().filter(|_| is_in_range) {
                Some(range) => range.end = after(&item.key),
                None => ranges.push(KeyRange { start: item.key.clone(), end: after(&item.key) }),
            }
            share_lease &= item.lease == sample.get_or_insert_with(|| item.clone()).lease;
        }
        is_in_range = is_deleted;
    }
    let Some(sample) = sample else { return Ok(false) };
    let when = [
        // Always true. It identifies the import to a cluster on standby.
        (STANDBY_MARKER.into(), Check::Version(Relation::Less, u64::MAX)),
        // A second import must not repeat the delete later.
        (sample.key, Check::ModRevision(Relation::Equal, sample.mod_revision)),
    ];
    let puts = changes.iter().filter_map(|it| it.now.clone()).map(|it| TransactionOperation::Put {
        key: it.key,
        value: it.value,
        lease: it.lease,
        return_previous: false,
    });
    let deletes = ranges.into_iter().map(|range| TransactionOperation::DeleteRange { range });
    let transaction = Transaction {
        when: when.map(|(key, check)| Compare { keys: CompareKeys::One(key), check }).into(),
        then: deletes.chain(puts).collect(),
        otherwise: Vec::new(),
    };
    match kv.write(WriteOperation::Transaction(transaction), None).await {
        Ok(response) => Ok(
            matches!(response, Response::Transaction { revision, .. } if revision == first.revision),
        ),
        Err(error) if ![ErrorKind::TooLarge, ErrorKind::BadInput].contains(&error.kind()) => {
            Err(ImportError::Write(error))
        }
        // The keys of a lease may be scattered over any number of ranges.
        Err(_) if share_lease && sample.lease != LeaseId::NONE => {
            let revoked = kv.revoke_lease(sample.lease).await.map_err(ImportError::Write)?;
            Ok((revoked.revision, revoked.count) == (first.revision, deleted.len() as u64))
        }
        Err(_) => Ok(false),
    }
}
