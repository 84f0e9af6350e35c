//! A version: an immutable set of the open tables of every partition, by level.
//!
//! Invariants, checked when a version is built:
//! 1. Below level 0 the tables of a level are in order and no two share a user key.
//! 2. Level 0 runs are ordered by epoch, newest first, and each run satisfies invariant 1.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use lsm_table::error::{Error, Result};
use lsm_table::iter::level::{LevelIter, Tables};
use lsm_table::iter::merge::Source;
use lsm_table::iter::reading::Reading;
use lsm_table::sstable::key_index::KeyIndex;
use lsm_table::sstable::reader::{FoundEntry, LastBlock, Table};
use lsm_table::types::FileNumber;

use crate::manifest::blobs::Blobs;
use crate::manifest::state::ManifestState;
use crate::options::{BLOB_LEVEL, LEVELS};

/// A sorted run of level 0: the tables of one flush. (Not to be confused with the run of batches that a
/// writer publishes.)
#[derive(Clone, Debug)]
pub(crate) struct SortedRun {
    pub(crate) epoch: u64,
    pub(crate) tables: Tables,
    bounds: Bounds,
    least: CachedMin,
}

impl SortedRun {
    pub(crate) fn new(epoch: u64, tables: Tables) -> Self {
        Self { epoch, tables, bounds: Bounds::default(), least: CachedMin::default() }
    }
}

/// The smallest and largest user keys of the tables in a run or level, so that a search touches only the table that it
/// finds.
#[derive(Clone, Debug, Default)]
struct Bounds(OnceLock<Arc<(KeyIndex, KeyIndex)>>);

impl Bounds {
    fn of(tables: &[Arc<Table>]) -> Arc<(KeyIndex, KeyIndex)> {
        let smallest = tables.iter().map(|t| t.meta().smallest.user_key.as_slice());
        let largest = tables.iter().map(|t| t.meta().largest.user_key.as_slice());
        Arc::new((KeyIndex::new(smallest), KeyIndex::new(largest)))
    }

    /// Returns the bounds for the replacement list. If this list has been searched, they are built eagerly, so that no
    /// reader has to wait.
    fn renewed(&self, tables: &[Arc<Table>]) -> Self {
        let searched = self.0.get().is_some();
        Self(if searched { OnceLock::from(Self::of(tables)) } else { OnceLock::new() })
    }

    /// Returns the table of a sorted, disjoint list that may hold `key`. Every call must pass the same list, because
    /// its bounds are cached.
    fn covering<'t>(&self, tables: &'t [Arc<Table>], key: &[u8]) -> Option<&'t Arc<Table>> {
        if tables.is_empty() {
            return None;
        }
        let (smallest, largest) = &**self.0.get_or_init(|| Self::of(tables));
        let at = largest.first_at_or_after(key, |_| false);
        tables.get(at).filter(|_| smallest.compare(at, key).is_le())
    }
}

/// A cached minimum over the tables of a run or level, so that an edit does not recompute it for untouched lists.
type CachedMin = OnceLock<Option<u64>>;

/// The tables of one partition.
#[derive(Clone, Debug)]
pub(crate) struct Levels {
    /// Level 0, newest first.
    pub(crate) runs: Vec<SortedRun>,
    /// The levels; the first is always empty, since level 0 is in `runs`.
    pub(crate) levels: Vec<Tables>,
    pub(crate) blobs: Arc<Blobs>,
    /// The key bounds of each of `levels`.
    bounds: Vec<Bounds>,
    least: Vec<CachedMin>,
    /// The size of each level, including level 0. Maintained incrementally, so that an edit need not scan all tables.
    sizes: [u64; LEVELS],
}

/// The open tables of all partitions.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) partitions: Vec<Levels>,
}

