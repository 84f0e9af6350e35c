//! [`Neighbours`]: finds the garbage of one table by looking its keys up in the tables above and below it.
//!
//! A table's own statistics count entries, not bytes, and miss everything that another table overwrites or deletes. Lookups
//! find both, so the table can be rewritten alone, with no more free space than its live entries take.

use std::sync::Arc;

use lsm_table::error::Result;
use lsm_table::internal_key::Kind;
use lsm_table::iter::level::Tables;
use lsm_table::sstable::filter::key_hash;
use lsm_table::sstable::reader::Table;
use lsm_table::types::FileNumber;

use crate::compaction::gc::{GcDecision, KeyGc};
use crate::manifest::version::{Levels, covering};

/// A table, its position, and the runs and levels around it.
#[derive(Clone, Debug)]
pub(crate) struct Neighbours {
    pub(crate) table: Arc<Table>,
    pub(crate) level: usize,
    /// The table's run, in level 0.
    pub(crate) epoch: Option<u64>,
    newer: Vec<Tables>,
    older: Vec<Tables>,
    /// Older tables that cannot be consulted, and so may hold any key in their range.
    older_damaged: Vec<Arc<Table>>,
}

/// Returns the runs and levels of a partition, newest first.
pub(crate) fn newest_first(levels: &Levels) -> impl DoubleEndedIterator<Item = &Tables> {
    levels.runs.iter().map(|run| &run.tables).chain(&levels.levels)
}

impl Neighbours {
    /// Locates a table. Returns `None` if it has been replaced.
    pub(crate) fn of(levels: &Levels, number: FileNumber) -> Option<Self> {
        let (at, table) = newest_first(levels).enumerate().find_map(|(at, tables)| {
            Some((at, tables.iter().find(|table| table.meta().number == number)?))
        })?;
        let overlaps = |other: &&Arc<Table>| {
            table.covers(&other.meta().smallest.user_key)
                || other.covers(&table.meta().smallest.user_key)
        };
        let older = || newest_first(levels).skip(at + 1);
        let overlapping = |tables: &Tables| {
            let intact = tables.iter().filter(overlaps).filter(|other| !other.has_damage());
            let tables: Tables = intact.cloned().collect();
            (!tables.is_empty()).then_some(tables)
        };
        let intact: Vec<Tables> = older().filter_map(overlapping).collect();
        // Derived from `intact`, so that a report that comes or goes meanwhile leaves no table out of both lists.
        let is_intact = |other: &Arc<Table>| {
            let first = &other.meta().smallest.user_key;
            intact.iter().filter_map(|it| covering(it, first)).any(|it| Arc::ptr_eq(it, other))
        };
        let below = older().flat_map(|tables| tables.iter()).filter(overlaps);
        let older_damaged = below.filter(|other| !is_intact(other)).cloned().collect();
        Some(Self {
            table: Arc::clone(table),
            level: at.saturating_sub(levels.runs.len()),
            epoch: levels.runs.get(at).map(|run| run.epoch),
            newer: newest_first(levels).take(at).filter_map(overlapping).collect(),
            older: intact,
            older_damaged,
        })
    }

    /// Decides whether to keep an entry that no other entry of its own table shadows. `rule` has seen no version yet.
    pub(crate) fn decide(
        &self,
        key: &[u8],
        sequence: u64,
        kind: Kind,
        mut rule: KeyGc,
    ) -> Result<GcDecision> {
        let bound = rule.bound();
        if sequence > bound {
            return Ok(GcDecision::Keep);
        }
        if holds(&self.newer, key, bound)? {
            return Ok(GcDecision::Shadowed);
        }
        let hides_older = kind == Kind::Delete
            && (self.older_damaged.iter().any(|table| table.covers(key))
                || holds(&self.older, key, sequence)?);
        Ok(rule.next(sequence, kind, || hides_older))
    }

    /// Returns false if the table cannot have garbage at the retention bound `bound`. Does no I/O.
    pub(crate) fn may_have_garbage(&self, bound: u64) -> bool {
        let meta = self.table.meta();
        let mut newer = self.newer.iter().flat_map(|tables| tables.iter());
        meta.min_sequence <= bound
            && (meta.superseded > 0 || newer.any(|table| table.meta().min_sequence <= bound))
    }
}

/// Returns whether any of `lists` has a version of `key` at or below `sequence`.
fn holds(lists: &[Tables], key: &[u8], sequence: u64) -> Result<bool> {
    let hash = key_hash(key);
    for table in lists.iter().filter_map(|tables| covering(tables, key)) {
        if table.get(key, hash, sequence)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
