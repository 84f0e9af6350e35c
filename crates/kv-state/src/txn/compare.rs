//! Comparisons and branch selection, which always see the state before the transaction.
//!
//! The applier selects the operations with [`select`]. A retry has no [`TxnTrace`], so its response repeats the comparisons on
//! history.

use std::cell::RefCell;

use bytes::Bytes;
use kv_types::{Check, Compare, CompareKeys, KeyRange, Revision};
use lsm_store::{Error, FillCache, Iter, IterOptions, LazyIter, LazyValue, Run, View};

use crate::{
    apply_error::ApplyError,
    command::txn_view::{Txn, TxnOp},
    keys::bounds,
    model::{
        partitions::DATA,
        row::{LazyRow, Row, RowHeader, ValueLayout, headers_only, malformed},
    },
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
    fn find(&self, key: &[u8]) -> Result<Option<LazyValue>, Error>;
    fn walk(&self, range: &KeyRange, options: IterOptions) -> Result<Iter, Error>;
}

impl RowSource for Run {
    fn find(&self, key: &[u8]) -> Result<Option<LazyValue>, Error> {
        self.get_lazy(DATA, key)
    }

    fn walk(&self, range: &KeyRange, options: IterOptions) -> Result<Iter, Error> {
        let (lower, upper) = bounds(range);
        self.iter_with(DATA, lower, upper, options)
    }
}

/// A source that remembers its last lookup. A compare-and-swap looks its key up twice: to compare it, and to replace it.
pub(crate) struct Remembering<'a> {
    run: &'a Run,
    last: RefCell<Option<(Vec<u8>, Option<LazyValue>)>>,
}

impl<'a> Remembering<'a> {
    pub(crate) const fn new(run: &'a Run) -> Self {
        Self { run, last: RefCell::new(None) }
    }
}

impl RowSource for Remembering<'_> {
    fn find(&self, key: &[u8]) -> Result<Option<LazyValue>, Error> {
        if let Some((_key, found)) = self.last.take().filter(|(last, _found)| last == key) {
            return Ok(found);
        }
        let found = self.run.find(key)?;
        self.last.replace(Some((key.to_vec(), found.clone())));
        Ok(found)
    }

    fn walk(&self, range: &KeyRange, options: IterOptions) -> Result<Iter, Error> {
        self.run.walk(range, options)
    }
}

impl RowSource for View {
    fn find(&self, key: &[u8]) -> Result<Option<LazyValue>, Error> {
        self.get_lazy(DATA, key)
    }

    fn walk(&self, range: &KeyRange, options: IterOptions) -> Result<Iter, Error> {
        let (lower, upper) = bounds(range);
        self.iter_with(DATA, lower, upper, options)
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

/// Looks up a row without reading its value.
pub(crate) fn lazy_row(before: &impl RowSource, key: &[u8]) -> Result<Option<LazyRow>, ApplyError> {
    before.find(key)?.map(LazyRow::decode).transpose().map_err(malformed)
}

/// Looks up a row with its value.
pub(crate) fn row(before: &impl RowSource, key: &[u8]) -> Result<Option<Row>, ApplyError> {
    lazy_row(before, key)?.map(|row| row.load(FillCache::WhileRoom)).transpose()
}

/// The row that a scan is on. Its value is read only on request.
pub(crate) struct Scanned<'a> {
    iter: &'a mut LazyIter,
    pub(crate) header: RowHeader,
    layout: ValueLayout,
    pub(crate) value_len: usize,
    /// The bytes of the value that the scan has read anyway: all of them, unless it is in a blob file.
    pub(crate) bytes_at_hand: usize,
}

impl<'a> Scanned<'a> {
    /// Decodes the header of the row that `iter` is on.
    pub(crate) fn of(iter: &'a mut LazyIter) -> Result<Self, ApplyError> {
        let (head, len) = iter.head()?;
        let (header, layout) = RowHeader::decode(head).map_err(malformed)?;
        let bytes_at_hand = head.len() - layout.at;
        Ok(Self { iter, header, layout, value_len: layout.value_len(len), bytes_at_hand })
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.iter.key()
    }

