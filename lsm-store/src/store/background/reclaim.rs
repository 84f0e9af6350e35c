//! [`Store::reclaim`]: frees disk space by rewriting the tables that hold garbage, one at a time and in place.
//!
//! Tables are visited oldest first: a tombstone can go only after the values that it hides. Dropping references
//! leaves garbage in blob files, which are collected last.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_table::error::{Error, Result};
use lsm_table::types::{FileNumber, PartitionId};

use crate::compaction::gc::KeyGc;
use crate::compaction::neighbours::{Neighbours, newest_first};
use crate::manifest::version::Levels;
use crate::store::Store;
use crate::store::background::rewrite::Goal;
use crate::store::inner::Inner;

/// The number of samples expected to hit garbage in a table that is exactly at the threshold.
const SAMPLES_AT_THRESHOLD: u64 = 8;

/// The number of blocks per table from which the size of the kept tombstones is estimated.
const KEPT_DELETES_SAMPLES: u64 = 64;

/// A pass is repeated if a compaction replaced one of its tables or space ran short. The limit guarantees termination
/// under a steady write load.
const PASSES_MAX: usize = 4;

/// The size of a store's data, history included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Size {
    /// Bytes in tables and blob files.
    pub tables: u64,
    /// Bytes in memtables, not flushed yet.
    pub memtables: u64,
    /// The part of `tables` that is stored twice for the moment: values that were copied out of a blob file whose
    /// collection is in progress.
    pub relocated: u64,
}

impl Size {
    /// Returns the bytes in tables and memtables together.
    #[must_use]
    pub const fn total(self) -> u64 {
        self.tables + self.memtables
    }
}

/// The result of visiting one table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Visit {
    /// It was rewritten, or is not worth a rewrite.
    Done,
    /// A compaction replaced it, so its garbage may now be in another table.
    Replaced,
    /// Its live entries, about this many bytes, do not fit on the disk.
    NoSpace(u64),
}

impl Store {
    /// Returns the size of the data. Takes no lock and does no I/O.
    #[must_use]
    pub fn size(&self) -> Size {
        self.inner().size()
    }

    /// Frees the memory of cached data blocks. The cache keeps its capacity, and tables keep their indexes and filters.
    pub fn clear_cache(&self) {
        self.inner().cache.clear();
    }

    /// Estimates the bytes in tables that hold the tombstones retained by
    /// [`set_floor_keeping_deletes`](Store::set_floor_keeping_deletes). Only a higher floor frees them.
    ///
    /// # Errors
    /// `Io`, `Corruption`.
    pub fn kept_deletes_bytes(&self, partition: PartitionId) -> Result<u64> {
        let (inner, slot) = (self.inner(), usize::from(partition.0));
        let kept = inner.retention.lock().kept_deletes(slot);
        let version = Arc::clone(&inner.state.lock().version);
        let Some((kept, levels)) = kept.zip(version.partitions.get(slot)) else { return Ok(0) };
        newest_first(levels)
            .flat_map(|tables| tables.iter())
            .map(|table| table.meta().number)
            .filter(|number| !inner.is_quarantined(*number))
            .filter_map(|number| Neighbours::of(levels, number))
            .map(|table| table.estimate_deletes(kept, KEPT_DELETES_SAMPLES))
            .sum()
    }

