//! Tracks the size of the log after any index, which determines how much of it is compacted.
//!
//! The running total is sampled at intervals, so a few hundred marks suffice instead of one number per entry. Between
//! two marks the size is rounded up, by at most their distance.

use alloc::collections::VecDeque;

use crate::LogIndex;

/// The number of marks for a recovered log, of which only the total size is known.
const RECOVERED_MARKS: u64 = 64;

/// The running total of bytes in the log, marked at some indexes.
#[derive(Debug)]
pub(crate) struct Sizes {
    /// Pairs of an index and the total before it, both ascending.
    marks: VecDeque<(LogIndex, u64)>,
    total: u64,
    /// Bytes between two marks.
    mark_interval: u64,
}

impl Sizes {
    /// Creates the marks for a log from `base` to `last` whose `bytes` are assumed to be spread evenly.
    pub(crate) fn new(base: LogIndex, last: LogIndex, bytes: u64, mark_interval: u64) -> Self {
        let entries = last.0 - base.0;
        let marks = RECOVERED_MARKS.min(entries);
        let part = |of: u64, mark: u64| {
            let part = u128::from(of) * u128::from(mark) / u128::from(marks);
            u64::try_from(part).unwrap_or(of)
        };
        let at = |mark| (LogIndex(base.0 + 1 + part(entries, mark)), part(bytes, mark));
        Self {
            marks: (0..marks).map(at).collect(),
            total: bytes,
            mark_interval: mark_interval.max(1),
        }
    }

    /// Records an append of `bytes` starting at index `first`.
    pub(crate) fn appended(&mut self, first: LogIndex, bytes: usize) {
        if self.marks.back().is_none_or(|&(_, before)| self.total - before >= self.mark_interval) {
            self.marks.push_back((first, self.total));
        }
        self.total += bytes as u64;
    }

    /// Records the removal of the entries at and after `from`.
    pub(crate) fn truncated(&mut self, from: LogIndex) {
        while let Some(&(first, before)) = self.marks.back()
            && first >= from
        {
            self.total = before;
            self.marks.pop_back();
        }
    }

    /// Records the removal of the entries up to `base`.
    pub(crate) fn compacted(&mut self, base: LogIndex) {
        while self.marks.get(1).is_some_and(|&(next, _)| next <= base.next()) {
            self.marks.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.marks.clear();
        self.total = 0;
    }

    /// Returns the size of the entries after `index`, rounded up.
    pub(crate) fn above(&self, index: LogIndex) -> u64 {
        let later = self.marks.partition_point(|&(first, _)| first <= index.next());
        let mark = self.marks.get(later.saturating_sub(1));
        mark.map_or(0, |&(_, before)| self.total - before)
    }

    /// Returns the highest marked index with at least `bytes` after it, or 0 if the log is smaller.
    pub(crate) fn index_below(&self, bytes: u64) -> LogIndex {
        let enough = self.marks.partition_point(|&(_, before)| self.total - before >= bytes);
        let mark = enough.checked_sub(1).and_then(|at| self.marks.get(at));
        mark.map_or(LogIndex(0), |&(first, _)| first.prev())
    }
}

#[cfg(test)]
mod tests {
    use super::Sizes;
    use crate::LogIndex;

    #[test]
    fn size_is_rounded_up_by_at_most_one_interval() {
        let mut sizes = Sizes::new(LogIndex(0), LogIndex(0), 0, 100);
        for index in 1..=500 {
            sizes.appended(LogIndex(index), 30);
        }
        sizes.truncated(LogIndex(401));
        sizes.compacted(LogIndex(50));
        for index in 50..400 {
            let (exact, above) = ((400 - index) * 30, sizes.above(LogIndex(index)));
            assert!((exact..=exact + 130).contains(&above), "{above} above {index}, not {exact}");
        }
        let at = sizes.index_below(3_000);
        assert!((296..=300).contains(&at.0), "{at} has 3,000 bytes above it");
        assert_eq!(sizes.index_below(1_000_000), LogIndex(0), "the log has less");
    }

    #[test]
    fn recovered_bytes_are_spread_evenly() {
        let sizes = Sizes::new(LogIndex(1_000), LogIndex(2_000), 64_000, 100);
        assert_eq!(sizes.above(LogIndex(1_000)), 64_000);
        assert!((30_000..=34_000).contains(&sizes.above(LogIndex(1_500))));
        assert_eq!(Sizes::new(LogIndex(7), LogIndex(7), 0, 100).above(LogIndex(7)), 0);
    }
}
