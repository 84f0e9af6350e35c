//! [`Census`]: the number of keys by segment of the key space, so that a count need not visit each key.
//!
//! The engine cannot keep these numbers: it does not know whether a put creates its key. The applier does, and reports each
//! creation and deletion before readers can see it. A reader undoes those that are newer than its view, scans what no known
//! segment covers, and contributes what it has found.
//!
//! The census is only a cache. It is not replicated, and knows nothing after a restart.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::Bytes;
use kv_types::{KeyRange, Revision, Threshold};

/// The limit on the memory of the segments, above which neighbours are merged.
const SEGMENTS_BYTES_MAX: Threshold = Threshold::new("census segments", 4 << 20).at_least(256);
/// The limit on the memory of the log. A count at a revision before the log scans its whole range.
const LOG_BYTES_MAX: Threshold = Threshold::new("census log", 256 << 10).at_least(256);
/// The memory of a segment or a logged change, beyond its key.
const OVERHEAD_BYTES: usize = 56;

/// The number of keys by segment. It reflects every write that has been applied, published or not.
#[derive(Debug)]
pub(crate) struct Census {
    /// Sorted. Each ends where the next starts, and together they cover all keys.
    segments: Vec<Segment>,
    segments_bytes: usize,
    /// Sorted by revision.
    log: VecDeque<Change>,
    log_bytes: usize,
    /// The log has all changes after this revision.
    complete_after: Revision,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) start: Bytes,
    /// `None` until a reader has counted them.
    pub(crate) keys: Option<u64>,
}

#[derive(Debug)]
struct Change {
    revision: Revision,
    key: Box<[u8]>,
    added: Added,
}

/// The number of keys that writes have added, or `None` if that is unknown.
type Added = Option<i64>;

/// What the census knows about a range.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Survey {
    /// The number of keys outside the gaps.
    pub(crate) keys: u64,
    pub(crate) gaps: Vec<KeyRange>,
}

impl Segment {
    const fn unknown(start: Bytes) -> Self {
        Self { start, keys: None }
    }

    fn add(&mut self, added: Added) {
        self.keys = self.keys.zip(added).and_then(|(keys, added)| keys.checked_add_signed(added));
    }
}

fn bytes_of(segments: &[Segment]) -> usize {
    segments.iter().map(|it| OVERHEAD_BYTES + it.start.len()).sum()
}

impl Census {
    /// Creates the census of a store at `revision`.
    pub(crate) fn new(revision: Revision) -> Self {
        Self {
            segments: vec![Segment::unknown(Bytes::new())],
            segments_bytes: OVERHEAD_BYTES,
            log: VecDeque::new(),
            log_bytes: 0,
            complete_after: revision,
        }
    }

    /// Forgets all counts, and from now on ignores views up to `revision`.
    pub(crate) fn reset(&mut self, revision: Revision) {
        *self = Self::new(self.complete_after.max(revision + 1));
    }

    /// Records a write that has added 1 or -1 keys, or an unknown number.
    pub(crate) fn record(&mut self, revision: Revision, key: &[u8], added: Added) {
        let at = self.index_of(key);
        self.segments[at].add(added);
        self.log_bytes += OVERHEAD_BYTES + key.len();
        self.log.push_back(Change { revision, key: key.into(), added });
        while self.log_bytes > LOG_BYTES_MAX.get()
            && let Some(oldest) = self.log.pop_front()
        {
            self.log_bytes -= OVERHEAD_BYTES + oldest.key.len();
            self.complete_after = self.complete_after.max(oldest.revision);
        }
    }

    /// Returns the number of keys that a range had at a revision, except for the parts that must be scanned.
    pub(crate) fn survey(&self, range: &KeyRange, revision: Revision) -> Survey {
        let within = self.within(range);
        if within.is_empty() || revision < self.complete_after {
            return Survey { keys: 0, gaps: vec![range.clone()] };
        }
        let mut added = self.added_after(revision, range);
        let mut survey = Survey { keys: 0, gaps: Vec::new() };
        // The start of the gap that the next known segment ends.
        let mut gap = Some(&range.start).filter(|it| self.segments[within.start].start != *it);
        for (at, Segment { start, keys }) in within.clone().zip(&self.segments[within.clone()]) {
            let added = added.remove(&at).unwrap_or(Some(0));
            match keys.zip(added).and_then(|(keys, added)| keys.checked_add_signed(-added)) {
                Some(keys) => {
                    survey.keys += keys;
                    let until_here =
                        |gap: &Bytes| KeyRange { start: gap.clone(), end: Some(start.clone()) };
                    survey.gaps.extend(gap.take().map(until_here));
                }
                None => gap = gap.or(Some(start)),
            }
        }
        let rest = self.segments.get(within.end).map(|it| &it.start);
        if let Some(start) = gap.or(rest.filter(|it| range.end.as_ref() != Some(*it))) {
            survey.gaps.push(KeyRange { start: start.clone(), end: range.end.clone() });
        }
        survey
    }

