//! Checks that every node can apply a command, before it is logged.

use bytes::Bytes;
use kv_types::{
    BACKUP_TEXT_BYTES_MAX, BackupChange, Check, CompareKeys, Import, LeaseId, Revision,
};

use super::{
    CommandError, Operation, REVISION_RAISED_MAX,
    access_change::check_change,
    annex_of, changes_limits, decode, decode_limits,
    transaction_codec::written_twice,
    txn_view::{Part, Txn, TxnOp},
};
use crate::limits::{
    KEY_BYTES_MAX, LONG_TTL_MS_MAX, OPERATIONS_MAX, TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX,
};

/// Checks that every node can apply a command.
///
/// Call this before logging any command: one that the state machine or the engine rejects would stop all nodes.
///
/// # Errors
/// The command is malformed, or exceeds a fixed limit of the data model. Configurable limits are not checked.
pub fn validate(bytes: Bytes) -> Result<(), CommandError> {
    if let Some(annex) = annex_of(&bytes)? {
        let operation = decode(bytes)?.operation;
        annex.check(&operation)?;
        return check(operation);
    }
    if changes_limits(&bytes) {
        return decode_limits(bytes).map(drop);
    }
    check(decode(bytes)?.operation)
}

fn check(operation: Operation) -> Result<(), CommandError> {
    match operation {
        Operation::RegisterSession
        | Operation::Tick
        | Operation::DeleteRange { .. }
        | Operation::RevokeLease { .. }
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::Compact { .. }
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::RecordBackup { .. }
        | Operation::ScanRows(_) => Ok(()),
        Operation::RaiseRevision { revision }
            if (Revision::FIRST..=REVISION_RAISED_MAX).contains(&revision) =>
        {
            Ok(())
        }
        Operation::RaiseRevision { .. } => {
            Err(CommandError::Malformed { field: "revision: too high for a store to be raised to" })
        }
        Operation::GrantLease { ttl_ms: TTL_MS_MIN..=TTL_MS_MAX } => Ok(()),
        Operation::GrantLease { .. } => {
            Err(CommandError::Malformed { field: "lease: 500 ms to a year" })
        }
        Operation::GrantLeaseAs { lease: LeaseId(1..), ttl_ms: TTL_MS_MIN..=LONG_TTL_MS_MAX } => {
            Ok(())
        }
        Operation::GrantLeaseAs { .. } => {
            Err(CommandError::Malformed { field: "lease: an id, and 500 ms to 285 years" })
        }
        Operation::Ordered(transaction) => check_txn(Txn::Ordered(&transaction)),
        Operation::Backup(change) => check_backup_change(&change),
        Operation::Import(import) => check_import(&import),
        Operation::Transaction(transaction) => check_txn(Txn::Snapshot(&transaction)),
        Operation::Put { key, value, condition: _ } => {
            check_key(&key)?;
            check_value(&value)
        }
        Operation::Delete { key, condition: _ } => check_key(&key),
        Operation::Update(update) => {
            check_key(&update.key)?;
            check_value(&update.value)
        }
        Operation::Access(change) => {
            check_change(&change).map_err(|field| CommandError::Malformed { field })
        }
        // Only the leader creates it, once it knows that every member supports the level.
        Operation::RaiseLevel { .. } => Err(CommandError::Malformed { field: "kind" }),
    }
}

fn check_backup_change(change: &BackupChange) -> Result<(), CommandError> {
    let is_text =
        |text: &str| text.len() <= BACKUP_TEXT_BYTES_MAX && !text.contains(char::is_control);
    let field = match change {
        BackupChange::Report(report)
            if report.name.is_empty() || !is_text(&report.name) || !is_text(&report.failure) =>
        {
            "backup: its name and its failure are one line of at most 512 bytes"
        }
        BackupChange::Drop { name } if !is_text(name) => {
            "backup: its name is one line of at most 512 bytes"
        }
        BackupChange::Begin { incarnation, revision }
            if Revision(incarnation.base).max(*revision) > REVISION_RAISED_MAX =>
        {
            "revision: too high for a store to be raised to"
        }
        BackupChange::Report(_)
        | BackupChange::Drop { .. }
        | BackupChange::Release { .. }
        | BackupChange::Begin { .. } => return Ok(()),
    };
    Err(CommandError::Malformed { field })
}

/// The maximum number of ranges that an ordered transaction deletes: each is compared with all keys that it names.
const RANGE_DELETES_MAX: usize = 1_000;

fn check_txn(txn: Txn<'_>) -> Result<(), CommandError> {
    let malformed = |field| Err(CommandError::Malformed { field });
    let mut range_deletes = 0;
    for (index, part) in txn.parts().enumerate() {
        if index == OPERATIONS_MAX {
            return malformed("transaction: more than 100,000 operations");
        }
        match part {
            Part::Compare(compare) => {
                if let CompareKeys::One(key) = &compare.keys {
                    check_key(key)?;
                }
                if let Check::Value(_relation, value) = &compare.check {
                    check_value(value)?;
                }
            }
            Part::Op(TxnOp::Put(put)) => {
                check_key(put.key)?;
                check_value(put.value)?;
                if put.has_condition {
                    return malformed("put: its condition is a comparison of the transaction");
                }
            }
            Part::Op(TxnOp::Delete { key, .. } | TxnOp::Get(key)) => check_key(key)?,
            Part::Op(TxnOp::DeleteRange(_)) => range_deletes += 1,
            Part::Op(TxnOp::Range(read)) if read.revision == Some(Revision::ZERO) => {
                return malformed("revision: they begin at 1");
            }
            Part::Op(TxnOp::Range(_) | TxnOp::Nested(_)) => {}
        }
    }
    match txn {
        Txn::Snapshot(txn) if written_twice(txn).is_some() => {
            malformed("transaction: a key is written twice")
        }
        Txn::Ordered(_) if range_deletes > RANGE_DELETES_MAX => {
            malformed("transaction: it deletes more than 1,000 ranges")
        }
        Txn::Snapshot(_) | Txn::Ordered(_) => Ok(()),
    }
}

fn check_key(key: &Bytes) -> Result<(), CommandError> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        _ => Err(CommandError::Malformed { field: "key: 1 to 4,096 bytes" }),
    }
}

fn check_value(value: &Bytes) -> Result<(), CommandError> {
    match value.len() {
        0..=VALUE_BYTES_MAX => Ok(()),
        _ => Err(CommandError::Malformed { field: "value: at most 16 MiB" }),
    }
}

fn check_import(import: &Import) -> Result<(), CommandError> {
    let bad = |field| Err(CommandError::Malformed { field });
    let mut last: (Revision, Option<&Bytes>) = (import.after, None);
    for change in &import.changes {
        check_key(&change.key)?;
        let is_later = change.revision > last.0
            || last.1.is_some_and(|key| change.revision == last.0 && change.key > *key);
        if !is_later {
            return bad("import: changes are not in the order of revisions and keys");
        }
        last = (change.revision, Some(&change.key));
        if let Some(now) = &change.now {
            check_value(&now.value)?;
            let created = Revision::FIRST..=change.revision;
            if !created.contains(&now.create_revision) || now.version == 0 {
                return bad("import: a key's numbers");
            }
        }
    }
    if import.revision < last.0 || import.revision > REVISION_RAISED_MAX {
        return bad("import: revision");
    }
    Ok(())
}
