//! [`WriteSet`]: a transaction's buffered writes, visible to its later reads.
//!
//! A key has only one version per revision, so nothing can be written until all operations have run. Buffering also lets a
//! transaction abort without side effects.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
};

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, Projection, Response, Revision, Threshold};

use crate::{
    apply_error::ApplyError,
    command::txn_view::{Mode, PutOp, RangeOp},
    limits::TRANSACTION_BYTES_MAX,
    model::row::{LazyRow, Row, RowHeader},
    txn::{
        compare::{self, RowSource},
        range_set::RangeSet,
    },
};

/// The limit on previous values that are cached for watch events. The others are read again if needed.
const CACHED_BYTES_MAX: Threshold =
    Threshold::new("cached previous values", 1 << 20).at_least(1 << 10);
/// The least that a cached value counts, since it keeps a block of the engine alive.
const CACHED_ROW_BYTES_MIN: usize = 4096;

/// The memory up to which a range is read without being measured first.
pub(crate) const UNMEASURED_BYTES: Threshold =
    Threshold::new("unmeasured range", 1 << 20).at_least(64);

/// The size of the result of a read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) items: usize,
    /// The length of their keys and values.
    pub(crate) bytes: usize,
}

/// How much of the stored values a walk reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Values {
    None,
    Lengths,
    Whole,
}

/// A key that an operation has put or deleted by name.
#[derive(Debug)]
pub(crate) struct KeyWrite {
    /// The row before the transaction, without its value.
    pub(crate) before: Option<Row>,
    /// The same row with access to its value, while the limit allows.
    pub(crate) cached: Option<LazyRow>,
    pub(crate) now: Option<Row>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Deletion<'a> {
    Key(&'a Bytes),
    Range {
        range: &'a KeyRange,
        /// The number of its deleted keys that are in [`WriteSet::keys`].
        named: u64,
    },
}

/// The reason why a put aborts its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AbortReason {
    /// It keeps the value or the lease of a missing key. Outside a transaction, keeping the lease creates the key.
    KeyNotFound,
    /// The kept values are too large in total.
    TooLarge { bytes: usize },
}

/// The writes of a transaction so far. Each method takes the state before the transaction.
#[derive(Debug)]
pub(crate) struct WriteSet<'a> {
    /// The store's revision as the next operation sees it.
    pub(crate) revision: Revision,
    /// The revision of the transaction, if it writes.
    write_revision: Revision,
    pub(crate) keys: BTreeMap<&'a Bytes, KeyWrite>,
    deleted_ranges: RangeSet,
    /// In the order of the operations.
    deletions: Vec<Deletion<'a>>,
    puts: u64,
    /// The size of the values that puts have kept.
    kept_bytes: usize,
    cached_bytes: usize,
}

impl<'a> WriteSet<'a> {
    /// Creates an empty set on top of a store at `revision`.
    pub(crate) fn new(revision: Revision) -> Self {
        Self {
            revision,
            write_revision: revision + 1,
            keys: BTreeMap::new(),
            deleted_ranges: RangeSet::default(),
            deletions: Vec::new(),
            puts: 0,
            kept_bytes: 0,
            cached_bytes: 0,
        }
    }

    pub(crate) const fn mark_written(&mut self) {
        self.revision = self.write_revision;
    }

    pub(crate) fn has_written(&self) -> bool {
        self.revision == self.write_revision
    }

