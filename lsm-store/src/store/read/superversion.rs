//! The superversion: a snapshot of the memtables and tables that a reader searches.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::cache::BlockCache;
use lsm_table::error::Result;
use lsm_table::internal_key::{Kind, head};
use lsm_table::iter::bounds::Bounds;
use lsm_table::iter::mem::MemIter;
use lsm_table::iter::merge::{MergeIter, Source};
use lsm_table::iter::reading::Reading;
use lsm_table::memtable::{MemFound, MemSet, Memtable};
use lsm_table::perf::{self, Count};
use lsm_table::read_metrics::ReadCount;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::filter::key_hash;
use lsm_table::sstable::reader::FoundEntry;
use lsm_table::types::{Found, SequenceNumber};

use crate::manifest::blobs::Blobs;
use crate::manifest::version::Version;
use crate::store::read::deleted::{DeletedRanges, Skipper};

/// The number of keys whose blocks are prefetched at once.
const PREFETCH_KEYS: usize = 64;

/// A set of memtables and tables. Immutable except for the active memtable, which only grows. It is replaced whenever a
/// memtable is frozen or a flush or compaction is installed.
///
/// Up to the sequence number visible at its creation, a superversion contains everything that later ones do. A reader
/// may therefore use any superversion that it loads *after* fixing its sequence number.
#[derive(Debug)]
pub(crate) struct SuperVersion {
    /// The number of earlier superversions since the store was opened.
    pub(crate) generation: u64,
    pub(crate) active: Arc<MemSet>,
    /// Oldest first.
    pub(crate) frozen: Vec<Arc<MemSet>>,
    pub(crate) version: Arc<Version>,
    /// By partition.
    pub(crate) deleted: Arc<[Arc<DeletedRanges>]>,
    /// Holds the read counters.
    pub(crate) cache: Arc<BlockCache>,
}

impl SuperVersion {
    /// Returns the value of `key` at `sequence`. Sources are searched from newest to oldest until one has a version of
    /// the key; an error in any source searched fails the read.
    pub(crate) fn get<T: Lookup>(
        &self,
        partition: usize,
        key: &[u8],
        sequence: u64,
    ) -> Result<Option<T>> {
        self.cache.counts().add(ReadCount::Gets, 1);
        let Some(levels) = self.version.partitions.get(partition) else { return Ok(None) };
        let entry = match self.get_in_memtables(partition, key, sequence) {
            None => levels.get(key, key_hash(key), sequence)?,
            found => found,
        };
        T::of(entry, &levels.blobs)
    }

    /// Like [`get`](SuperVersion::get), but returns `None` if the lookup would need I/O.
    pub(crate) fn get_in_memory(
        &self,
        partition: usize,
        key: &[u8],
        sequence: u64,
    ) -> Option<Result<Option<Found>>> {
        let levels = self.version.partitions.get(partition)?;
        let entry = match self.get_in_memtables(partition, key, sequence) {
            None => levels.get_in_memory(key, key_hash(key), sequence)?,
            found => Ok(found),
        };
        let found = match entry {
            Ok(Some(FoundEntry { kind: Kind::Blob, value, sequence })) => {
                // The blocking read reports a malformed reference.
                let (file, reference) = levels.blobs.resolve(&value).ok()?;
                let value = file.value_in_memory(&reference, sequence)?;
                value.map(|value| Some(Found::inline(value, sequence)))
            }
            entry => entry.and_then(|entry| Found::of(entry, &levels.blobs)),
        };
        self.cache.counts().add(ReadCount::Gets, 1);
        Some(found)
    }

    /// Looks up many keys and returns the results in the order of `keys`. Lookups run in ascending key order, so that
    /// keys in the same block share it. Once a lookup has waited for the disk, the blocks of the following keys are
    /// prefetched, so that the disk can serve them in parallel.
    pub(crate) fn multi_get<T: Lookup>(
        &self,
        partition: usize,
        keys: &[&[u8]],
        sequence: u64,
    ) -> Result<Vec<Option<T>>> {
        self.cache.counts().add(ReadCount::Gets, keys.len() as u64);
        let mut results = vec![None; keys.len()];
        let Some(levels) = self.version.partitions.get(partition) else { return Ok(results) };
        let mut order: Vec<(u64, &[u8], &mut Option<T>)> =
            keys.iter().zip(&mut results).map(|(key, result)| (head(key), *key, result)).collect();
        order.sort_unstable_by(|a, b| (a.0, a.1).cmp(&(b.0, b.1)));
        let mut last = Vec::new();
        let mut left = order.as_mut_slice();
        let mut prefetched = 0_usize;
        while let Some(((_, key, result), next)) = left.split_first_mut() {
            let mut waited = false;
            let entry = match self.get_in_memtables(partition, key, sequence) {
                None => levels.get_next(key, key_hash(key), sequence, &mut last, &mut waited)?,
                found => found,
            };
            **result = T::of(entry, &levels.blobs)?;
            if waited && prefetched == 0 {
                for (_, key, _) in next.iter().take(PREFETCH_KEYS) {
                    if self.get_in_memtables(partition, key, sequence).is_none() {
                        levels.read_soon(key, key_hash(key), sequence);
                    }
                }
                prefetched = PREFETCH_KEYS;
            } else {
                prefetched = prefetched.saturating_sub(1);
            }
            left = next;
        }
        Ok(results)
    }

