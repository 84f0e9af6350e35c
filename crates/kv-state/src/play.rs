//! [`Play`]: what a transaction in order comes to, operation by operation, before any of it is written.
//!
//! A key has one version in a revision. So what an operation does to a key can only be written once it is known that no
//! later one does something else to it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, OrderedRead, Projection, Response, Update, only};

use crate::{
    ApplyError,
    limits::TRANSACTION_BYTES_MAX,
    reader::bounds,
    row::{Row, RowHeader},
    spans::Spans,
    transaction::{self, Before},
};

/// A key that an operation has named.
#[derive(Debug)]
pub(crate) struct Named {
    /// What it had before the transaction, but for its value.
    pub(crate) before: Option<Row>,
    pub(crate) now: Option<Row>,
}

/// The state within a transaction: the one before it, which each call is given, and what has been done since.
#[derive(Debug)]
pub(crate) struct Play {
    /// The store's, as the next operation sees it.
    pub(crate) revision: u64,
    /// That of the transaction, if it writes.
    own: u64,
    pub(crate) named: BTreeMap<Bytes, Named>,
    removed: Spans,
    /// The ranges that were removed, in that order, and how many of their keys the transaction names.
    pub(crate) removals: Vec<(KeyRange, u64)>,
    /// How many puts there were.
    puts: u64,
    /// Bytes of values that were kept.
    kept_bytes: usize,
}

/// Why an operation cannot be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Undone {
    /// It keeps something of a key that does not exist.
    NoKey,
    /// The values that are kept are too large together.
    TooLarge { bytes: usize },
}

impl Play {
    /// Of a transaction on a store at this revision.
    pub(crate) fn new(revision: u64) -> Self {
        Self {
            revision,
            own: revision + 1,
            named: BTreeMap::new(),
            removed: Spans::default(),
            removals: Vec::new(),
            puts: 0,
            kept_bytes: 0,
        }
    }

    /// Something was written.
    pub(crate) const fn write(&mut self) {
        self.revision = self.own;
    }

    pub(crate) const fn has_written(&self) -> bool {
        self.revision == self.own
    }

    /// Takes a key out, as it is now.
    fn take(&mut self, before: &impl Before, key: &Bytes) -> Result<Option<Row>, ApplyError> {
        if let Some(named) = self.named.get_mut(key) {
            return Ok(named.now.take());
        }
        let found = transaction::row(before, key)?;
        let header_only = found.as_ref().map(|row| Row { value: Bytes::new(), ..row.clone() });
        self.named.insert(key.clone(), Named { before: header_only, now: None });
        if found.is_none() || !self.removed.contains(key) {
            return Ok(found);
        }
        let removal = self.removals.iter_mut().find(|(range, _named)| range_contains(range, key));
        if let Some((_range, named)) = removal {
            *named += 1;
        }
        Ok(None)
    }

    /// Returns what the key had.
    pub(crate) fn put(
        &mut self,
        before: &impl Before,
        update: &Update,
    ) -> Result<Result<Option<Row>, Undone>, ApplyError> {
        let previous = self.take(before, &update.key)?;
        let kept = previous.as_ref().filter(|_| update.keep_value || update.keep_lease);
        if kept.is_none() && (update.keep_value || update.keep_lease) {
            return Ok(Err(Undone::NoKey));
        }
        let value = kept.filter(|_| update.keep_value).map(|row| row.value.clone());
        self.kept_bytes += value.as_ref().map_or(0, Bytes::len);
        if self.kept_bytes > TRANSACTION_BYTES_MAX {
            return Ok(Err(Undone::TooLarge { bytes: self.kept_bytes }));
        }
        let lease = kept.filter(|_| update.keep_lease).map(|row| row.header.lease);
        let lease = lease.unwrap_or(update.lease);
        let header = RowHeader::after(previous.as_ref(), self.own, lease, self.puts);
        let value = value.unwrap_or_else(|| update.value.clone());
        let now = Some(Row { header, mod_revision: self.own, value });
        self.puts += 1;
        self.write();
        if let Some(named) = self.named.get_mut(&update.key) {
            named.now = now;
        }
        Ok(Ok(previous))
    }