    /// Replaces a range by the `counted` segments that it had at a revision. The last of them ends at `end`.
    pub(crate) fn learn(
        &mut self,
        mut counted: Vec<Segment>,
        end: Option<Bytes>,
        revision: Revision,
    ) {
        let Some(first) = counted.first().filter(|_| revision >= self.complete_after) else {
            return;
        };
        let range = KeyRange { start: first.start.clone(), end };
        let from = self.position_of(&range.start);
        let to = range.end.as_ref().map_or(self.segments.len(), |end| self.position_of(end));
        // What remains of a segment that is cut has an unknown share of its keys.
        if !self.starts_at(from, &range.start) {
            self.segments[from - 1].keys = None;
        }
        let learned = from..from + counted.len();
        counted
            .extend(range.end.clone().filter(|end| !self.starts_at(to, end)).map(Segment::unknown));
        self.segments_bytes += bytes_of(&counted);
        self.segments_bytes -= bytes_of(&self.segments[from..to]);
        self.segments.splice(from..to, counted);
        for (&at, &added) in self.added_after(revision, &range).range(learned) {
            self.segments[at].add(added);
        }
        while self.segments_bytes > SEGMENTS_BYTES_MAX.get() {
            self.merge_pairs();
        }
    }

    /// Halves the number of segments. A count that starts or ends in a large one splits it again.
    fn merge_pairs(&mut self) {
        let merged = self.segments.chunks(2).map(|pair| Segment {
            start: pair[0].start.clone(),
            keys: pair.iter().map(|it| it.keys).sum(),
        });
        self.segments = merged.collect();
        self.segments_bytes = bytes_of(&self.segments);
    }

    /// Sums the changes to a range after a revision, by the index of their segment.
    fn added_after(&self, revision: Revision, range: &KeyRange) -> BTreeMap<usize, Added> {
        let mut sums = BTreeMap::new();
        let later = self.log.iter().rev().take_while(|it| it.revision > revision);
        for change in later.filter(|it| range.contains(&it.key)) {
            let sum: &mut Added = sums.entry(self.index_of(&change.key)).or_insert(Some(0));
            *sum = sum.zip(change.added).map(|(sum, added)| sum + added);
        }
        sums
    }

    /// Returns the segments that lie entirely within a range.
    fn within(&self, range: &KeyRange) -> Range<usize> {
        let to = range.end.as_ref().map_or(self.segments.len(), |end| self.index_of(end));
        self.position_of(&range.start)..to
    }

    /// Returns the segment that contains a key.
    fn index_of(&self, key: &[u8]) -> usize {
        self.segments.partition_point(|it| *it.start <= *key) - 1
    }

    /// Returns the number of segments that start before a key.
    fn position_of(&self, key: &[u8]) -> usize {
        self.segments.partition_point(|it| *it.start < *key)
    }

    fn starts_at(&self, at: usize, key: &Bytes) -> bool {
        self.segments.get(at).is_some_and(|it| it.start == *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    fn segments(counted: &[(&'static str, u64)]) -> Vec<Segment> {
        counted
            .iter()
            .map(|&(start, keys)| Segment { start: start.into(), keys: Some(keys) })
            .collect()
    }

    #[test]
    fn survey_undoes_later_changes_and_leaves_the_edges_to_a_scan() {
        let mut census = Census::new(Revision(1));
        census.record(Revision(2), b"c1", Some(1));
        census.learn(segments(&[("b", 10), ("c", 20), ("d", 30)]), Some("e".into()), Revision(1));
        census.record(Revision(3), b"b1", Some(-1));
        census.record(Revision(4), b"c2", None);
        for (range, revision, keys, gaps) in [
            (range("b", "e"), 4, 39, vec![range("c", "d")]),
            (range("b", "e"), 2, 40, vec![range("c", "d")]),
            (range("a", "f"), 4, 39, vec![range("a", "b"), range("c", "d"), range("e", "f")]),
            (range("b1", "d1"), 4, 0, vec![range("b1", "d1")]),
            (range("b1", "b2"), 4, 0, vec![range("b1", "b2")]),
        ] {
            assert_eq!(
                census.survey(&range, Revision(revision)),
                Survey { keys, gaps },
                "{range:?} at {revision}"
            );
        }
        census.learn(segments(&[("c", 21)]), Some("d".into()), Revision(4));
        assert_eq!(
            census.survey(&range("b", "e"), Revision(4)),
            Survey { keys: 60, gaps: Vec::new() }
        );
        assert_eq!(census.survey(&range("b", "e"), Revision(3)).gaps, [range("c", "d")]);
    }

    #[test]
    fn views_before_the_log_neither_use_nor_change_the_census() {
        let mut census = Census::new(Revision(1));
        census.learn(segments(&[("a", 0)]), Some("b".into()), Revision(1));
        let last = LOG_BYTES_MAX.get() as u64;
        (2..=last).for_each(|revision| census.record(Revision(revision), b"a", Some(1)));
        assert!(census.log.len() * OVERHEAD_BYTES <= LOG_BYTES_MAX.get());
        census.learn(segments(&[("a", 1)]), Some("b".into()), Revision(2));
        let oldest = census.complete_after;
        assert_eq!(census.survey(&range("a", "b"), oldest - 1).gaps, [range("a", "b")]);
        assert_eq!(
            census.survey(&range("a", "b"), oldest),
            Survey { keys: oldest.0 - 1, gaps: Vec::new() }
        );
    }

    #[test]
    fn segments_merge_at_the_limit_and_keep_their_total() {
        let mut census = Census::new(Revision(1));
        let start = |at: u32| Bytes::from(at.to_be_bytes().repeat(usize::from(at > 0) * 250));
        let counted = (0..10_000).map(|at| Segment { start: start(at), keys: Some(3) });
        census.learn(counted.collect(), None, Revision(1));
        assert!(bytes_of(&census.segments) <= SEGMENTS_BYTES_MAX.get());
        assert_eq!(census.segments.len(), 2_500);
        assert_eq!(
            census.survey(&KeyRange::prefix(""), Revision(1)),
            Survey { keys: 30_000, gaps: Vec::new() }
        );
    }
}
