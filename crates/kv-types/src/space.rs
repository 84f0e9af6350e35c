//! The space that each key prefix takes up.

use std::{cmp::Reverse, collections::BTreeMap, ops::AddAssign};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Consistency, KeyRange};

/// The number of single keys that are reported.
const LARGEST_KEYS: usize = 3;

/// Requests the sizes of the prefixes below one prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpaceRequest {
    /// Only keys that start with this are counted.
    pub prefix: Bytes,
    /// The number of levels below `prefix` to group by, where `/` ends a level.
    pub depth: u32,
    /// The [`SpacePage::next`] of the previous page; empty for the first.
    pub from: Bytes,
    /// The consistency level.
    pub consistency: Consistency,
}

impl SpaceRequest {
    /// Returns the keys that remain to be counted.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        let all = KeyRange::prefix(self.prefix.clone());
        KeyRange { start: all.start.max(self.from.clone()), end: all.end }
    }

    /// Returns the prefix that a key is counted under. The part after the last `/` is not a level, so sibling keys are counted
    /// together.
    #[must_use]
    pub fn group<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let below = self.prefix.len();
        let ends = key.iter().enumerate().skip(below).filter(|(_, byte)| **byte == b'/');
        let end = ends.take(self.depth as usize).last().map_or(below, |(index, _)| index + 1);
        key.get(..end).unwrap_or(key)
    }
}

/// The space of a set of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sizes {
    /// The number of live keys.
    pub keys: u64,
    /// The length of the live keys and their values.
    pub live_bytes: u64,
    /// The same of the overwritten and deleted versions that are retained.
    pub history_bytes: u64,
    /// The size of both in the engine.
    pub stored_bytes: u64,
}

impl Sizes {
    /// Orders the largest first.
    const fn rank(self) -> Reverse<u64> {
        Reverse(self.live_bytes.saturating_add(self.history_bytes))
    }
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.live_bytes = self.live_bytes.saturating_add(other.live_bytes);
        self.history_bytes = self.history_bytes.saturating_add(other.history_bytes);
        self.stored_bytes = self.stored_bytes.saturating_add(other.stored_bytes);
    }
}

/// The response to a [`SpaceRequest`]. A prefix may continue on later pages.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SpacePage {
    /// The prefixes. Their stored sizes ignore the compression of small values.
    pub prefixes: Vec<(Bytes, Sizes)>,
    /// The largest keys, with their history.
    pub largest_keys: Vec<(Bytes, Sizes)>,
    /// The key at which to continue, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The node's use of its quota, if the request covers the whole store.
    pub quota: Option<QuotaUse>,
}

/// The size of a node's data, and its limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaUse {
    /// The size that counts against the quota.
    pub used_bytes: u64,
    /// `quota.size`, or 0 for no limit.
    pub limit_bytes: u64,
}

impl QuotaUse {
    /// Scales a part of the stored sizes down, so that their `total` fits what the node has measured.
    ///
    /// Small values are compressed in blocks, so their saving is known only for the whole store.
    #[must_use]
    pub fn scale(self, part: u64, total: u64) -> u64 {
        if total <= self.used_bytes {
            return part;
        }
        let scaled = u128::from(part) * u128::from(self.used_bytes) / u128::from(total);
        u64::try_from(scaled).unwrap_or(self.used_bytes)
    }
}

/// The sum of the pages of one request.
#[derive(Debug, Default)]
pub struct SpaceSum {
    prefixes: BTreeMap<Bytes, Sizes>,
    largest_keys: Vec<(Bytes, Sizes)>,
    quota: Option<QuotaUse>,
}

/// The space by prefix.
#[derive(Debug)]
pub struct SpaceReport {
    /// The prefixes, largest first.
    pub prefixes: Vec<(Bytes, Sizes)>,
    /// Their sum.
    pub total: Sizes,
    /// The largest keys, largest first.
    pub largest_keys: Vec<(Bytes, Sizes)>,
    /// The use of the quota. What it has beyond the stored total is indexes, metadata, and space that is not reclaimed yet.
    pub quota: Option<QuotaUse>,
}

impl SpaceSum {
    /// Adds a key with all of its versions, unless none of them counts.
    pub fn add(&mut self, request: &SpaceRequest, key: &[u8], sizes: Sizes) {
        if sizes == Sizes::default() {
            return;
        }
        let prefix = request.group(key);
        match self.prefixes.get_mut(prefix) {
            Some(sum) => *sum += sizes,
            None => drop(self.prefixes.insert(Bytes::copy_from_slice(prefix), sizes)),
        }
        self.rank_key(key, sizes);
    }