    /// Removes one key. Returns whether it was there.
    pub(crate) fn remove(&mut self, before: &impl Before, key: &Bytes) -> Result<bool, ApplyError> {
        let was_there = self.take(before, key)?.is_some();
        if was_there {
            self.write();
        }
        Ok(was_there)
    }

    /// Removes a range. How many keys it has is not known here, but for those that are named.
    pub(crate) fn remove_range(&mut self, range: &KeyRange) {
        if is_empty(range) {
            return self.removals.push((range.clone(), 0));
        }
        self.removed.add(range);
        let named = self.named.range_mut::<[u8], _>(bounds(range));
        let count = named.filter_map(|(_key, named)| named.now.take()).count() as u64;
        self.removals.push((range.clone(), count));
        if count > 0 {
            self.write();
        }
    }

    /// Goes through the keys of a range, as they are now, until `each` says that it has seen enough.
    fn walk(
        &self,
        before: &impl Before,
        range: &KeyRange,
        mut each: impl FnMut(&[u8], &Row) -> bool,
    ) -> Result<(), ApplyError> {
        if is_empty(range) {
            return Ok(());
        }
        let named = self.named.range::<[u8], _>(bounds(range));
        let mut named = named.filter_map(|(key, it)| Some((key, it.now.as_ref()?))).peekable();
        let mut goes_on = true;
        transaction::rows(before, range, |key, row| {
            while goes_on && let Some((own, now)) = named.next_if(|(own, _now)| ***own < *key) {
                goes_on = each(own, now);
            }
            if goes_on && !self.named.contains_key(key) && !self.removed.contains(key) {
                goes_on = each(key, &row);
            }
            goes_on
        })?;
        while goes_on && let Some((own, now)) = named.next() {
            goes_on = each(own, now);
        }
        Ok(())
    }

    /// How many keys a range has now.
    pub(crate) fn count(&self, before: &impl Before, range: &KeyRange) -> Result<u64, ApplyError> {
        let mut count = 0;
        self.walk(before, range, |_key, _row| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// What a range had at a revision before the transaction.
    pub(crate) fn read_past(
        &self,
        past: &impl Before,
        read: &OrderedRead,
    ) -> Result<Response, ApplyError> {
        Self::new(self.revision).read(past, read)
    }

    /// What a range has now; more than an answer may have is not read to the end.
    pub(crate) fn read(
        &self,
        before: &impl Before,
        read: &OrderedRead,
    ) -> Result<Response, ApplyError> {
        let OrderedRead { range, limit, reverse, projection, .. } = read;
        let (revision, limit) = (self.revision, limit.unwrap_or(u64::MAX));
        if *projection == Projection::Count {
            let count = self.count(before, range)?.min(limit);
            return Ok(Response::Count { revision, count });
        }
        let (mut items, mut bytes, mut more) = (VecDeque::<KeyValue>::new(), 0, false);
        self.walk(before, range, |key, row| {
            let is_full = items.len() as u64 >= limit;
            more |= is_full;
            if is_full && !reverse {
                return false;
            }
            let mut item = row.key_value(Bytes::copy_from_slice(key));
            if *projection == Projection::KeysOnly {
                item.value = Bytes::new();
            }
            bytes += item.key.len() + item.value.len();
            items.push_back(item);
            if is_full && let Some(first) = items.pop_front() {
                bytes -= first.key.len() + first.value.len();
            }
            bytes <= TRANSACTION_BYTES_MAX
        })?;
        let mut items = Vec::from(items);
        if *reverse {
            items.reverse();
        }
        Ok(Response::Page { revision, items, more })
    }
}

fn range_contains(range: &KeyRange, key: &Bytes) -> bool {
    *key >= range.start && range.end.as_ref().is_none_or(|end| key < end)
}

fn is_empty(range: &KeyRange) -> bool {
    range.end.as_ref().is_some_and(|end| *end <= range.start)
}

/// The key of a range that has no other.
pub(crate) fn only_key(range: &KeyRange) -> Option<&Bytes> {
    (!range.start.is_empty() && *range == only(&range.start)).then_some(&range.start)
}