impl Version {
    /// Builds the version that the manifest describes from the open tables.
    ///
    /// # Errors
    /// `Corruption` of the manifest if tables in a level overlap or a table is missing.
    pub(crate) fn build(
        state: &ManifestState,
        open: &BTreeMap<FileNumber, Arc<Table>>,
        manifest: &Path,
    ) -> Result<Self> {
        let corrupt = |detail: String| Error::corruption(manifest, 0, detail);
        let mut partitions = Vec::new();
        for partition in 0..state.partitions.len() {
            let mut runs: BTreeMap<u64, Vec<Arc<Table>>> = BTreeMap::new();
            let mut levels: Vec<Vec<Arc<Table>>> = vec![Vec::new(); LEVELS];
            let mut blobs = Blobs::default();
            for placed in
                state.tables.values().filter(|t| usize::from(t.meta.partition) == partition)
            {
                let number = placed.meta.number;
                let table = open
                    .get(&number)
                    .ok_or_else(|| corrupt(format!("table {number} is not open")))?;
                if placed.level == 0 {
                    runs.entry(placed.l0_epoch).or_default().push(Arc::clone(table));
                } else if placed.level == BLOB_LEVEL {
                    blobs.insert(Arc::clone(table)).map_err(corrupt)?;
                } else if let Some(level) = levels.get_mut(placed.level) {
                    level.push(Arc::clone(table));
                }
            }
            for table in runs.values().chain(&levels).flatten() {
                blobs.refer(table.meta()).map_err(corrupt)?;
            }
            let runs = runs.into_iter().rev().map(|(epoch, tables)| {
                let tables =
                    in_order(tables).map_err(|d| corrupt(format!("level 0 run {epoch}: {d}")))?;
                Ok(SortedRun::new(epoch, tables))
            });
            let levels = levels.into_iter().enumerate().map(|(level, tables)| {
                in_order(tables)
                    .map_err(|d| corrupt(format!("partition {partition} level {level}: {d}")))
            });
            let runs = runs.collect::<Result<Vec<SortedRun>>>()?;
            let levels = levels.collect::<Result<Vec<Tables>>>()?;
            let bounds = levels.iter().map(|_| Bounds::default()).collect();
            let least = levels.iter().map(|_| CachedMin::default()).collect();
            let mut sizes = [0; LEVELS];
            for (size, tables) in sizes.iter_mut().zip(&levels) {
                *size = tables.iter().map(|t| t.meta().len).sum();
            }
            sizes[0] = runs.iter().flat_map(|r| r.tables.iter()).map(|t| t.meta().len).sum();
            partitions.push(Levels { runs, levels, blobs: Arc::new(blobs), bounds, least, sizes });
        }
        Ok(Self { partitions })
    }

    /// Returns all files: the tables of the tree and the blob files.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.partitions.iter().flat_map(|levels| levels.tables().chain(levels.blobs.tables()))
    }
}

/// Sorts tables and checks that none share a user key.
fn in_order(mut tables: Vec<Arc<Table>>) -> std::result::Result<Tables, String> {
    tables.sort_by(|a, b| a.meta().smallest.user_key.cmp(&b.meta().smallest.user_key));
    for (a, b) in tables.iter().zip(tables.iter().skip(1)) {
        if a.meta().largest.user_key >= b.meta().smallest.user_key {
            return Err(format!("tables {} and {} overlap", a.meta().number, b.meta().number));
        }
    }
    Ok(Tables::from(tables))
}

/// Returns the table of a sorted, disjoint list that may hold `key`.
pub(crate) fn covering<'a>(tables: &'a [Arc<Table>], key: &[u8]) -> Option<&'a Arc<Table>> {
    let at = tables.partition_point(|t| t.meta().largest.user_key.as_slice() < key);
    tables.get(at).filter(|t| t.covers(key))
}

impl Levels {
    /// Replaces the tables of a level, if there is such a level.
    pub(crate) fn replace(&mut self, level: usize, tables: Tables) {
        if let (Some(old), Some(bounds), Some(least)) =
            (self.levels.get_mut(level), self.bounds.get_mut(level), self.least.get_mut(level))
        {
            *bounds = bounds.renewed(&tables);
            *least = CachedMin::default();
            *old = tables;
        }
    }

    /// Returns the minimum of `of` over all tables. The result is cached, so every call must pass the same function.
    pub(crate) fn least(&self, of: fn(&Table) -> Option<u64>) -> Option<u64> {
        let runs = self.runs.iter().map(|run| (&run.tables, &run.least));
        let lists = runs.chain(self.levels.iter().zip(&self.least));
        let least = |tables: &Tables| tables.iter().filter_map(|table| of(table)).min();
        lists.filter_map(|(tables, known)| *known.get_or_init(|| least(tables))).min()
    }

