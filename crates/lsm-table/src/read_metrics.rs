//! Per-store read counters: tables searched, filter effectiveness, cache hits and skipped versions. Compaction reads
//! are not counted.

use crate::sharded_counters::ShardedCounters;

/// A read counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ReadCount {
    /// A key looked up.
    Gets,
    /// A table whose filter excluded the key.
    Excluded,
    /// A table that was searched but had no visible version of the key.
    FalsePositive,
    /// A table that had a visible version of the key.
    Answered,
    /// A data block that was found in memory.
    DataHit,
    /// A data block that was not in the cache.
    DataMiss,
    /// An index partition that was found in memory.
    IndexHit,
    /// An index partition that was not in the cache.
    IndexMiss,
    /// A filter partition that was found in memory.
    FilterHit,
    /// A filter partition that was not in the cache.
    FilterMiss,
    /// An iterator seek.
    Seeks,
    /// A version that an iterator skipped because it is too new or shadowed.
    VersionsSkipped,
    /// A tombstone that an iterator skipped.
    DeletesSkipped,
}

const COUNTS: usize = ReadCount::DeletesSkipped as usize + 1;

/// The read counters of one store.
#[derive(Debug, Default)]
pub struct ReadCounts(ShardedCounters<COUNTS>);

impl ReadCounts {
    /// Adds to a counter. The counters are sharded, so concurrent readers rarely contend.
    #[inline]
    pub fn add(&self, which: ReadCount, by: u64) {
        self.0.add(which as usize, by);
    }

    pub(crate) fn of(&self, which: ReadCount) -> u64 {
        self.0.sum(which as usize)
    }
}

/// Lookup and iterator statistics since the store was opened, excluding compactions.
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ReadMetrics {
    /// Point lookups, including those served from memtables.
    pub gets: u64,
    /// Tables that a lookup skipped because their filter excluded the key.
    pub filter_excluded: u64,
    /// Tables that passed the filter but had no visible version of the key.
    pub filter_false_positives: u64,
    /// Tables that had the requested version, whether a value or a tombstone.
    pub tables_answered: u64,
    /// Iterator seeks of any kind.
    pub seeks: u64,
    /// Versions that iterators skipped because they are too new or shadowed.
    pub versions_skipped: u64,
    /// Tombstones that iterators skipped.
    pub deletes_skipped: u64,
}

impl ReadMetrics {
    /// Returns the number of filter checks.
    #[must_use]
    pub const fn filter_checks(&self) -> u64 {
        self.filter_excluded + self.tables_searched()
    }

    /// Returns the number of tables whose index and data a lookup read.
    #[must_use]
    pub const fn tables_searched(&self) -> u64 {
        self.filter_false_positives + self.tables_answered
    }

    /// Returns the tables searched per lookup, or `NaN` without lookups. A lookup served from a table costs at least 1.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "an approximate ratio is enough")]
    pub fn read_amplification(&self) -> f64 {
        self.tables_searched() as f64 / self.gets as f64
    }

    /// Reads the current totals one by one, so a concurrent lookup may be counted in only some of them.
    pub fn new(counts: &ReadCounts) -> Self {
        Self {
            gets: counts.of(ReadCount::Gets),
            filter_excluded: counts.of(ReadCount::Excluded),
            filter_false_positives: counts.of(ReadCount::FalsePositive),
            tables_answered: counts.of(ReadCount::Answered),
            seeks: counts.of(ReadCount::Seeks),
            versions_skipped: counts.of(ReadCount::VersionsSkipped),
            deletes_skipped: counts.of(ReadCount::DeletesSkipped),
        }
    }
}
