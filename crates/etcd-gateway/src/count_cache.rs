//! How many keys ranges had, for listings in pages.
//!
//! Every page says how many keys its range has, and the range of the next one begins where the last one ended. So what is behind a
//! page was counted with it, and a listing counts each key once.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_rpc::{KeyRange, KeyValue};

/// Listings under way at a time whose counts are remembered.
const COUNTS_MAX: usize = 1_000;

#[derive(Debug)]
struct Count {
    range: KeyRange,
    revision: u64,
    keys: u64,
}

/// The last ones, the newest last.
#[derive(Debug, Default)]
pub(crate) struct Counts(Mutex<VecDeque<Count>>);

impl Counts {
    pub(crate) fn note(&self, range: KeyRange, revision: u64, keys: u64) {
        let mut counts = self.0.lock();
        // A listing needs the last of its counts alone.
        counts.retain(|it| it.revision != revision || it.range.end != range.end);
        if counts.len() == COUNTS_MAX {
            counts.pop_front();
        }
        counts.push_back(Count { range, revision, keys });
    }

    /// How many keys there are behind a page that began with `start`, if it is known.
    pub(crate) fn behind(
        &self,
        page: &[KeyValue],
        (start, end): (&Bytes, Option<&Bytes>),
        revision: u64,
    ) -> Option<u64> {
        let counts = self.0.lock();
        let is_known = |it: &&Count| {
            it.revision == revision && it.range.end.as_ref() == end && it.range.start >= *start
        };
        let known = counts.iter().rev().find(is_known)?;
        let counted = page.iter().rev().take_while(|it| it.key >= known.range.start).count();
        // Otherwise the page ends before what was counted.
        let reaches = page.last().is_some_and(|last| last.key >= known.range.start);
        known.keys.checked_sub(counted as u64).filter(|_| reaches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_used_for_the_pages_of_its_listing_and_for_nothing_else() {
        let counts = Counts::default();
        let range = |start: &'static str, end: Option<&'static str>| KeyRange {
            start: start.into(),
            end: end.map(Bytes::from),
        };
        let page = |keys: [&'static str; 2]| {
            keys.map(|key| KeyValue {
                key: key.into(),
                value: Bytes::new(),
                create_revision: 1,
                mod_revision: 1,
                version: 1,
                lease: 0,
            })
        };
        let behind = |keys, start: &'static str, end: Option<&'static str>, revision| {
            let end = end.map(Bytes::from);
            counts.behind(&page(keys), (&start.into(), end.as_ref()), revision)
        };
        counts.note(range("c", Some("z")), 5, 10);
        assert_eq!(behind(["c", "d"], "c", Some("z"), 5), Some(8));
        assert_eq!(behind(["b", "c"], "a", Some("z"), 5), Some(9), "it overlaps");
        assert_eq!(behind(["a", "b"], "a", Some("z"), 5), None, "there may be more before c");
        assert_eq!(behind(["d", "e"], "d", Some("z"), 5), None, "there may be more behind c");
        assert_eq!(behind(["c", "d"], "c", Some("z"), 6), None, "another time");
        assert_eq!(behind(["c", "d"], "c", None, 5), None, "another end");
        counts.note(range("f", Some("z")), 5, 3);
        assert_eq!(behind(["c", "d"], "c", Some("z"), 5), None, "the listing is further");
        for revision in 6..=(6 + COUNTS_MAX as u64) {
            counts.note(range("a", None), revision, 1);
        }
        assert_eq!(counts.0.lock().len(), COUNTS_MAX);
    }
}
