//! A cache of key counts for paginated listings.
//!
//! Every page reports the number of keys in its range, and the range of the next page starts where the previous page
//! ended. Caching the number of remaining keys lets a listing count each key only once.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, Revision, Threshold};
use parking_lot::Mutex;

/// The maximum number of concurrent listings whose counts are cached.
const COUNTS_MAX: Threshold = Threshold::new("cached counts", 1_000);

#[derive(Debug)]
struct Count {
    range: KeyRange,
    revision: Revision,
    keys: u64,
}

/// The most recent counts, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CountCache(Mutex<VecDeque<Count>>);

impl CountCache {
    pub(crate) fn insert(&self, range: KeyRange, revision: Revision, keys: u64) {
        let mut counts = self.0.lock();
        // A listing needs only its latest count.
        counts.retain(|it| it.revision != revision || it.range.end != range.end);
        if counts.len() == COUNTS_MAX.get() {
            counts.pop_front();
        }
        counts.push_back(Count { range, revision, keys });
    }

    /// Returns the number of keys after a page that was read from `start`, if a cached count determines it.
    pub(crate) fn count_after(
        &self,
        page: &[KeyValue],
        (start, end): (&Bytes, Option<&Bytes>),
        revision: Revision,
    ) -> Option<u64> {
        let counts = self.0.lock();
        let is_known = |it: &&Count| {
            it.revision == revision && it.range.end.as_ref() == end && it.range.start >= *start
        };
        let known = counts.iter().rev().find(is_known)?;
        let counted = page.iter().rev().take_while(|it| it.key >= known.range.start).count();
        // If the page ends before the counted range, the keys in between are unknown.
        let reaches = page.last().is_some_and(|last| last.key >= known.range.start);
        known.keys.checked_sub(counted as u64).filter(|_| reaches)
    }
}

#[cfg(test)]
mod tests {
    use kv_types::LeaseId;

    use super::*;

    #[test]
    fn count_applies_only_to_its_listing() {
        let counts = CountCache::default();
        let range = |start: &'static str, end: Option<&'static str>| KeyRange {
            start: start.into(),
            end: end.map(Bytes::from),
        };
        let page = |keys: [&'static str; 2]| {
            keys.map(|key| KeyValue {
                key: key.into(),
                value: Bytes::new(),
                create_revision: Revision(1),
                mod_revision: Revision(1),
                version: 1,
                lease: LeaseId::NONE,
            })
        };
        let count_after = |keys, start: &'static str, end: Option<&'static str>, revision| {
            let end = end.map(Bytes::from);
            counts.count_after(&page(keys), (&start.into(), end.as_ref()), revision)
        };
        counts.insert(range("c", Some("z")), Revision(5), 10);
        assert_eq!(count_after(["c", "d"], "c", Some("z"), Revision(5)), Some(8));
        assert_eq!(
            count_after(["b", "c"], "a", Some("z"), Revision(5)),
            Some(9),
            "overlapping page"
        );
        assert_eq!(
            count_after(["a", "b"], "a", Some("z"), Revision(5)),
            None,
            "there may be more before c"
        );
        assert_eq!(
            count_after(["d", "e"], "d", Some("z"), Revision(5)),
            None,
            "there may be more after c"
        );
        assert_eq!(
            count_after(["c", "d"], "c", Some("z"), Revision(6)),
            None,
            "different revision"
        );
        assert_eq!(count_after(["c", "d"], "c", None, Revision(5)), None, "different end");
        counts.insert(range("f", Some("z")), Revision(5), 3);
        assert_eq!(
            count_after(["c", "d"], "c", Some("z"), Revision(5)),
            None,
            "superseded by a later count"
        );
        for revision in 6..=(6 + COUNTS_MAX.get() as u64) {
            counts.insert(range("a", None), Revision(revision), 1);
        }
        assert_eq!(counts.0.lock().len(), COUNTS_MAX.get());
    }
}
