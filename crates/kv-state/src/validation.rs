//! Request validation, which the receiving node does once, before it encodes anything.
//!
//! The applier never uses these limits, because nodes with different settings must reach the same state. An exceeded limit
//! results in a typed error that names the setting, never in a closed connection.

use kv_types::{
    AccessChange, AdminRequest, BackupRequest, Check, CompareKeys, Condition, Fault, GetRequest,
    Import, KeyRange, LEASE_FENCE, LeaseId, NESTING_MAX, RangeRequest, Request, Revision,
    STAMPS_MAX, WatchRequest, WriteOperation, WriteRequest,
};
use raft_core::NodeId;

use crate::{
    command::{
        REVISION_RAISED_MAX,
        access_change::check_change,
        encode,
        transaction_codec::written_twice,
        txn_view::{Mode, Part, PutOp, Txn, TxnOp},
    },
    limits::{KEY_BYTES_MAX, LONG_TTL_MS_MAX, Limits, TTL_MS_MIN},
};

/// Checks a request of any kind.
///
/// # Errors
/// [`Fault::TooLarge`] or [`Fault::BadInput`], attributed to `node`.
pub fn check(limits: &Limits, node: NodeId, request: &Request) -> Result<(), Fault> {
    match request {
        Request::Write(write) => check_write(limits, node, write),
        Request::Get(get) => check_get(node, get),
        Request::Range(range) => check_range(node, range),
        Request::Admin(AdminRequest::Stamps { changes }) if changes.len() > STAMPS_MAX => {
            bad(&format!("at most {STAMPS_MAX} revisions can be looked up at once"))
        }
        Request::Admin(AdminRequest::Backup(BackupRequest::Range(range))) => {
            check_range(node, range)
        }
        Request::Admin(AdminRequest::Backup(BackupRequest::Changes(watch))) => {
            check_watch(node, watch)
        }
        Request::Admin(_) => Ok(()),
        Request::Watch(watch) => check_watch(node, watch),
    }
}

pub(crate) fn check_write(
    limits: &Limits,
    node: NodeId,
    request: &WriteRequest,
) -> Result<(), Fault> {
    let registers = matches!(request.operation, WriteOperation::RegisterSession);
    match request.tag {
        Some(_) if registers => {
            return bad("a session is registered without a session tag");
        }
        Some(tag) if tag.session == 0 => return bad("sessions are numbered from 1"),
        Some(tag) if tag.sequence == 0 => {
            return bad("the writes of a session are numbered from 1");
        }
        Some(tag) if tag.lowest_unacknowledged > tag.sequence => {
            return bad("a write cannot be acknowledged before it is answered");
        }
        Some(_) | None => {}
    }
    match &request.operation {
        WriteOperation::RegisterSession => Ok(()),
        WriteOperation::Put { key, value, condition, .. } => {
            check_key(node, key)?;
            limits.check_value(node, value.len())?;
            limits.check_condition(node, condition)
        }
        WriteOperation::Delete { key, condition, .. } => {
            check_key(node, key)?;
            limits.check_condition(node, condition)
        }
        WriteOperation::Update(update) => {
            limits.check_put(node, PutOp::from(&update.0))?;
            limits.check_condition(node, &update.condition)
        }
        WriteOperation::DeleteRange { range } => check_key_range(node, range),
        WriteOperation::Transaction(transaction) => {
            limits.check_txn(node, Txn::Snapshot(transaction))
        }
        WriteOperation::GrantLease { ttl_ms } => kv_types::ttl::check_ttl(*ttl_ms),
        WriteOperation::Ordered(transaction) => limits.check_txn(node, Txn::Ordered(transaction)),
        WriteOperation::GrantLeaseAs { lease: LeaseId::NONE, .. } => {
            bad("leases are numbered from 1")
        }
        WriteOperation::GrantLeaseAs { lease: LEASE_FENCE, .. }
        | WriteOperation::RevokeLease { lease: LEASE_FENCE } => bad("that lease id is reserved"),
        WriteOperation::GrantLeaseAs { ttl_ms: TTL_MS_MIN..=LONG_TTL_MS_MAX, .. } => Ok(()),
        WriteOperation::GrantLeaseAs { .. } => bad("a lease lives 500 ms to 285 years"),
        WriteOperation::Import(import) => limits.check_import(node, import),
        WriteOperation::RevokeLease { .. } => Ok(()),
        WriteOperation::Compact { revision } => check_revision(Some(*revision)),
        WriteOperation::RaiseRevision { revision }
            if (Revision::FIRST..=REVISION_RAISED_MAX).contains(revision) =>
        {
            Ok(())
        }
        // The caller has already hashed the secrets.
        WriteOperation::Access(change) => {
            if let AccessChange::Restore { .. } = change {
                limits.check_size(node, "restore of users and roles", encode(request).len())?;
            }
            check_change(change).or_else(bad)
        }
        WriteOperation::RaiseRevision { revision } => bad(&format!(
            "the revision cannot be raised to {revision}: {REVISION_RAISED_MAX} is the highest"
        )),
    }
}