    /// Returns the deletions in the order in which they must be applied. The state hash depends on it, so it must never change.
    pub(crate) fn deletions(&self, mode: Mode) -> impl Iterator<Item = Deletion<'a>> {
        // In ordered mode, all ranges come first, and then the keys that end up deleted, in key order.
        let is_deferred =
            move |it: &Deletion<'_>| mode == Mode::Ordered && matches!(it, Deletion::Key(_));
        let keys = self
            .keys
            .iter()
            .filter(move |(_key, write)| mode == Mode::Ordered && write.now.is_none());
        let in_place = self.deletions.iter().copied().filter(move |it| !is_deferred(it));
        in_place.chain(keys.map(|(key, _write)| Deletion::Key(key)))
    }

    /// Removes a key, and returns its current row.
    fn take(
        &mut self,
        before: &impl RowSource,
        key: &'a Bytes,
    ) -> Result<Option<LazyRow>, ApplyError> {
        if let Some(write) = self.keys.get_mut(key) {
            return Ok(write.now.take().map(LazyRow::from));
        }
        let found = compare::lazy_row(before, key)?;
        self.cached_bytes +=
            found.as_ref().map_or(0, |row| row.value_len().max(CACHED_ROW_BYTES_MIN));
        let cached = found.clone().filter(|_| self.cached_bytes <= CACHED_BYTES_MAX.get());
        let before = found.as_ref().map(LazyRow::without_value);
        self.keys.insert(key, KeyWrite { before, cached, now: None });
        if found.is_none() || !self.deleted_ranges.contains(key) {
            return Ok(found);
        }
        for deletion in &mut self.deletions {
            if let Deletion::Range { range, named } = deletion
                && range.contains(key)
            {
                *named += 1;
                break;
            }
        }
        Ok(None)
    }

    /// Stores a key, and returns its previous row.
    pub(crate) fn put(
        &mut self,
        before: &impl RowSource,
        put: PutOp<'a>,
    ) -> Result<Result<Option<LazyRow>, AbortReason>, ApplyError> {
        let previous = self.take(before, put.key)?;
        if previous.is_none() && (put.keep_value || put.keep_lease) {
            return Ok(Err(AbortReason::KeyNotFound));
        }
        let replaced = previous.as_ref().map(|row| row.replaced(put.keep_value)).transpose()?;
        let value = replaced.as_ref().filter(|_| put.keep_value).map(|row| row.value.clone());
        self.kept_bytes += value.as_ref().map_or(0, Bytes::len);
        if self.kept_bytes > TRANSACTION_BYTES_MAX {
            return Ok(Err(AbortReason::TooLarge { bytes: self.kept_bytes }));
        }
        let lease =
            replaced.as_ref().filter(|_| put.keep_lease).map_or(put.lease, |row| row.header.lease);
        let header = RowHeader::after(replaced.as_ref(), self.write_revision, lease, self.puts);
        let value = value.unwrap_or_else(|| put.value.clone());
        let now = Some(Row::new(header, self.write_revision, value));
        self.puts += 1;
        self.mark_written();
        if let Some(write) = self.keys.get_mut(put.key) {
            write.now = now;
        }
        Ok(Ok(previous))
    }

    /// Deletes a key, and returns its previous row.
    pub(crate) fn delete(
        &mut self,
        before: &impl RowSource,
        key: &'a Bytes,
    ) -> Result<Option<LazyRow>, ApplyError> {
        let previous = self.take(before, key)?;
        if previous.is_some() {
            self.deletions.push(Deletion::Key(key));
            self.mark_written();
        }
        Ok(previous)
    }

    /// Deletes a range without reading it, so only named keys mark the set as written.
    pub(crate) fn delete_range(&mut self, range: &'a KeyRange) {
        let mut named = 0;
        if !range.is_empty() {
            self.deleted_ranges.add(range);
            let writes = self.keys.range_mut::<Bytes, _>(key_bounds(range));
            named = writes.filter_map(|(_key, write)| write.now.take()).count() as u64;
        }
        self.deletions.push(Deletion::Range { range, named });
        if named > 0 {
            self.mark_written();
        }
    }

    /// Returns the named keys in a range that is not empty.
    pub(crate) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = (&'a Bytes, &KeyWrite)> {
        self.keys.range::<Bytes, _>(key_bounds(range)).map(|(key, write)| (*key, write))
    }

    /// Visits the keys of a range, including buffered writes, until `each` returns `false`.
    fn walk(
        &self,
        before: &impl RowSource,
        range: &KeyRange,
        values: Values,
        mut each: impl FnMut(&[u8], &Row) -> bool,
    ) -> Result<(), ApplyError> {
        if range.is_empty() {
            return Ok(());
        }
        // A lookup uses the filters of the tables, and opens no iterator. The applier never reads whole values here: its reads
        // must remain those that `readable.rs` predicts.
        if values == Values::Whole
            && let Some(key) = range.single_key()
        {
            let row = match self.keys.get(key) {
                Some(write) => write.now.clone(),
                None if self.deleted_ranges.contains(key) => None,
                None => compare::row(before, key)?,
            };
            if let Some(row) = row {
                each(key, &row);
            }
            return Ok(());
        }
        let named = self.keys_in(range);
        let mut named = named.filter_map(|(key, it)| Some((key, it.now.as_ref()?))).peekable();
        let mut written = self.keys_in(range).map(|(key, _write)| key).peekable();
        let mut is_overwritten = |key: &[u8]| {
            while written.next_if(|own| ***own < *key).is_some() {}
            written.peek().is_some_and(|own| ***own == *key) || self.deleted_ranges.contains(key)
        };
        let mut proceed = true;
        compare::scan_parts(before, range, values != Values::None, |mut found| {
            let key = found.key();
            while proceed && let Some((own, now)) = named.next_if(|(own, _now)| ***own < *key) {
                proceed = each(own, now);
            }
            if proceed && !is_overwritten(key) {
                let row = found.row(values == Values::Whole)?;
                proceed = each(found.key(), &row);
            }
            Ok(proceed)
        })?;
        while proceed && let Some((own, now)) = named.next() {
            proceed = each(own, now);
        }
        Ok(())
    }

    /// Counts the keys of a range, including buffered writes.
    pub(crate) fn count(
        &self,
        before: &impl RowSource,
        range: &KeyRange,
    ) -> Result<u64, ApplyError> {
        let mut count = 0;
        self.walk(before, range, Values::None, |_key, _row| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// Counts the keys of a range up to `limit`, including buffered writes. `count_before` does the same for the state before the
    /// transaction, and need not visit each key.
    pub(crate) fn count_with<E>(
        &self,
        range: &KeyRange,
        limit: Option<u64>,
        count_before: impl Fn(&KeyRange, Option<u64>) -> Result<u64, E>,
    ) -> Result<u64, E> {
        if range.is_empty() {
            return Ok(0);
        }
        let (mut count, mut replaced) = (0, 0);
        for (key, write) in self.keys_in(range) {
            count += u64::from(write.now.is_some());
            replaced += u64::from(write.before.is_some() && !self.deleted_ranges.contains(key));
        }
        for part in self.deleted_ranges.uncovered(range) {
            count += count_before(&part, limit.map(|limit| limit.saturating_add(replaced)))?;
        }
        Ok((count - replaced).min(limit.unwrap_or(u64::MAX)))
    }

    /// Measures the keys that a read returns, without holding them. It stops early once they exceed the limit for a response.
    /// The applier records the result in a session, so it must never change.
    pub(crate) fn measure(
        &self,
        before: &impl RowSource,
        read: RangeOp<'_>,
    ) -> Result<Extent, ApplyError> {
        let RangeOp { range, limit, reverse, projection, .. } = read;
        let with_values = projection == Projection::KeyValues;
        let values = if with_values { Values::Lengths } else { Values::None };
        let (mut extent, mut window) = (Extent::default(), VecDeque::new());
        self.walk(before, range, values, |key, row| {
            let is_full = limit.is_some_and(|limit| extent.items as u64 >= limit);
            if is_full && !reverse {
                return false;
            }
            let value_len = if with_values { row.value_len.unwrap_or(row.value.len()) } else { 0 };
            extent.bytes += key.len() + value_len;
            if reverse && limit.is_some() {
                window.push_back(key.len() + value_len);
            }
            match window.pop_front_if(|_| is_full) {
                Some(first) => extent.bytes -= first,
                None => extent.items += 1,
            }
            extent.bytes <= TRANSACTION_BYTES_MAX
        })?;
        Ok(extent)
    }

    /// Reads a range, including buffered writes. Unless it has been [`measured`](Self::measure), returns `None` if several keys
    /// take more than [`UNMEASURED_BYTES`].
    pub(crate) fn read(
        &self,
        before: &impl RowSource,
        read: RangeOp<'_>,
        measured: Option<Extent>,
    ) -> Result<Option<Response>, ApplyError> {
        let RangeOp { range, limit, reverse, projection, .. } = read;
        let (revision, limit) = (self.revision, limit.unwrap_or(u64::MAX));
        let values = match projection {
            Projection::KeyValues => Values::Whole,
            Projection::KeysOnly => Values::None,
            Projection::Count => {
                let count = self.count(before, range)?.min(limit);
                return Ok(Some(Response::Count { revision, count }));
            }
        };
        let size = |item: &KeyValue| size_of::<KeyValue>() + item.key.len() + item.value.len();
        let mut items = VecDeque::with_capacity(measured.map_or(0, |it| it.items + 1));
        let (mut bytes, mut more, mut fits) = (0, false, true);
        self.walk(before, range, values, |key, row| {
            let is_full = items.len() as u64 >= limit;
            more |= is_full;
            if is_full && !reverse {
                return false;
            }
            let mut item = row.key_value(Bytes::copy_from_slice(key));
            if values == Values::None {
                item.value = Bytes::new();
            } else if item.value.len() < CACHED_ROW_BYTES_MIN {
                // It would keep its block alive, the rest of which may be history.
                item.value = Bytes::copy_from_slice(&item.value);
            }
            bytes += size(&item);
            items.push_back(item);
            bytes -= items.pop_front_if(|_| is_full).as_ref().map_or(0, size);
            fits = measured.is_some() || items.len() == 1 || bytes <= UNMEASURED_BYTES.get();
            fits
        })?;
        let mut items = Vec::from(items);
        if reverse {
            items.reverse();
        }
        Ok(fits.then_some(Response::Page { revision, items, more }))
    }
}

fn key_bounds(range: &KeyRange) -> (Bound<&Bytes>, Bound<&Bytes>) {
    (Bound::Included(&range.start), range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
}
