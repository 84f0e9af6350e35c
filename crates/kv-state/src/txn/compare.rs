//! Comparisons and branch selection, which always see the state before the transaction.
//!
//! The applier selects the operations with [`select`]. A retry has no [`TxnTrace`], so its response repeats the comparisons on
//! history.

use kv_types::{Check, Compare, CompareKeys, KeyRange};
use lsm_store::{Error, Found, Iter, Run, View};

use crate::{
    apply_error::ApplyError,
    command::txn_view::{Txn, TxnOp},
    keys::bounds,
    model::{partitions::DATA, row::Row},
};

/// Results of executing a transaction, which save work when its response is built. Empty for a retry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct TxnTrace {
    /// Whether the comparisons held, for the transaction and then each nested one that was reached.
    pub(crate) decisions: Vec<bool>,
    /// The number of keys that each range delete removed.
    pub(crate) deleted_counts: Vec<u64>,
}

/// A source of rows: the current run, or a view of history.
pub(crate) trait RowSource {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error>;
    fn walk(&self, range: &KeyRange) -> Result<Iter, Error>;
}

impl RowSource for Run {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error> {
        self.get(DATA, key)
    }

    fn walk(&self, range: &KeyRange) -> Result<Iter, Error> {
        let (lower, upper) = bounds(range);
        self.iter(DATA, lower, upper)
    }
}

impl RowSource for View {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error> {
        self.get(DATA, key)
    }

    fn walk(&self, range: &KeyRange) -> Result<Iter, Error> {
        let (lower, upper) = bounds(range);
        self.iter(DATA, lower, upper)
    }
}

/// Appends the operations to execute, with nested transactions flattened. Returns whether the comparisons hold.
pub(crate) fn select<'t>(
    txn: Txn<'t>,
    before: &impl RowSource,
    selected: &mut Vec<TxnOp<'t>>,
    trace: &mut TxnTrace,
) -> Result<bool, ApplyError> {
    let succeeded = succeeds(txn.comparisons(), before)?;
    trace.decisions.push(succeeded);
    for op in txn.branch(succeeded) {
        if let TxnOp::Nested(nested) = op {
            select(nested, before, selected, trace)?;
        } else {
            selected.push(op);
        }
    }
    Ok(succeeded)
}

/// Returns whether all comparisons hold.
pub(crate) fn succeeds(when: &[Compare], before: &impl RowSource) -> Result<bool, ApplyError> {
    for compare in when {
        if !holds(compare, before)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn row(before: &impl RowSource, key: &[u8]) -> Result<Option<Row>, ApplyError> {
    let found = before.find(key)?;
    let row = found.map(|found| Row::decode(&found.value, found.sequence.0)).transpose();
    row.map_err(|source| ApplyError::Row { what: "a row", source })
}

/// Visits the rows of a range until `each` returns `false`.
pub(crate) fn rows(
    before: &impl RowSource,
    range: &KeyRange,
    mut each: impl FnMut(&[u8], Row) -> bool,
) -> Result<(), ApplyError> {
    if range.is_empty() {
        return Ok(());
    }
    let mut iter = before.walk(range)?;
    let mut is_valid = iter.seek_to_first()?;
    while is_valid {
        let row = Row::decode(&iter.value_bytes(), iter.sequence().0);
        let row = row.map_err(|source| ApplyError::Row { what: "a row", source })?;
        if !each(iter.key(), row) {
            break;
        }
        is_valid = iter.next()?;
    }
    Ok(())
}

fn holds(compare: &Compare, before: &impl RowSource) -> Result<bool, ApplyError> {
    let range = match &compare.keys {
        CompareKeys::One(key) => {
            return Ok(satisfies(&compare.check, row(before, key)?.as_ref()));
        }
        CompareKeys::Range(range) => range,
    };
    let (mut any, mut all) = (false, true);
    rows(before, range, |_key, row| {
        any = true;
        all = satisfies(&compare.check, Some(&row));
        all
    })?;
    Ok(if any { all } else { satisfies(&compare.check, None) })
}

pub(crate) fn satisfies(check: &Check, row: Option<&Row>) -> bool {
    let number = |of: fn(&Row) -> u64| row.map_or(0, of);
    match check {
        Check::Exists => row.is_some(),
        Check::Absent => row.is_none(),
        Check::Value(relation, value) => row.is_some_and(|row| relation.holds(&row.value, value)),
        Check::Version(relation, version) => {
            relation.holds(&number(|row| row.header.version), version)
        }
        Check::CreateRevision(relation, revision) => {
            relation.holds(&number(|row| row.header.create_revision), revision)
        }
        Check::ModRevision(relation, revision) => {
            relation.holds(&number(|row| row.mod_revision), revision)
        }
        Check::Lease(relation, lease) => relation.holds(&number(|row| row.header.lease), lease),
    }
}