pub(crate) fn check_get(node: NodeId, request: &GetRequest) -> Result<(), Fault> {
    check_key(node, &request.key)?;
    check_revision(request.revision)
}

pub(crate) fn check_range(node: NodeId, request: &RangeRequest) -> Result<(), Fault> {
    check_key_range(node, &request.range)?;
    check_revision(request.revision)
}

/// Checks a watch request.
///
/// # Errors
/// As [`check`].
pub fn check_watch(node: NodeId, request: &WatchRequest) -> Result<(), Fault> {
    if request.ranges.is_empty() {
        return bad("a watcher has at least one range");
    }
    request.ranges.iter().try_for_each(|range| check_key_range(node, range))
}

impl Limits {
    fn check_put(&self, node: NodeId, put: PutOp<'_>) -> Result<(), Fault> {
        check_key(node, put.key)?;
        self.check_value(node, put.value.len())?;
        if put.keep_value && !put.value.is_empty() {
            return bad("a value is given and the old one is kept");
        }
        if put.keep_lease && put.lease != LeaseId::NONE {
            return bad("a lease is given and the old one is kept");
        }
        Ok(())
    }

    fn check_count(&self, node: NodeId, operations: usize) -> Result<(), Fault> {
        let limit = self.operations;
        if operations <= limit {
            return Ok(());
        }
        bad(&format!(
            "{operations} operations are in a transaction, limit is {limit} (limits.operations on node {node})"
        ))
    }

    fn check_size(&self, node: NodeId, what: &str, bytes: usize) -> Result<(), Fault> {
        let limit = self.transaction_bytes;
        if bytes <= limit {
            return Ok(());
        }
        Err(too_large(node, what, bytes, limit, "limits.transaction"))
    }

    fn check_import(&self, node: NodeId, import: &Import) -> Result<(), Fault> {
        let mut bytes = 0;
        for change in &import.changes {
            check_key(node, &change.key)?;
            // `limits.value` does not apply to values that the source store accepted.
            bytes += change.key.len() + change.now.as_ref().map_or(0, |now| now.value.len());
        }
        self.check_size(node, "import", bytes)
    }

    fn check_txn(&self, node: NodeId, txn: Txn<'_>) -> Result<(), Fault> {
        match txn {
            Txn::Snapshot(txn) => check_depth(txn.depth())?,
            // A read-only transaction is never logged, and release 0.3.0 accepted deeper ones from etcd clients.
            Txn::Ordered(txn) if txn.only_reads() => {}
            Txn::Ordered(txn) => check_depth(txn.depth())?,
        }
        self.check_count(node, txn.parts().count())?;
        let bytes = txn.parts().map(|part| self.check_part(node, part, txn.mode()));
        self.check_size(node, "transaction", bytes.sum::<Result<_, _>>()?)?;
        if let Txn::Snapshot(txn) = txn
            && let Some(key) = written_twice(txn)
        {
            let key = key.escape_ascii();
            return bad(&format!(
                "key {key} is written twice in a transaction: all its writes happen at once"
            ));
        }
        Ok(())
    }

