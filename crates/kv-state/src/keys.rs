//! Helpers for keys and key ranges.

use std::ops::Bound;

use bytes::Bytes;
use kv_types::KeyRange;

/// Returns the smallest key after `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Converts a range to the engine's bounds. An empty or inverted range selects nothing.
pub(crate) fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let lower = match range.start.is_empty() {
        true => Bound::Unbounded,
        false => Bound::Included(&*range.start),
    };
    let upper = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    (lower, upper)
}

/// Returns whether any of `ranges` contains `key`.
#[inline]
pub fn matches(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges.iter().any(|range| range.contains(key))
}
