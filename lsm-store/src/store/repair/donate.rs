//! The donor's side of a repair: reads the versions that another copy of the store has lost.
//!
//! A donor may be damaged itself. It reads only the tables whose keys and sequence numbers overlap the request, and
//! returns what precedes its own damage, so that the rest can come from another donor.

use std::ops::Bound::Included;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, Result};
use lsm_table::internal_key::{Kind, SEQUENCE_ABOVE_ALL};
use lsm_table::iter::InternalIter;
use lsm_table::iter::bounds::Bounds;
use lsm_table::iter::level::{LevelIter, Tables};
use lsm_table::iter::merge::{MergeIter, Source};
use lsm_table::iter::reading::Reading;
use lsm_table::sstable::filter::key_hash;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, PartitionId};

use crate::compaction::neighbours::newest_first;
use crate::manifest::version::{Levels, covering};
use crate::store::Store;
use crate::store::read::superversion::SuperVersion;

/// The cost of an entry in a page, in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 16;

/// The versions of a range of keys within a range of sequence numbers. All bounds are inclusive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Region {
    /// The partition of the keys.
    pub partition: PartitionId,
    /// The first key.
    pub smallest: Vec<u8>,
    /// The last key.
    pub largest: Vec<u8>,
    /// The lowest sequence number.
    pub since: u64,
    /// The highest sequence number.
    pub upto: u64,
    /// Of a key's versions at or below this sequence number, only the newest is needed.
    pub floor: u64,
}

/// A key and the sequence number of one of its versions.
pub type VersionId = (Vec<u8>, u64);

/// One version of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The sequence number of the write.
    pub sequence: u64,
    /// The value, or `None` for a delete.
    pub value: Option<Bytes>,
}

/// Consecutive versions of a [`Region`], by ascending key and then descending sequence number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The versions. There is at least one, unless this is the last page.
    pub entries: Vec<Entry>,
    /// Whether the region has no further versions.
    pub is_last: bool,
}

impl Region {
    /// Returns a source for each run and level with tables that overlap the region, apart from `except`.
    pub(super) fn sources(&self, levels: &Levels, except: Option<FileNumber>) -> Vec<Source> {
        let overlaps = |table: &&Arc<Table>| {
            let meta = table.meta();
            Some(meta.number) != except
                && meta.min_sequence <= self.upto
                && meta.max_sequence >= self.since
                && meta.smallest.user_key <= self.largest
                && meta.largest.user_key >= self.smallest
        };
        newest_first(levels)
            .map(|tables| tables.iter().filter(overlaps).cloned().collect::<Tables>())
            .filter(|tables| !tables.is_empty())
            .map(|tables| Source::Level(Box::new(LevelIter::new(tables, self.reading()))))
            .collect()
    }

    /// Merges `sources` within the region's keys. The result still has versions outside its sequence numbers.
    pub(super) fn merge(&self, sources: Vec<Source>) -> MergeIter {
        let mut merge = MergeIter::new(sources);
        merge.set_bounds(Bounds::shared(Included(&self.smallest), Included(&self.largest)));
        merge
    }

    pub(super) const fn spans(&self, sequence: u64) -> bool {
        self.since <= sequence && sequence <= self.upto
    }

    const fn reading(&self) -> Reading {
        Reading::versions_since(self.since)
    }
}

impl Store {
    /// Reads about `max_bytes` of a region for another copy's [`repair`](Store::repair), starting after the version
    /// `after`. The page ends early where this store is damaged.
    ///
    /// # Errors
    /// `FutureSequence` if this store has not reached the end of the region; `Compacted` if its floor is above the
    /// region's; `Corruption` or `Io` if the next version is unreadable; `InvalidArgument` for an unknown partition.
    pub fn read_region(
        &self,
        region: &Region,
        after: Option<&VersionId>,
        max_bytes: usize,
    ) -> Result<Page> {
        self.check_partition(region.partition)?;
        // Load the visible number, then a superversion that covers it, then the floor, above which no job dropped data.
        let visible = self.last_sequence(region.partition).0;
        let superversion = self.inner().superversion.load_full();
        let floor = self.floor(region.partition).0;
        if region.upto > visible {
            return Err(Error::FutureSequence { asked: region.upto, visible });
        }
        if region.floor < floor {
            return Err(Error::Compacted { asked: region.floor, floor });
        }
        let mut page = Page::default();
        match fill(&superversion, region, after, max_bytes, &mut page) {
            Err(error) if page.entries.is_empty() => Err(error),
            Ok(()) | Err(_) => Ok(page),
        }
    }