    /// Returns the row, with an empty value unless `with_value`.
    pub(crate) fn row(&mut self, with_value: bool) -> Result<Row, ApplyError> {
        let value = match with_value {
            true => self.layout.value(&self.iter.load()?).map_err(malformed)?,
            false => Bytes::new(),
        };
        let (header, mod_revision) = (self.header, self.iter.sequence().0);
        Ok(Row {
            header,
            mod_revision: Revision(mod_revision),
            value,
            value_len: Some(self.value_len),
        })
    }
}

/// Visits the rows of a range until `each` returns `false`.
pub(crate) fn scan(
    before: &impl RowSource,
    range: &KeyRange,
    each: impl FnMut(Scanned<'_>) -> Result<bool, ApplyError>,
) -> Result<(), ApplyError> {
    scan_parts(before, range, true, each)
}

/// Like [`scan`], but unless `with_values`, the scan avoids them, and only keys and headers are meaningful.
pub(crate) fn scan_parts(
    before: &impl RowSource,
    range: &KeyRange,
    with_values: bool,
    each: impl FnMut(Scanned<'_>) -> Result<bool, ApplyError>,
) -> Result<(), ApplyError> {
    let options = if with_values { IterOptions::default() } else { headers_only() };
    scan_with(before, range, options, each)
}

/// Like [`scan`], with options for the engine's iterator.
pub(crate) fn scan_with(
    before: &impl RowSource,
    range: &KeyRange,
    options: IterOptions,
    mut each: impl FnMut(Scanned<'_>) -> Result<bool, ApplyError>,
) -> Result<(), ApplyError> {
    if range.is_empty() {
        return Ok(());
    }
    let mut iter = before.walk(range, options)?.lazy();
    while iter.next()? && each(Scanned::of(&mut iter)?)? {}
    Ok(())
}

fn holds(compare: &Compare, before: &impl RowSource) -> Result<bool, ApplyError> {
    let with_value = reads_value(&compare.check);
    let range = match &compare.keys {
        CompareKeys::One(key) => {
            let row = match with_value {
                true => row(before, key)?,
                false => lazy_row(before, key)?.map(|row| row.without_value()),
            };
            return Ok(satisfies(&compare.check, row.as_ref()));
        }
        CompareKeys::Range(range) => range,
    };
    let (mut any, mut all) = (false, true);
    scan_parts(before, range, with_value, |mut found| {
        any = true;
        all = satisfies(&compare.check, Some(&found.row(with_value)?));
        Ok(all)
    })?;
    Ok(if any { all } else { satisfies(&compare.check, None) })
}

/// Returns whether [`satisfies`] needs the value of the row.
pub(crate) const fn reads_value(check: &Check) -> bool {
    match check {
        Check::Value(..) => true,
        Check::Exists
        | Check::Absent
        | Check::Version(..)
        | Check::CreateRevision(..)
        | Check::ModRevision(..)
        | Check::Lease(..) => false,
    }
}

pub(crate) fn satisfies(check: &Check, row: Option<&Row>) -> bool {
    match check {
        Check::Exists => row.is_some(),
        Check::Absent => row.is_none(),
        Check::Value(relation, value) => row.is_some_and(|row| relation.holds(&row.value, value)),
        Check::Version(relation, version) => {
            relation.holds(&row.map_or_default(|row| row.header.version), version)
        }
        Check::CreateRevision(relation, revision) => {
            relation.holds(&row.map_or_default(|row| row.header.create_revision), revision)
        }
        Check::ModRevision(relation, revision) => {
            relation.holds(&row.map_or_default(|row| row.mod_revision), revision)
        }
        Check::Lease(relation, lease) => {
            relation.holds(&row.map_or_default(|row| row.header.lease), lease)
        }
    }
}