    fn rank_key(&mut self, key: &[u8], sizes: Sizes) {
        let place = self.largest_keys.partition_point(|(_, it)| it.rank() <= sizes.rank());
        if place < LARGEST_KEYS {
            self.largest_keys.insert(place, (Bytes::copy_from_slice(key), sizes));
            self.largest_keys.truncate(LARGEST_KEYS);
        }
    }

    /// Adds a page, and returns the key at which to continue.
    pub fn add_page(&mut self, page: SpacePage) -> Option<Bytes> {
        for (prefix, sizes) in page.prefixes {
            *self.prefixes.entry(prefix).or_default() += sizes;
        }
        page.largest_keys.iter().for_each(|(key, sizes)| self.rank_key(key, *sizes));
        self.quota = page.quota;
        page.next
    }

    /// Removes the prefixes that are complete once a scan has reached the key `next`.
    pub fn take_complete(&mut self, next: &[u8]) -> impl Iterator<Item = (Bytes, Sizes)> {
        self.prefixes.extract_if(.., move |prefix, _| !next.starts_with(prefix))
    }

    /// Returns the number of prefixes.
    #[must_use]
    pub fn prefix_count(&self) -> usize {
        self.prefixes.len()
    }

    /// Converts the sum into a page, in key order.
    #[must_use]
    pub fn into_page(self, next: Option<Bytes>) -> SpacePage {
        let Self { prefixes, largest_keys, quota } = self;
        SpacePage { prefixes: prefixes.into_iter().collect(), largest_keys, next, quota }
    }

    /// Sorts the prefixes, and [scales](QuotaUse::scale) their stored sizes.
    #[must_use]
    pub fn finish(self) -> SpaceReport {
        let mut prefixes: Vec<_> = self.prefixes.into_iter().collect();
        let stored = total(&prefixes).stored_bytes;
        if let Some(quota) = self.quota {
            for (_, sizes) in &mut prefixes {
                sizes.stored_bytes = quota.scale(sizes.stored_bytes, stored);
            }
        }
        // The sort is stable, so prefixes of equal size stay in key order.
        prefixes.sort_by_key(|(_, it)| it.rank());
        SpaceReport {
            total: total(&prefixes),
            prefixes,
            largest_keys: self.largest_keys,
            quota: self.quota,
        }
    }
}

fn total(prefixes: &[(Bytes, Sizes)]) -> Sizes {
    let mut total = Sizes::default();
    prefixes.iter().for_each(|(_, sizes)| total += *sizes);
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_keys_by_depth() {
        let counted = |key: &'static str, prefix: &'static str, depth| {
            let (prefix, consistency) = (prefix.into(), Consistency::Linearizable);
            let request = SpaceRequest { prefix, depth, from: Bytes::new(), consistency };
            String::from_utf8(request.group(key.as_bytes()).to_vec()).unwrap()
        };
        assert_eq!(counted("city/NL/1", "", 1), "city/");
        assert_eq!(counted("city/NL/1", "", 2), "city/NL/");
        assert_eq!(counted("city/NL/1", "", 9), "city/NL/");
        assert_eq!(counted("city/NL/1", "city/", 1), "city/NL/");
        assert_eq!(counted("city/NL/1", "ci", 1), "city/", "a prefix may end anywhere");
        assert_eq!(counted("mode", "", 1), "", "a top-level key");
        assert_eq!(counted("mode", "mo", 1), "mo");
    }

    #[test]
    fn stored_sizes_shrink_to_the_measured_size_but_never_grow() {
        for (used_bytes, expected) in [(200, [150, 50]), (400, [300, 100]), (9_000, [300, 100])] {
            let sizes =
                |bytes| Sizes { history_bytes: bytes, stored_bytes: bytes, ..Sizes::default() };
            let mut sum = SpaceSum::default();
            for (prefix, bytes) in [("a/", 100), ("b/", 100), ("b/", 200)] {
                let quota = Some(QuotaUse { used_bytes, limit_bytes: 0 });
                sum.add_page(SpacePage {
                    prefixes: vec![(prefix.into(), sizes(bytes))],
                    quota,
                    ..SpacePage::default()
                });
            }
            let stored =
                Vec::from_iter(sum.finish().prefixes.iter().map(|(_, it)| it.stored_bytes));
            assert_eq!(stored, expected);
        }
    }
}