    /// Reads the values of single versions for another copy's [`repair`](Store::repair). The result covers a prefix of
    /// `wanted` that takes about `max_bytes`, with `None` for each value that this store lacks or cannot read.
    #[must_use]
    pub fn read_values(
        &self,
        partition: PartitionId,
        wanted: &[VersionId],
        max_bytes: usize,
    ) -> Vec<Option<Bytes>> {
        let superversion = self.inner().superversion.load_full();
        let (mut values, mut bytes) = (Vec::new(), 0);
        for (key, sequence) in wanted {
            let value = value_of(&superversion, partition.slot(), key, *sequence);
            bytes += value.as_ref().map_or(0, Bytes::len);
            values.push(value);
            if bytes >= max_bytes {
                break;
            }
        }
        values
    }
}

fn fill(
    superversion: &SuperVersion,
    region: &Region,
    after: Option<&VersionId>,
    max_bytes: usize,
    page: &mut Page,
) -> Result<()> {
    let slot = region.partition.slot();
    let levels = &superversion.version.partitions[slot];
    let mut sources = superversion.memtable_sources(slot, region.reading());
    sources.extend(region.sources(levels, None));
    let mut merge = region.merge(sources);
    // The key whose newest version at or below the floor has been sent.
    let mut complete = after.filter(|(_, at)| *at <= region.floor).map(|(key, _)| key.clone());
    match after {
        Some((key, sequence)) => merge.seek(key, sequence.saturating_sub(1))?,
        None => merge.seek(&region.smallest, SEQUENCE_ABOVE_ALL)?,
    }
    let mut bytes = 0;
    while merge.valid() {
        let (key, sequence) = (merge.key(), merge.sequence());
        if region.spans(sequence) && complete.as_deref() != Some(key) {
            if bytes >= max_bytes.max(1) {
                return Ok(());
            }
            let value = match merge.kind() {
                Kind::Delete => None,
                Kind::Value => Some(merge.value_bytes()),
                Kind::Blob => Some(levels.blobs.load(merge.value(), sequence, false)?),
            };
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + ENTRY_OVERHEAD_BYTES;
            page.entries.push(Entry { key: key.to_vec(), sequence, value });
            if sequence <= region.floor {
                complete = Some(key.to_vec());
            }
        }
        merge.next()?;
    }
    page.is_last = true;
    Ok(())
}

/// Searches every source for exactly this version, so that damage in a newer table does not hide it. Blob files come
/// last: they still have a value whose reference is lost.
fn value_of(superversion: &SuperVersion, slot: usize, key: &[u8], sequence: u64) -> Option<Bytes> {
    let levels = superversion.version.partitions.get(slot)?;
    let in_tables = newest_first(levels)
        .filter_map(|tables| covering(tables, key))
        .chain(levels.blobs.tables())
        .filter(|table| table.meta().max_sequence >= sequence)
        .filter_map(|table| table.get(key, key_hash(key), sequence).ok().flatten());
    let found = superversion.get_in_memtables(slot, key, sequence).into_iter().chain(in_tables);
    found.filter(|entry| entry.sequence == sequence).find_map(|entry| match entry.kind {
        Kind::Delete => None,
        Kind::Value => Some(entry.value),
        Kind::Blob => levels.blobs.load(&entry.value, sequence, false).ok(),
    })
}