    /// Returns the bytes that count towards the size of the transaction.
    fn check_part(&self, node: NodeId, part: Part<'_>, mode: Mode) -> Result<usize, Fault> {
        match part {
            Part::Compare(compare) => {
                match &compare.keys {
                    CompareKeys::One(key) => check_key(node, key)?,
                    CompareKeys::Range(range) => check_key_range(node, range)?,
                }
                let Check::Value(_relation, value) = &compare.check else { return Ok(0) };
                self.check_value(node, value.len()).map(|()| value.len())
            }
            Part::Op(TxnOp::Put(put)) => {
                self.check_put(node, put).map(|()| put.key.len() + put.value.len())
            }
            Part::Op(TxnOp::Delete { key, .. } | TxnOp::Get(key)) => {
                check_key(node, key)?;
                // On the wire, an ordered transaction deletes a key as a range, and ranges do not count.
                Ok(if mode == Mode::Ordered { 0 } else { key.len() })
            }
            Part::Op(TxnOp::DeleteRange(range)) => check_key_range(node, range).map(|()| 0),
            Part::Op(TxnOp::Range(read)) => {
                check_key_range(node, read.range)?;
                check_revision(read.revision).map(|()| 0)
            }
            Part::Op(TxnOp::Nested(_)) => Ok(0),
        }
    }

    fn check_value(&self, node: NodeId, size: usize) -> Result<(), Fault> {
        if size > self.value_bytes {
            return Err(too_large(node, "value", size, self.value_bytes, "limits.value"));
        }
        Ok(())
    }

    fn check_condition(&self, node: NodeId, condition: &Condition) -> Result<(), Fault> {
        match condition {
            Condition::Value(value) => self.check_value(node, value.len()),
            Condition::Revision(revision) => check_revision(Some(*revision)),
            Condition::Always | Condition::Absent => Ok(()),
        }
    }
}

fn check_key(node: NodeId, key: &[u8]) -> Result<(), Fault> {
    if key.is_empty() {
        return bad("a key has at least one byte");
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(too_large(node, "key", key.len(), KEY_BYTES_MAX, "fixed"));
    }
    Ok(())
}

/// Checks the bounds of a range. Unlike keys, they may be empty, or one byte longer to name the successor of any key.
fn check_key_range(node: NodeId, range: &KeyRange) -> Result<(), Fault> {
    for bound in [Some(&range.start), range.end.as_ref()].into_iter().flatten() {
        if bound.len() > KEY_BYTES_MAX + 1 {
            return Err(too_large(node, "key", bound.len(), KEY_BYTES_MAX, "fixed"));
        }
    }
    Ok(())
}

fn check_depth(depth: u32) -> Result<(), Fault> {
    if depth <= NESTING_MAX {
        return Ok(());
    }
    bad(&format!("transactions are nested {depth} levels deep, limit is {NESTING_MAX}"))
}

fn check_revision(revision: Option<Revision>) -> Result<(), Fault> {
    match revision {
        Some(Revision::ZERO) => bad("revisions start at 1"),
        Some(_) | None => Ok(()),
    }
}

fn bad(reason: &str) -> Result<(), Fault> {
    Err(Fault::BadInput { reason: reason.to_owned() })
}

