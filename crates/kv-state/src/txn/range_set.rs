//! [`RangeSet`]: a set of disjoint key ranges.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use kv_types::KeyRange;

use crate::keys::successor;

/// Maps the start of each range to its end, which is `None` if it is unbounded.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RangeSet(BTreeMap<Bytes, Option<Bytes>>);

impl RangeSet {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.end_at(key).is_some()
    }

    /// Returns the end of the range that contains `key`.
    fn end_at(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        let (_start, end) = before.into_iter().next_back()?;
        end.as_ref().is_none_or(|end| *key < **end).then_some(end)
    }

    /// Adds a range, and returns the parts of it that were not yet covered.
    pub(crate) fn add(&mut self, range: &KeyRange) -> Vec<KeyRange> {
        let parts = self.uncovered(range);
        self.0.extend(parts.iter().map(|part| (part.start.clone(), part.end.clone())));
        parts
    }

    /// Returns the parts of a range that are not covered.
    pub(crate) fn uncovered(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut parts = Vec::new();
        let mut start = range.start.clone();
        while range.end.as_ref().is_none_or(|end| start < *end) {
            let end = match self.end_at(&start) {
                Some(end) => end.clone(),
                None => {
                    let after = (Bound::Excluded(&*start), Bound::Unbounded);
                    let next = self.0.range::<[u8], _>(after).next().map(|(next, _)| next.clone());
                    let end = next.into_iter().chain(range.end.clone()).min();
                    parts.push(KeyRange { start, end: end.clone() });
                    end
                }
            };
            let Some(end) = end else { break };
            start = end;
        }
        parts
    }
}

/// Splits a range around some of its keys, which must be sorted.
pub(crate) fn without_keys<'a>(
    range: KeyRange,
    keys: impl Iterator<Item = &'a Bytes>,
) -> Vec<KeyRange> {
    let (mut parts, mut start) = (Vec::new(), range.start);
    for key in keys {
        if start < *key {
            parts.push(KeyRange { start, end: Some(key.clone()) });
        }
        start = successor(key);
    }
    if range.end.as_ref().is_none_or(|end| start < *end) {
        parts.push(KeyRange { start, end: range.end });
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: Option<&'static str>) -> KeyRange {
        KeyRange { start: start.into(), end: end.map(Bytes::from) }
    }

    #[test]
    fn add_returns_uncovered_parts() {
        let mut spans = RangeSet::default();
        assert_eq!(spans.add(&range("c", Some("e"))), [range("c", Some("e"))]);
        assert_eq!(spans.add(&range("g", Some("h"))), [range("g", Some("h"))]);
        let parts = [range("a", Some("c")), range("e", Some("g"))];
        assert_eq!(spans.add(&range("a", Some("h"))), parts);
        assert_eq!(spans.add(&range("d", None)), [range("h", None)]);
        assert_eq!(spans.add(&range("", None)), [range("", Some("a"))]);
        assert_eq!(spans.add(&range("b", Some("a"))), [], "a range without keys");
    }

    #[test]
    fn end_is_exclusive() {
        let mut spans = RangeSet::default();
        spans.add(&range("c", Some("e")));
        assert_eq!(
            ["b", "c", "d\0", "e"].map(|key| spans.contains(key.as_bytes())),
            [false, true, true, false]
        );
    }

    #[test]
    fn range_splits_around_keys() {
        let keys = [Bytes::from("a"), Bytes::from("a\0"), Bytes::from("c")];
        let left = without_keys(range("a", Some("d")), keys.iter());
        assert_eq!(left, [range("a\0\0", Some("c")), range("c\0", Some("d"))]);
        assert_eq!(without_keys(range("a", Some("a\0")), keys.iter().take(1)), []);
    }
}
