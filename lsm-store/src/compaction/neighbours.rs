//! [`Neighbours`]: finds the garbage of one table by looking its keys up in the tables above and below it.
//!
//! A table's own statistics count entries, not bytes, and miss everything that another table overwrites or deletes. Lookups
//! find both, so the table can be rewritten alone, with no more free space than its live entries take.

use std::sync::Arc;

use crate::checksum::hash_pair;
use crate::compaction::gc::{GcDecision, KeyGc};
use crate::error::Result;
use crate::internal_key::Kind;
use crate::iter::level::Tables;
use crate::manifest::blobs;
use crate::manifest::version::{Levels, covering};
use crate::sstable::block_iter::BlockIter;
use crate::sstable::filter::key_hash;
use crate::sstable::format::{BlockKind, Handle};
use crate::sstable::reader::Table;
use crate::types::FileNumber;

/// A table, its position, and the runs and levels around it.
#[derive(Clone, Debug)]
pub(crate) struct Neighbours {
    pub(crate) table: Arc<Table>,
    pub(crate) level: usize,
    /// The table's run, in level 0.
    pub(crate) epoch: Option<u64>,
    newer: Vec<Tables>,
    older: Vec<Tables>,
}

/// An estimated size of some of a table's entries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Estimate {
    /// Their bytes in the table.
    pub(crate) own: u64,
    /// The bytes of their values in blob files.
    pub(crate) in_blobs: u64,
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
        let overlapping = |tables: &Tables| {
            let tables: Tables = tables.iter().filter(overlaps).cloned().collect();
            (!tables.is_empty()).then_some(tables)
        };
        Some(Self {
            table: Arc::clone(table),
            level: at.saturating_sub(levels.runs.len()),
            epoch: levels.runs.get(at).map(|run| run.epoch),
            newer: newest_first(levels).take(at).filter_map(overlapping).collect(),
            older: newest_first(levels).skip(at + 1).filter_map(overlapping).collect(),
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
        let hides_older = kind == Kind::Delete && holds(&self.older, key, sequence)?;
        Ok(rule.next(sequence, kind, || hides_older))
    }

    /// Estimates how many of the table's bytes a rewrite would drop, from at most `samples` data blocks.
    pub(crate) fn estimate_garbage(&self, rule: KeyGc, samples: u64) -> Result<Estimate> {
        let (meta, bound) = (self.table.meta(), rule.bound());
        let mut newer = self.newer.iter().flat_map(|tables| tables.iter());
        let may_have_garbage =
            meta.superseded > 0 || newer.any(|table| table.meta().min_sequence <= bound);
        if meta.min_sequence > bound || !may_have_garbage {
            return Ok(Estimate::default());
        }
        self.estimate(samples, bound, |key, sequence, kind| {
            let is_shadowed = meta.superseded > 0
                && self
                    .table
                    .get(key, key_hash(key), bound)?
                    .is_some_and(|newest| newest.sequence > sequence);
            Ok(is_shadowed || self.decide(key, sequence, kind, rule)? != GcDecision::Keep)
        })
    }

    /// Estimates how many of the table's bytes are tombstones with the sequence number `at`.
    pub(crate) fn estimate_deletes(&self, at: u64, samples: u64) -> Result<u64> {
        let meta = self.table.meta();
        if meta.superseded == 0 || !(meta.min_sequence..=meta.max_sequence).contains(&at) {
            return Ok(0);
        }
        let is_kept = |_key: &[u8], sequence, kind| Ok(kind == Kind::Delete && sequence == at);
        Ok(self.estimate(samples, at, is_kept)?.own)
    }

    /// Estimates the bytes of the entries that `matches` selects by key, sequence number and kind.
    fn estimate(
        &self,
        samples: u64,
        seed: u64,
        matches: impl Fn(&[u8], u64, Kind) -> Result<bool>,
    ) -> Result<Estimate> {
        // Sampling by offset weights a block by its size. The jitter keeps periodic data from hiding between samples.
        let offset = |sample: u64| {
            let jitter = hash_pair(&sample.to_le_bytes(), &seed.to_le_bytes());
            let end = self.table.data_end().max(1);
            (sample * end + jitter % end) / samples
        };
        let mut offsets = (0..samples).map(offset).peekable();
        let mut permille = Estimate::default();
        for partition in 0.. {
            let Some(index) = self.table.index_partition(partition, false)? else { break };
            for block in (0..index.len()).filter_map(|at| index.handle(at)) {
                let within = || offsets.next_if(|offset| Some(*offset) < block.end());
                let hits = std::iter::from_fn(within).count() as u64;
                if hits > 0 {
                    let Estimate { own, in_blobs } = self.permille(block, &matches)?;
                    permille.own += hits * own;
                    permille.in_blobs += hits * in_blobs;
                }
            }
        }
        let bytes = |permille: u64| self.table.meta().len.saturating_mul(permille / samples) / 1000;
        Ok(Estimate { own: bytes(permille.own), in_blobs: bytes(permille.in_blobs) })
    }

    /// Returns the size of the matching entries in thousandths of the block's.
    fn permille(
        &self,
        block: Handle,
        matches: impl Fn(&[u8], u64, Kind) -> Result<bool>,
    ) -> Result<Estimate> {
        let mut entries = BlockIter::new(self.table.block(block, BlockKind::Data)?);
        let (mut total, mut matching, mut in_blobs) = (0, 0, 0);
        entries.seek_to_first()?;
        while entries.valid() {
            let (key, sequence) = (entries.key(), entries.sequence());
            let bytes = (key.len() + entries.value().len()) as u64;
            total += bytes;
            if matches(key, sequence, entries.kind())? {
                matching += bytes;
                if entries.kind() == Kind::Blob {
                    in_blobs +=
                        blobs::decode(entries.value())?.stored_bytes().min(u64::from(u32::MAX));
                }
            }
            entries.next()?;
        }
        Ok(Estimate {
            own: matching * 1000 / total.max(1),
            in_blobs: in_blobs * 1000 / total.max(1),
        })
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
