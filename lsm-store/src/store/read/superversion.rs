//! The superversion: a snapshot of the memtables and tables that a reader searches.

use std::ops::Bound;
use std::sync::Arc;

use crate::cache::BlockCache;
use crate::error::Result;
use crate::internal_key::{Kind, head};
use crate::iter::bounds::Bounds;
use crate::iter::mem::MemIter;
use crate::iter::merge::{MergeIter, Source};
use crate::iter::reading::Reading;
use crate::manifest::version::Version;
use crate::memtable::{MemFound, MemSet};
use crate::perf::{self, Count};
use crate::read_metrics::ReadCount;
use crate::sstable::TableMeta;
use crate::sstable::filter::key_hash;
use crate::types::{Found, SequenceNumber};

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
    /// Holds the read counters.
    pub(crate) cache: Arc<BlockCache>,
}

impl SuperVersion {
    /// Returns the value of `key` at `sequence`. Sources are searched from newest to oldest until one has a version of
    /// the key; an error in any source searched fails the read.
    pub(crate) fn get(&self, partition: usize, key: &[u8], sequence: u64) -> Result<Option<Found>> {
        self.cache.counts().add(ReadCount::Gets, 1);
        if let Some(entry) = self.get_in_memtables(partition, key, sequence) {
            return Ok(found(entry.kind, entry.value, entry.sequence));
        }
        let Some(levels) = self.version.partitions.get(partition) else { return Ok(None) };
        let version = levels.get(key, key_hash(key), sequence)?;
        Ok(version.and_then(|v| found(v.kind, v.value, v.sequence)))
    }

    /// Like [`get`](SuperVersion::get), but returns `None` if the lookup would need I/O.
    pub(crate) fn get_in_memory(
        &self,
        partition: usize,
        key: &[u8],
        sequence: u64,
    ) -> Option<Result<Option<Found>>> {
        let version = match self.get_in_memtables(partition, key, sequence) {
            Some(entry) => Ok(found(entry.kind, entry.value, entry.sequence)),
            None => {
                let levels = self.version.partitions.get(partition)?;
                let version = levels.get_in_memory(key, key_hash(key), sequence)?;
                version.map(|found_in| found_in.and_then(|v| found(v.kind, v.value, v.sequence)))
            }
        };
        self.cache.counts().add(ReadCount::Gets, 1);
        Some(version)
    }

    /// Looks up many keys and returns the results in the order of `keys`. Lookups run in ascending key order, so that
    /// keys in the same block share it. Once a lookup has waited for the disk, the blocks of the following keys are
    /// prefetched, so that the disk can serve them in parallel.
    pub(crate) fn multi_get(
        &self,
        partition: usize,
        keys: &[&[u8]],
        sequence: u64,
    ) -> Result<Vec<Option<Found>>> {
        self.cache.counts().add(ReadCount::Gets, keys.len() as u64);
        let mut results = vec![None; keys.len()];
        let Some(levels) = self.version.partitions.get(partition) else { return Ok(results) };
        let mut order: Vec<(u64, &[u8], &mut Option<Found>)> =
            keys.iter().zip(&mut results).map(|(key, result)| (head(key), *key, result)).collect();
        order.sort_unstable_by(|a, b| (a.0, a.1).cmp(&(b.0, b.1)));
        let mut last = Vec::new();
        let mut left = order.as_mut_slice();
        let mut prefetched = 0_usize;
        while let Some(((_, key, result), next)) = left.split_first_mut() {
            let mut waited = false;
            **result = match self.get_in_memtables(partition, key, sequence) {
                Some(entry) => found(entry.kind, entry.value, entry.sequence),
                None => levels
                    .get_next(key, key_hash(key), sequence, &mut last, &mut waited)?
                    .and_then(|v| found(v.kind, v.value, v.sequence)),
            };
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
    fn get_in_memtables(&self, partition: usize, key: &[u8], sequence: u64) -> Option<MemFound> {
        let sets = std::iter::once(&self.active).chain(self.frozen.iter().rev());
        sets.filter_map(|set| set.table(partition)).filter(|table| !table.is_empty()).find_map(
            |table| {
                perf::count(Count::Memtables, 1);
                table.get(key, sequence)
            },
        )
    }

    /// Returns the total size of the tables that lie entirely within the bounds.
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
        within.map(|meta| meta.len).sum()
    }

    /// Returns a merging iterator over a partition. It yields at least the entries that `reading` selects.
    pub(crate) fn merge(&self, partition: usize, reading: Reading) -> MergeIter {
        let mut sources = Vec::new();
        for set in std::iter::once(&self.active).chain(self.frozen.iter().rev()) {
            if set.table(partition).is_some_and(|t| !t.is_empty()) {
                let mem = MemIter::new(Arc::clone(set), partition, reading.newest_at);
                sources.push(Source::Mem(mem));
            }
        }
        if let Some(levels) = self.version.partitions.get(partition) {
            levels.sources(reading, &mut sources);
        }
        MergeIter::new(sources)
    }
}

fn found(kind: Kind, value: bytes::Bytes, sequence: u64) -> Option<Found> {
    match kind {
        Kind::Value => Some(Found { value, sequence: SequenceNumber(sequence) }),
        Kind::Delete => None,
    }
}
