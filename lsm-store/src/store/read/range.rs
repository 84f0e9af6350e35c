//! [`Range`]: a scan as a double-ended iterator.

use std::fmt;
use std::iter::FusedIterator;
use std::ops::{Bound, RangeBounds};

use bytes::{Buf as _, Bytes};
use lsm_table::error::Result;
use lsm_table::types::PartitionId;

use super::iter::Iter;
use super::view::View;

/// The keys and values of a range, in key order, as of one moment. It ends after an error.
///
/// Until it ends, it keeps the versions and files that it reads, so do not hold it for long.
#[must_use = "iterators are lazy"]
pub struct Range(Option<Scan>);

struct Scan {
    view: View,
    partition: PartitionId,
    /// The keys that neither end has passed.
    remaining: (Bound<Bytes>, Bound<Bytes>),
    /// Each end has its own cursor, because reversing one takes a seek. Most scans create only one.
    front: Option<Iter>,
    back: Option<Iter>,
    /// The number of leading bytes that are removed from each key.
    prefix_len: usize,
}

#[derive(Clone, Copy)]
enum End {
    Front,
    Back,
}

impl View {
    /// Returns the entries of a partition whose keys are in `range`. A range that ends before its start is empty.
    pub fn range<K: AsRef<[u8]>>(
        &self,
        partition: PartitionId,
        range: impl RangeBounds<K>,
    ) -> Range {
        let copy = |key: &K| Bytes::copy_from_slice(key.as_ref());
        let remaining = (range.start_bound().map(copy), range.end_bound().map(copy));
        let view = self.clone();
        Range(Some(Scan { view, partition, remaining, front: None, back: None, prefix_len: 0 }))
    }

    /// Returns the entries of a partition whose keys start with `prefix`.
    pub fn prefix(&self, partition: PartitionId, prefix: impl AsRef<[u8]>) -> Range {
        let prefix = prefix.as_ref();
        self.range(partition, (Bound::Included(prefix.to_vec()), end_of_prefix(prefix)))
    }
}

/// Returns the upper bound of the keys that start with `prefix`.
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Bound<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Bound::Excluded(end);
        }
    }
    Bound::Unbounded
}

impl Scan {
    fn pop(&mut self, end: End) -> Result<Option<(Bytes, Bytes)>> {
        let (lower, upper) = &self.remaining;
        let bounds = (lower.as_ref().map(|it| &**it), upper.as_ref().map(|it| &**it));
        let slot = match end {
            End::Front => &mut self.front,
            End::Back => &mut self.back,
        };
        let cursor = match slot {
            Some(cursor) => cursor,
            None => slot.insert(self.view.iter(self.partition, bounds.0, bounds.1)?),
        };
        let has_moved = match end {
            End::Front => cursor.next()?,
            End::Back => cursor.prev()?,
        };
        if !has_moved || !RangeBounds::<&[u8]>::contains(&bounds, &cursor.key()) {
            return Ok(None);
        }
        let mut key = Bytes::copy_from_slice(cursor.key());
        match end {
            End::Front => self.remaining.0 = Bound::Excluded(key.clone()),
            End::Back => self.remaining.1 = Bound::Excluded(key.clone()),
        }
        key.advance(self.prefix_len);
        Ok(Some((key, cursor.value_bytes())))
    }
}

impl Range {
    /// Removes a prefix that all keys of the range have.
    pub(crate) fn without_prefix(self, prefix_len: usize) -> Self {
        Self(self.0.map(|scan| Scan { prefix_len, ..scan }))
    }

    fn pop(&mut self, end: End) -> Option<Result<(Bytes, Bytes)>> {
        let entry = self.0.as_mut()?.pop(end).transpose();
        if !matches!(entry, Some(Ok(_))) {
            self.0 = None;
        }
        entry
    }
}

impl Iterator for Range {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.pop(End::Front)
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.pop(End::Back)
    }
}

impl FusedIterator for Range {}

/// Omits the bounds, which are user data.
impl fmt::Debug for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Range").field("has_ended", &self.0.is_none()).finish()
    }
}