    /// Searches the non-empty memtables for a key, newest first.
    pub(crate) fn get_in_memtables(
        &self,
        partition: usize,
        key: &[u8],
        sequence: u64,
    ) -> Option<FoundEntry> {
        let sets = std::iter::once(&self.active).chain(self.frozen.iter().rev());
        sets.filter_map(|set| set.table(partition)).filter(|table| !table.is_empty()).find_map(
            |table| {
                perf::count(Count::Memtables, 1);
                let MemFound { sequence, kind, value } = table.get(key, sequence)?;
                Some(FoundEntry { sequence, kind, value })
            },
        )
    }

    /// Returns the state for skipping deleted keys at `sequence`.
    pub(super) fn skipper(&self, partition: usize, sequence: u64) -> Skipper {
        let ranges = self.deleted.get(partition).map_or_else(|| DeletedRanges::new(0), Arc::clone);
        Skipper::new(ranges, sequence)
    }

    /// Returns the blob files of a partition, if it has any.
    pub(crate) fn blobs(&self, partition: usize) -> Option<Arc<Blobs>> {
        let blobs = &self.version.partitions.get(partition)?.blobs;
        (!blobs.is_empty()).then(|| Arc::clone(blobs))
    }

    /// Returns the total size of the tables that lie entirely within the bounds, and of the values they refer to.
    pub(crate) fn bytes_within(
        &self,
        partition: usize,
        (lower, upper): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> u64 {
        let Some(levels) = self.version.partitions.get(partition) else { return 0 };
        let bounds = Bounds::shared(lower, upper);
        let is_within = |meta: &&TableMeta| {
            bounds.as_ref().is_none_or(|bounds| {
                bounds.above_lower(&meta.smallest.user_key)
                    && bounds.below_upper(&meta.largest.user_key)
            })
        };
        let within = levels.tables().map(|table| table.meta()).filter(is_within);
        within.map(|meta| meta.len + meta.blob_uses.bytes()).sum()
    }

    /// Returns a merging iterator over a partition. It yields at least the entries that `reading` selects.
    pub(crate) fn merge(&self, partition: usize, reading: Reading) -> MergeIter {
        let mut sources = self.memtable_sources(partition, reading);
        if let Some(levels) = self.version.partitions.get(partition) {
            levels.sources(reading, &mut sources);
        }
        MergeIter::new(sources)
    }

    /// Returns an iterator for each memtable of a partition with entries that `reading` may need, newest first.
    pub(crate) fn memtable_sources(&self, partition: usize, reading: Reading) -> Vec<Source> {
        let mut sources = Vec::new();
        for set in std::iter::once(&self.active).chain(self.frozen.iter().rev()) {
            let oldest = set.table(partition).and_then(Memtable::min_sequence);
            if oldest.is_some_and(|oldest| reading.reaches(oldest)) {
                let mem = MemIter::new(Arc::clone(set), partition, reading);
                sources.push(Source::Mem(mem));
            }
        }
        sources
    }
}

/// The result of a lookup, which either reads a value from its blob file or defers that.
pub(crate) trait Lookup: Clone {
    fn inline(value: Bytes, sequence: u64) -> Self;
    fn referenced(blobs: &Blobs, stored: &Bytes, sequence: u64) -> Result<Self>;

    #[inline]
    fn of(entry: Option<FoundEntry>, blobs: &Blobs) -> Result<Option<Self>> {
        let Some(FoundEntry { sequence, kind, value }) = entry else { return Ok(None) };
        match kind {
            Kind::Value => Ok(Some(Self::inline(value, sequence))),
            Kind::Blob => Self::referenced(blobs, &value, sequence).map(Some),
            Kind::Delete => Ok(None),
        }
    }
}

impl Lookup for Found {
    fn inline(value: Bytes, sequence: u64) -> Self {
        Self { value, sequence: SequenceNumber(sequence) }
    }

    fn referenced(blobs: &Blobs, stored: &Bytes, sequence: u64) -> Result<Self> {
        Ok(Self::inline(blobs.load(stored, sequence, true)?, sequence))
    }
}