fn too_large(node: NodeId, what: &str, size: usize, limit: usize, setting: &str) -> Fault {
    Fault::TooLarge {
        node,
        what: what.to_owned(),
        size: size as u64,
        limit: limit as u64,
        setting: setting.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use kv_types::{
        Consistency, LeaseId, Nested, OrderedOperation, OrderedTransaction, Projection, SessionTag,
        Transaction, TransactionOperation,
    };

    use super::*;

    fn put(key: usize, value: usize) -> Request {
        Request::Write(WriteRequest {
            tag: None,
            operation: WriteOperation::Put {
                key: Bytes::from(vec![b'k'; key]),
                value: Bytes::from(vec![b'v'; value]),
                condition: Condition::Always,
                return_previous: false,
            },
        })
    }

    #[test]
    fn key_and_value_limits_are_exact() {
        let limits = Limits::default();
        assert_eq!(
            check(&limits, NodeId::new(2).unwrap(), &put(KEY_BYTES_MAX, 1 << 20)),
            Ok(()),
            "the largest"
        );
        let error = check(&limits, NodeId::new(2).unwrap(), &put(1, (1 << 20) + 1)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "value is 1048577 bytes, limit is 1048576 (limits.value on node 2)",
            "a value"
        );
        let error =
            check(&limits, NodeId::new(2).unwrap(), &put(KEY_BYTES_MAX + 1, 0)).unwrap_err();
        assert!(error.to_string().starts_with("key is 4097 bytes, limit is 4096"), "{error}");
        assert!(check(&limits, NodeId::new(2).unwrap(), &put(0, 0)).is_err(), "an empty key");
    }

    #[test]
    fn oversized_transaction_names_the_setting() {
        let limits = Limits { transaction_bytes: 5, operations: 2, ..Limits::default() };
        let check = |keys: &[&'static str]| {
            let put = |key: &&'static str| TransactionOperation::Put {
                key: Bytes::from_static(key.as_bytes()),
                value: Bytes::from_static(b"v"),
                lease: LeaseId::NONE,
                return_previous: false,
            };
            let then = keys.iter().map(put).collect();
            let operation =
                WriteOperation::Transaction(Transaction { then, ..Transaction::default() });
            check(
                &limits,
                NodeId::new(2).unwrap(),
                &Request::Write(WriteRequest { tag: None, operation }),
            )
        };
        assert_eq!(check(&["a", "bb"]), Ok(()));
        let error = check(&["aa", "bb"]).unwrap_err().to_string();
        assert_eq!(error, "transaction is 6 bytes, limit is 5 (limits.transaction on node 2)");
        let error = check(&["a", "b", "c"]).unwrap_err().to_string();
        assert!(error.ends_with("limit is 2 (limits.operations on node 2)"), "{error}");
    }

    #[test]
    fn deep_nesting_names_the_limit() {
        let check = |operation| {
            check_write(
                &Limits::default(),
                NodeId::new(1).unwrap(),
                &WriteRequest { tag: None, operation },
            )
        };
        let plain = |depth| {
            WriteOperation::Transaction((1..depth).fold(Transaction::default(), |inner, _| {
                let otherwise = vec![TransactionOperation::Transaction(Nested::new(inner))];
                Transaction { otherwise, ..Transaction::default() }
            }))
        };
        let ordered = |depth, then| {
            let innermost = OrderedTransaction { then, ..OrderedTransaction::default() };
            WriteOperation::Ordered((1..depth).fold(innermost, |inner, _| {
                let then = vec![OrderedOperation::Transaction(Nested::new(inner))];
                OrderedTransaction { then, ..OrderedTransaction::default() }
            }))
        };
        let delete = || vec![OrderedOperation::Delete(KeyRange::prefix("a"))];
        for accepted in [plain(8), ordered(8, delete()), ordered(49, Vec::new())] {
            assert_eq!(check(accepted), Ok(()));
        }
        for rejected in [plain(9), ordered(9, delete())] {
            let error = check(rejected).unwrap_err().to_string();
            assert!(error.ends_with("nested 9 levels deep, limit is 8"), "{error}");
        }
    }

    #[test]
    fn invalid_requests_are_bad_input() {
        let limits = Limits::default();
        let key = Bytes::from_static(b"k");
        let tagged = |session, sequence, lowest_unacknowledged, operation| {
            let tag = Some(SessionTag { session, sequence, lowest_unacknowledged });
            Request::Write(WriteRequest { tag, operation })
        };
        let delete = || WriteOperation::Delete {
            key: key.clone(),
            condition: Condition::Always,
            return_previous: false,
        };
        let range = RangeRequest {
            range: KeyRange { start: Bytes::new(), end: None },
            limit: None,
            reverse: false,
            projection: Projection::Count,
            revision: Some(Revision::ZERO),
            consistency: Consistency::Linearizable,
        };
        for request in [
            tagged(0, 1, 1, delete()),
            tagged(1, 0, 0, delete()),
            tagged(1, 1, 2, delete()),
            tagged(1, 1, 1, WriteOperation::RegisterSession),
            Request::Range(range),
        ] {
            let error = check(&limits, NodeId::new(1).unwrap(), &request).unwrap_err();
            assert_matches!(error, Fault::BadInput { .. }, "{request:?}: {error}");
        }
        assert_eq!(
            check(&limits, NodeId::new(1).unwrap(), &tagged(1, 1, 1, delete())),
            Ok(()),
            "a sensible one"
        );
    }
}
