//! Thread-local counters of the work done by one operation, described in `lsm_store::perf`.

use std::cell::Cell;
use std::time::Instant;

/// The work done on this thread by the calls inside [`measure`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct OpCounters {
    /// Memtables searched.
    pub memtables: u64,
    /// Tables whose key range covered the search key.
    pub tables: u64,
    /// Filters checked.
    pub filters: u64,
    /// Filters that excluded the key, avoiding a block read.
    pub filters_excluded: u64,
    /// Blocks found in memory.
    pub cache_hits: u64,
    /// Blocks read from files.
    pub blocks_read: u64,
    /// Bytes read from files.
    pub bytes_read: u64,
    /// Iterator seeks, summed over all sources.
    pub seeks: u64,
    /// Versions that iterators skipped because they are too new or shadowed.
    pub versions_skipped: u64,
    /// Tombstones that iterators skipped.
    pub deletes_skipped: u64,
    /// Nanoseconds spent reading blocks from files.
    pub read_nanos: u64,
    /// Nanoseconds spent syncing files and directories. Zero for a write whose batch another writer syncs.
    pub sync_nanos: u64,
    /// Nanoseconds that writes spent delayed or stalled by background work.
    pub wait_nanos: u64,
}

/// A counter of [`OpCounters`].
#[derive(Clone, Copy, Debug)]
pub enum Count {
    /// Adds to [`OpCounters::memtables`].
    Memtables,
    /// Adds to [`OpCounters::tables`].
    Tables,
    /// Adds to [`OpCounters::filters`].
    Filters,
    /// Adds to [`OpCounters::filters_excluded`].
    FiltersExcluded,
    /// Adds to [`OpCounters::cache_hits`].
    CacheHits,
    /// Adds to [`OpCounters::blocks_read`].
    BlocksRead,
    /// Adds to [`OpCounters::bytes_read`].
    BytesRead,
    /// Adds to [`OpCounters::seeks`].
    Seeks,
    /// Adds to [`OpCounters::versions_skipped`].
    VersionsSkipped,
    /// Adds to [`OpCounters::deletes_skipped`].
    DeletesSkipped,
    /// Adds to [`OpCounters::read_nanos`].
    ReadNanos,
    /// Adds to [`OpCounters::sync_nanos`].
    SyncNanos,
    /// Adds to [`OpCounters::wait_nanos`].
    WaitNanos,
}

thread_local! {
    static MEASURING: Cell<bool> = const { Cell::new(false) };
    static COUNTERS: Cell<OpCounters> = const { Cell::new(OpCounters::ZERO) };
}

impl OpCounters {
    const ZERO: Self = Self {
        memtables: 0,
        tables: 0,
        filters: 0,
        filters_excluded: 0,
        cache_hits: 0,
        blocks_read: 0,
        bytes_read: 0,
        seeks: 0,
        versions_skipped: 0,
        deletes_skipped: 0,
        read_nanos: 0,
        sync_nanos: 0,
        wait_nanos: 0,
    };

    const fn field(&mut self, which: Count) -> &mut u64 {
        match which {
            Count::Memtables => &mut self.memtables,
            Count::Tables => &mut self.tables,
            Count::Filters => &mut self.filters,
            Count::FiltersExcluded => &mut self.filters_excluded,
            Count::CacheHits => &mut self.cache_hits,
            Count::BlocksRead => &mut self.blocks_read,
            Count::BytesRead => &mut self.bytes_read,
            Count::Seeks => &mut self.seeks,
            Count::VersionsSkipped => &mut self.versions_skipped,
            Count::DeletesSkipped => &mut self.deletes_skipped,
            Count::ReadNanos => &mut self.read_nanos,
            Count::SyncNanos => &mut self.sync_nanos,
            Count::WaitNanos => &mut self.wait_nanos,
        }
    }
}

/// Restores the flag and the counters on drop, even if the measured call panics.
struct Restore {
    measuring: bool,
    counters: OpCounters,
}

impl Drop for Restore {
    fn drop(&mut self) {
        MEASURING.set(self.measuring);
        COUNTERS.set(self.counters);
    }
}

/// Runs `calls` and returns its result with the work done on this thread. A nested measurement is not included in the
/// outer one.
pub fn measure<T>(calls: impl FnOnce() -> T) -> (T, OpCounters) {
    let restore = Restore {
        measuring: MEASURING.replace(true),
        counters: COUNTERS.replace(OpCounters::default()),
    };
    let result = calls();
    let counters = COUNTERS.get();
    drop(restore);
    (result, counters)
}

/// Adds to a counter if this thread is inside [`measure`].
#[inline]
pub fn count(which: Count, by: u64) {
    if MEASURING.get() {
        add(which, by);
    }
}

/// Runs `work`, timing it if this thread is inside [`measure`]. Otherwise the clock is not read, so
/// `Executor::Inline` needs no clock outside measurements.
#[inline]
pub fn time<T>(which: Count, work: impl FnOnce() -> T) -> T {
    if !MEASURING.get() {
        return work();
    }
    let since = Instant::now();
    let result = work();
    add(which, u64::try_from(since.elapsed().as_nanos()).unwrap_or(u64::MAX));
    result
}

#[cold]
fn add(which: Count, by: u64) {
    let mut counters = COUNTERS.get();
    *counters.field(which) += by;
    COUNTERS.set(counters);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_are_scoped_and_nest() {
        count(Count::Seeks, 1);
        let ((), outer) = measure(|| {
            count(Count::Seeks, 2);
            let ((), inner) = measure(|| count(Count::BytesRead, 4096));
            assert_eq!((inner.seeks, inner.bytes_read), (0, 4096), "the inner call");
            count(Count::Seeks, 1);
        });
        assert_eq!((outer.seeks, outer.bytes_read), (3, 0), "the outer call");
        let since = Instant::now();
        let (result, timed) = measure(|| time(Count::SyncNanos, || time(Count::ReadNanos, || 7)));
        let longest = u64::try_from(since.elapsed().as_nanos()).expect("short");
        assert_eq!((time(Count::WaitNanos, || 5), result), (5, 7), "results are passed through");
        assert!(timed.read_nanos > 0 && timed.read_nanos <= timed.sync_nanos, "{timed:?}");
        assert!(timed.sync_nanos <= longest && timed.wait_nanos == 0, "{timed:?} of {longest}");
        let ((), nothing) = measure(|| ());
        assert_eq!(nothing, OpCounters::default(), "nothing is left over");
    }
}