    /// Rewrites every table and blob file of which about `garbage_percent` (up to 100) or more is invisible to all views and to all
    /// reads at or above the floor, and deletes the old files. A table's garbage includes the large values that it refers
    /// to. The share is estimated from samples, except that 0 checks every entry and leaves no garbage, not even a key in the manifest.
    ///
    /// Unlike [`compact`](Store::compact), this leaves other tables alone and works on a nearly full disk: it needs
    /// space for the live part of one table, and may take that from the reserve. Only flushed writes count, so
    /// [`flush`](Store::flush) first. Runs on the calling thread, concurrently with reads and writes, and returns early
    /// if `is_cancelled`, which is polled between tables. Files that are known to be damaged are skipped.
    ///
    /// # Errors
    /// `NoSpace` if a table had to be skipped for lack of space; `Io`, `Corruption`, `Poisoned`, `Closed`. Completed
    /// rewrites are kept.
    pub fn reclaim(&self, garbage_percent: u8, is_cancelled: impl Fn() -> bool) -> Result<()> {
        let _reclaiming = self.0.reclaiming.lock();
        let (inner, percent) = (self.inner(), u64::from(garbage_percent.min(100)));
        let mut settled = BTreeSet::new();
        let (mut lacking, mut damage) = (None, None);
        for _ in 0..PASSES_MAX {
            let mut is_complete = true;
            lacking = None;
            for (partition, number) in inner.tables_oldest_first() {
                if is_cancelled() {
                    return Ok(());
                }
                if settled.contains(&number) {
                    continue;
                }
                let visit = match inner.reclaim_table(partition, number, percent) {
                    // New damage must not keep the other tables from being freed.
                    Err(error @ Error::Corruption { .. }) => {
                        damage.get_or_insert(error);
                        Visit::Done
                    }
                    visit => visit?,
                };
                if let Visit::NoSpace(bytes) = visit {
                    lacking = Some(bytes);
                }
                is_complete &= visit == Visit::Done;
                // Tables above an unfinished one may have tombstones that the next pass can drop.
                if is_complete {
                    settled.insert(number);
                }
            }
            if is_complete {
                break;
            }
        }
        for partition in (0_u8..).take(inner.options.partitions.len()) {
            lacking = inner.collect_blobs(partition, percent, &is_cancelled)?.or(lacking);
        }
        if percent == 0 && damage.is_none() && lacking.is_none() {
            inner.rewrite_manifest()?;
        }
        let free = inner.space.free().unwrap_or_default();
        damage.or(lacking.map(|needed| Error::NoSpace { free, needed })).map_or(Ok(()), Err)
    }
}

impl Inner {
    /// Starts a new manifest, because the edits in the current one name the first and last keys of tables that are gone.
    fn rewrite_manifest(&self) -> Result<()> {
        let mut catalog = self.catalog.lock();
        self.state.lock().check_writable()?;
        let rolled = catalog.roll();
        drop(catalog);
        rolled.inspect_err(|error| self.on_edit_failure(error))?;
        self.emit_manifest_rolled();
        Ok(())
    }

    pub(super) fn size(&self) -> Size {
        let current = self.superversion.load();
        let memtables = current.frozen.iter().chain([&current.active]);
        let on_disk = |levels: &Levels| levels.sizes().iter().sum::<u64>() + levels.blobs.bytes();
        Size {
            tables: current.version.partitions.iter().map(on_disk).sum(),
            memtables: memtables.map(|set| set.bytes() as u64).sum(),
            relocated: self.relocated.load(Ordering::Acquire),
        }
    }

    fn tables_oldest_first(&self) -> Vec<(u8, FileNumber)> {
        let version = Arc::clone(&self.state.lock().version);
        let lists = version.partitions.iter().flat_map(|levels| newest_first(levels).rev());
        let tables = lists.flat_map(|tables| tables.iter());
        tables.map(|table| (table.meta().partition, table.meta().number)).collect()
    }

    fn reclaim_table(&self, partition: u8, number: FileNumber, percent: u64) -> Result<Visit> {
        let slot = usize::from(partition);
        let version = {
            let state = self.state.lock();
            state.check_writable()?;
            Arc::clone(&state.version)
        };
        let found = version.partitions.get(slot).and_then(|levels| Neighbours::of(levels, number));
        let Some(neighbours) = found else { return Ok(Visit::Replaced) };
        if self.is_quarantined(number) {
            return Ok(Visit::Done);
        }
        let bytes = neighbours.table.meta().len;
        let rule = KeyGc::new(self.bound(slot));
        let rule = rule.keeping_deletes_at(self.retention.lock().kept_deletes(slot));
        let garbage =
            neighbours.estimate_garbage(rule, SAMPLES_AT_THRESHOLD * 100 / percent.max(1))?;
        let discarded = neighbours.estimate_discarded_values(rule)?;
        neighbours.table.findings.discarded_bytes.store(discarded, Ordering::Relaxed);
        // The rewrite costs the size of the table, and also releases the values of the references that it drops.
        let is_worthwhile = match garbage.saturating_add(discarded) {
            0 => percent == 0 && neighbours.has_garbage(rule)?,
            freed => freed.saturating_mul(100) >= bytes * percent,
        };
        // Both would keep the old file on disk.
        drop((version, neighbours));
        if !is_worthwhile {
            return Ok(Visit::Done);
        }
        let live = bytes.saturating_sub(garbage);
        if !self.has_space_to_reclaim(live) {
            return Ok(Visit::NoSpace(live));
        }
        let claimed = self.begin_rewrite(partition, number, Goal::DropGarbage)?;
        let Some(job) = claimed.job() else { return Ok(Visit::Replaced) };
        self.drive(job)?;
        self.delete_all_obsolete_files();
        self.measure_space();
        Ok(Visit::Done)
    }
}