    /// Returns the size of each level, including level 0.
    pub(crate) const fn sizes(&self) -> &[u64; LEVELS] {
        &self.sizes
    }

    /// Updates the size of a level for removed and added tables.
    pub(crate) fn resize(&mut self, level: usize, removed: &[Arc<Table>], added: &[Arc<Table>]) {
        let bytes = |tables: &[Arc<Table>]| tables.iter().map(|t| t.meta().len).sum::<u64>();
        if let Some(size) = self.sizes.get_mut(level) {
            *size = size.saturating_sub(bytes(removed)) + bytes(added);
        }
    }

    /// Returns the tables of the tree, without the blob files.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        let runs = self.runs.iter().flat_map(|r| r.tables.iter());
        runs.chain(self.levels.iter().flat_map(|l| l.iter()))
    }

    /// Returns the newest version of `key` at or below `sequence`. Searches newer runs and upper levels first, since
    /// their versions of a key are newer.
    pub(crate) fn get(&self, key: &[u8], hash: u64, sequence: u64) -> Result<Option<FoundEntry>> {
        for (tables, bounds) in self.lists() {
            if let Some(table) = bounds.covering(tables, key)
                && let Some(found) = table.get(key, hash, sequence)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Like [`Levels::get`], but returns `None` if the lookup would need I/O.
    pub(crate) fn get_in_memory(
        &self,
        key: &[u8],
        hash: u64,
        sequence: u64,
    ) -> Option<Result<Option<FoundEntry>>> {
        for (tables, bounds) in self.lists() {
            let Some(table) = bounds.covering(tables, key) else { continue };
            match table.get_in_memory(key, hash, sequence)? {
                Ok(None) => {}
                found => return Some(found),
            }
        }
        Some(Ok(None))
    }

    /// Like [`Levels::get`], for keys in ascending order. `last` starts empty and caches one block per run and level.
    /// `waited` is set if the lookup had to wait for the disk.
    pub(crate) fn get_next(
        &self,
        key: &[u8],
        hash: u64,
        sequence: u64,
        last: &mut Vec<LastBlock>,
        waited: &mut bool,
    ) -> Result<Option<FoundEntry>> {
        last.resize_with(self.runs.len() + self.levels.len(), LastBlock::default);
        for ((tables, bounds), last) in self.lists().zip(last) {
            if let Some(table) = bounds.covering(tables, key)
                && let Some(found) = table.get_next(key, hash, sequence, last, waited)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Prefetches the block that [`Levels::get`] will search, according to the filters.
    pub(crate) fn read_soon(&self, key: &[u8], hash: u64, sequence: u64) {
        // Errors are ignored here; the actual read reports them.
        let _expected = self.lists().any(|(tables, bounds)| {
            let table = bounds.covering(tables, key);
            table.is_some_and(|t| t.read_soon(key, hash, sequence).unwrap_or(true))
        });
    }

    /// Returns all runs and levels, newest first.
    fn lists(&self) -> impl Iterator<Item = (&Tables, &Bounds)> {
        let runs = self.runs.iter().map(|run| (&run.tables, &run.bounds));
        runs.chain(self.levels.iter().zip(&self.bounds))
    }

    /// Adds one source for each run and level with tables that `reading` needs.
    pub(crate) fn sources(&self, reading: Reading, out: &mut Vec<Source>) {
        for tables in self.runs.iter().map(|r| &r.tables).chain(&self.levels) {
            let wanted = |table: &Arc<Table>| table.meta().max_sequence >= reading.since;
            // Most readers need all tables, which requires no per-table check.
            let tables = match reading.since == 0 || tables.iter().all(wanted) {
                true => Arc::clone(tables),
                false => tables.iter().filter(|t| wanted(t)).cloned().collect(),
            };
            if tables.iter().any(|table| reading.reaches(table.meta().min_sequence)) {
                out.push(Source::Level(Box::new(LevelIter::new(tables, reading))));
            }
        }
    }
}
