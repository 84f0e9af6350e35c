//! Chooses the blob files to collect.
//!
//! A blob file is collected by rewriting each table that refers to it, in place, and copying the referenced values to a
//! new blob file. Tables are small next to their values, and one rewrite serves many files. The values end up in key
//! order, which also speeds up scans.
//!
//! No state is kept between jobs. Each one leaves its victims sparser, so they are chosen again until they are gone. Their
//! remaining values always fit in the free space together, so a collection that has begun can finish.

use std::cmp::Reverse;

use lsm_table::sstable::reader::Table;
use lsm_table::types::FileNumber;

use crate::manifest::blobs::{BlobFile, Blobs};
use crate::manifest::version::Levels;

/// The share of garbage from which a blob file is collected in the background. A value is then copied at most once per
/// value that is discarded.
pub(crate) const GARBAGE_PERCENT: u64 = 50;

/// The limit on the live values of one set of victims, in full tables. It bounds the duration of a job.
const TABLES_MAX: u64 = 8;

/// A collection works in portions of this fraction of the blob files. Files of different ages then coexist, and the
/// sparsest has about twice the average share of garbage, which halves the copying.
const PORTION_DIVISOR: u64 = 16;
/// The values of a portion take at least this many times the size of the tables that are rewritten for them.
const PORTION_TABLES_FACTOR: u64 = 8;

/// A file is small below this fraction of a full table. Every flush of an almost idle store may leave one.
const SMALL_DIVISOR: u64 = 16;
/// Small files are merged once they outnumber the tables by this many.
const SMALL_FILES_MAX: usize = 32;

/// Returns the size of a portion of `blobs`, which is never that of a small file.
pub(crate) fn portion_bytes(blobs: &Blobs, table_bytes: u64) -> u64 {
    (blobs.bytes() / PORTION_DIVISOR).max(table_bytes / SMALL_DIVISOR)
}

/// The next step of a collection.
#[derive(Debug)]
pub(crate) enum Plan {
    /// No file is worth collecting.
    Idle,
    /// The smallest collection needs this many bytes of free space.
    NoSpace(u64),
    /// Rewrite one of `tables`, preferably the first, and move its values out of `victims`.
    Rewrite { tables: Vec<FileNumber>, victims: Blobs },
}

/// The inputs of planning.
pub(crate) struct Planner<'a> {
    pub(crate) levels: &'a Levels,
    pub(crate) table_bytes: u64,
    /// Returns whether a table or blob file must be left alone.
    pub(crate) is_excluded: &'a dyn Fn(&Table) -> bool,
    /// Measures the bytes that a job may write.
    pub(crate) room: &'a dyn Fn() -> u64,
}

impl Planner<'_> {
    /// Plans to collect the files of which at least `percent` is garbage.
    pub(crate) fn sparse(&self, percent: u64) -> Plan {
        let mut sparse = self.candidates(|file| {
            let garbage = file.garbage_bytes();
            garbage > 0 && garbage * 100 >= file.table.meta().len * percent
        });
        let live_permille =
            |file: &BlobFile| file.live_bytes() * 1000 / file.table.meta().len.max(1);
        sparse.sort_by_key(|file| (live_permille(file), file.table.meta().number));
        // The tables are rewritten too, which a little garbage does not justify.
        let garbage: u64 = sparse.iter().map(|file| file.garbage_bytes()).sum();
        let all: Blobs = sparse.iter().copied().collect();
        let tables: u64 = self.users(&all).map(len).sum();
        if garbage == 0 || garbage * 100 < tables * percent {
            return Plan::Idle;
        }
        let portion = portion_bytes(&self.levels.blobs, self.table_bytes)
            .max(tables.saturating_mul(PORTION_TABLES_FACTOR));
        let chosen = match self.fitting(&sparse, portion) {
            Ok(chosen) => chosen,
            Err(needed) => return Plan::NoSpace(needed),
        };
        // Finishing the sparsest file first frees space soonest.
        let first: Blobs = chosen.iter().copied().take(1).collect();
        let tables = self.users(&first).map(|table| table.meta().number).collect();
        Plan::Rewrite { tables, victims: chosen.into_iter().collect() }
    }

    /// Plans to merge small files, if there are many.
    pub(crate) fn small(&self) -> Plan {
        let mut small =
            self.candidates(|file| file.table.meta().len < self.table_bytes / SMALL_DIVISOR);
        if small.len() <= SMALL_FILES_MAX {
            return Plan::Idle;
        }
        small.sort_by_key(|file| (file.live_bytes(), file.table.meta().number));
        let victims: Blobs =
            self.fitting(&small, u64::MAX).unwrap_or_default().into_iter().collect();
        let mut users: Vec<&Table> = self.users(&victims).collect();
        if victims.files().count() <= SMALL_FILES_MAX + users.len() {
            return Plan::Idle;
        }
        // A rewrite leaves one small file, so only a table that refers to several makes progress.
        users.retain(|table| victims.used_by(table.meta()) > 1);
        users.sort_by_cached_key(|table| Reverse(victims.used_by(table.meta())));
        Plan::Rewrite { tables: users.iter().map(|table| table.meta().number).collect(), victims }
    }

    /// Returns the wanted files that can be emptied, which requires rewriting all of their tables.
    fn candidates(&self, is_wanted: impl Fn(&BlobFile) -> bool) -> Vec<&BlobFile> {
        let mut files: Vec<&BlobFile> =
            self.levels.blobs.files().filter(|f| is_wanted(f)).collect();
        if !files.is_empty() {
            files.retain(|file| !(self.is_excluded)(&file.table));
            for stuck in self.levels.tables().filter(|table| (self.is_excluded)(table)) {
                files.retain(|file| !stuck.meta().blob_uses.contains(file.table.blob_id()));
            }
        }
        files
    }

    /// Returns the tables that refer to any of `files`.
    fn users(&self, files: &Blobs) -> impl Iterator<Item = &Table> {
        self.levels.tables().map(|table| &**table).filter(|table| files.used_by(table.meta()) > 0)
    }

    /// Returns the first of `files` whose values fit in `portion`, and on the disk together with one table, or else the
    /// space that the smallest needs.
    fn fitting<'f>(&self, files: &[&'f BlobFile], portion: u64) -> Result<Vec<&'f BlobFile>, u64> {
        let table = self.users(&files.iter().copied().collect()).map(len).max().unwrap_or(0);
        let room = (self.room)().saturating_sub(table);
        let limit = room.min(portion).min(self.table_bytes.saturating_mul(TABLES_MAX));
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        for file in files {
            if bytes + file.live_bytes() <= if chosen.is_empty() { room } else { limit } {
                bytes += file.live_bytes();
                chosen.push(*file);
            }
        }
        if chosen.is_empty() {
            return Err(table + files.iter().map(|file| file.live_bytes()).min().unwrap_or(0));
        }
        Ok(chosen)
    }
}

const fn len(table: &Table) -> u64 {
    table.meta().len
}
