//! Determines whether a command can be applied to a damaged store, by performing its reads on a view.
//!
//! A read that fails in the middle of a command stops the state machine, because its writes cannot be undone. While the
//! store is known to be damaged, the applier therefore waits before such a command, and the leader does not propose it.
//! Both branches of a transaction are read, since earlier commands may change its comparisons.

use std::ops::Bound;

use bytes::Bytes;
use kv_types::{
    AccessChange, BackupChange, CompareKeys, Condition, Fault, Incarnation, IncarnationOrigin,
    KeyRange, LEASE_HOLD, LeaseId, Projection, RESTORE_MARKER, RestoreMode, Update,
};
use lsm_store::{FillCache, View};

use crate::{
    apply_error::ApplyError,
    command::{
        self, Operation,
        txn_view::{Mode, Part, RangeOp, Txn, TxnOp},
    },
    model::{
        access::leases_used,
        lease::{ATTACHMENT_BYTES, attachment, attachments_end},
        limits::LimitTable,
        partitions::META,
    },
    read::reader::StateReader,
    txn::compare::{self, reads_value},
};

impl StateReader {
    /// Checks that this node could apply an encoded command now. May block on the disk.
    ///
    /// # Errors
    /// `Storage`, which names the unreadable keys.
    pub fn check_readable(&self, command: &Bytes) -> Result<(), Fault> {
        // A malformed command is rejected when it is proposed.
        let Ok(command) = command::decode(command.clone()) else { return Ok(()) };
        let view = self.engine().view();
        let read = LimitTable::load(&view)
            .and_then(|limits| perform_reads(&view, &limits, &command.operation));
        read.map_err(|error| self.storage(&error))
    }
}

impl StateReader {
    /// Returns whether the store is known to be damaged. Costs one atomic load if it is not.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.engine().is_damaged()
    }
}

/// Returns whether a command on one key uses its current value.
pub(crate) const fn needs_value(operation: &Operation) -> bool {
    matches!(operation, Operation::Update(Update { keep_value: true, .. }))
        || matches!(operation.on_one_key(), Some((_, Condition::Value(_))))
}

/// Reads everything that applying `operation` may read, apart from the previous values for watch events.
pub(crate) fn perform_reads(
    view: &View,
    limits: &LimitTable,
    operation: &Operation,
) -> Result<(), ApplyError> {
    // The permission to use a lease depends on its keys, but not on their sizes.
    let no_limits = LimitTable::default();
    leases_used(operation).into_iter().try_for_each(|it| read_lease_keys(view, &no_limits, it))?;
    if let Some((key, _condition)) = operation.on_one_key() {
        return look_up(view, key, needs_value(operation));
    }
    if let Some(txn) = Txn::of(operation) {
        return txn.parts().try_for_each(|part| read_part(view, part, txn.mode()));
    }
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands read no keys")]
    match operation {
        Operation::DeleteRange { range } => scan(view, range, false),
        // The next write ends this lease.
        Operation::GrantLeaseAs { lease: LEASE_HOLD, .. } => {
            read_lease_keys(view, limits, LEASE_HOLD)
        }
        Operation::RevokeLease { lease } => read_lease_keys(view, limits, *lease),
        Operation::Access(AccessChange::Restore { mode: RestoreMode::Finish { .. }, .. }) => {
            look_up(view, RESTORE_MARKER.as_bytes(), true)
        }
        Operation::EndLeases { leases } => {
            leases.iter().try_for_each(|lease| read_lease_keys(view, limits, *lease))
        }
        Operation::Import(import) => {
            import.changes.iter().try_for_each(|change| look_up(view, &change.key, false))
        }
        Operation::RaiseRevision { .. }
        | Operation::Backup(BackupChange::Begin {
            incarnation: Incarnation { origin: IncarnationOrigin::Restore, .. },
            ..
        }) => compare::scan(view, &KeyRange { start: Bytes::new(), end: None }, |_first| Ok(false)),
        _ => Ok(()),
    }
}

fn read_part(view: &View, part: Part<'_>, mode: Mode) -> Result<(), ApplyError> {
    match part {
        Part::Compare(compare) => match &compare.keys {
            CompareKeys::One(key) => look_up(view, key, reads_value(&compare.check)),
            CompareKeys::Range(range) => scan(view, range, reads_value(&compare.check)),
        },
        Part::Op(TxnOp::Put(put)) => look_up(view, put.key, put.keep_value),
        Part::Op(TxnOp::Delete { key, .. } | TxnOp::Get(key)) => look_up(view, key, false),
        Part::Op(TxnOp::DeleteRange(range)) => scan(view, range, false),
        Part::Op(TxnOp::Range(RangeOp { range, revision: None, projection, .. }))
            if mode == Mode::Ordered =>
        {
            scan(view, range, projection == Projection::KeyValues)
        }
        // These ranges are read only for the response, after the command has been applied.
        Part::Op(TxnOp::Range(_) | TxnOp::Nested(_)) => Ok(()),
    }
}

fn look_up(view: &View, key: &[u8], with_value: bool) -> Result<(), ApplyError> {
    match compare::lazy_row(view, key)? {
        Some(row) if with_value => row.load(FillCache::WhileRoom).map(drop),
        Some(_) | None => Ok(()),
    }
}

fn scan(view: &View, range: &KeyRange, with_values: bool) -> Result<(), ApplyError> {
    compare::scan(view, range, |mut found| found.row(with_values).map(|_row| true))?;
    // Depending on the operation, the applier reads key blocks instead.
    compare::scan_parts(view, range, false, |_found| Ok(true))
}

/// Reads what the end of a lease needs: its attachments, and the rows that count towards a limit.
pub(crate) fn read_lease_keys(
    view: &View,
    limits: &LimitTable,
    lease: LeaseId,
) -> Result<(), ApplyError> {
    let (first, end) = (attachment(lease, b""), attachments_end(lease));
    let mut attachments = view.iter(META, Bound::Included(&first), Bound::Excluded(&end))?;
    while attachments.next()? {
        let key = attachments.key().get(ATTACHMENT_BYTES..).unwrap_or_default();
        if limits.covers(key) {
            look_up(view, key, false)?;
        }
    }
    Ok(())
}
