//! Measures the garbage of a table: exactly, or from samples of its blocks.
//!
//! The table's own bytes and the values that it refers to are sampled separately. One block in ten thousand may hold
//! references to more bytes than the whole table has, and a sample by offset would miss it.

use std::ops::ControlFlow;

use lsm_table::checksum::hash_pair;
use lsm_table::error::Result;
use lsm_table::internal_key::Kind;
use lsm_table::sstable::block_iter::BlockIter;
use lsm_table::sstable::filter::key_hash;
use lsm_table::sstable::format::{BlockKind, Handle};
use lsm_table::sstable::reader::Table;

use crate::compaction::gc::{GcDecision, KeyGc};
use crate::compaction::neighbours::Neighbours;
use crate::manifest::blobs;

/// The most blocks of a table from which the garbage among its references is estimated.
const REFERRING_BLOCKS_MAX: usize = 256;

/// The size of some entries of a block.
#[derive(Clone, Copy, Debug, Default)]
struct Weight {
    /// Their bytes in the block.
    own: u64,
    /// The bytes of their values in blob files.
    in_blobs: u64,
}

/// The size of the selected entries of a block, and of all of them.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    selected: Weight,
    all: Weight,
}

impl Neighbours {
    /// Estimates how many of the table's own bytes a rewrite would drop, from at most `samples` data blocks.
    pub(crate) fn estimate_garbage(&self, rule: KeyGc, samples: u64) -> Result<u64> {
        if !self.may_have_garbage(rule.bound()) {
            return Ok(0);
        }
        estimate(&self.table, samples, rule.bound(), |entry| self.is_garbage(entry, rule))
    }

    /// Estimates the bytes in blob files that a rewrite would release. The first call reads the whole table.
    pub(crate) fn estimate_discarded_values(&self, rule: KeyGc) -> Result<u64> {
        if self.table.meta().blob_uses.is_empty() || !self.may_have_garbage(rule.bound()) {
            return Ok(0);
        }
        let is_discarded =
            |entry: &BlockIter| Ok(entry.kind() == Kind::Blob && self.is_garbage(entry, rule)?);
        let mut bytes = 0_u64;
        for (block, stands_for) in referring_blocks(&self.table)? {
            let Share { selected, all } = share(&self.table, *block, is_discarded)?;
            bytes = bytes.saturating_add(scale(*stands_for, selected.in_blobs, all.in_blobs));
        }
        Ok(bytes)
    }

    /// Returns whether a rewrite would drop any entry. Reads the table up to the first such entry.
    pub(crate) fn has_garbage(&self, rule: KeyGc) -> Result<bool> {
        if !self.may_have_garbage(rule.bound()) {
            return Ok(false);
        }
        let found = each_block(&self.table, |block| {
            let garbage = share(&self.table, block, |entry| self.is_garbage(entry, rule))?.selected;
            Ok(if garbage.own > 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found.is_break())
    }

    /// Estimates how many of the table's bytes are tombstones with the sequence number `at`.
    pub(crate) fn estimate_deletes(&self, at: u64, samples: u64) -> Result<u64> {
        let meta = self.table.meta();
        if meta.superseded == 0 || !(meta.min_sequence..=meta.max_sequence).contains(&at) {
            return Ok(0);
        }
        let is_kept =
            |entry: &BlockIter| Ok(entry.kind() == Kind::Delete && entry.sequence() == at);
        estimate(&self.table, samples, at, is_kept)
    }

    fn is_garbage(&self, entry: &BlockIter, rule: KeyGc) -> Result<bool> {
        let (key, sequence, meta) = (entry.key(), entry.sequence(), self.table.meta());
        let is_shadowed = meta.superseded > 0
            && sequence < rule.bound()
            && self
                .table
                .get(key, key_hash(key), rule.bound())?
                .is_some_and(|newest| newest.sequence > sequence);
        Ok(is_shadowed || self.decide(key, sequence, entry.kind(), rule)? != GcDecision::Keep)
    }
}

/// Estimates the bytes of a table that the selected entries take.
fn estimate(
    table: &Table,
    samples: u64,
    seed: u64,
    selects: impl Fn(&BlockIter) -> Result<bool>,
) -> Result<u64> {
    // Sampling by offset weights a block by its size.
    let mut offsets = spread(samples, table.data_end(), seed).peekable();
    let mut bytes = 0;
    let _all = each_block(table, |block| {
        let within = || offsets.next_if(|offset| Some(*offset) < block.end());
        let hits = std::iter::from_fn(within).count() as u64;
        if hits > 0 {
            let Share { selected, all } = share(table, block, &selects)?;
            bytes += hits * scale(table.meta().len, selected.own, all.own);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes / samples)
}

/// Returns the blocks that hold references, or a sample of them that is weighted by the referenced bytes.
fn referring_blocks(table: &Table) -> Result<&[(Handle, u64)]> {
    let known = &table.findings.referring_blocks;
    if let Some(blocks) = known.get() {
        return Ok(blocks);
    }
    let mut blocks = Vec::new();
    let _all = each_block(table, |block| {
        let bytes = share(table, block, |_| Ok(false))?.all.in_blobs;
        blocks.extend((bytes > 0).then_some((block, bytes)));
        Ok(ControlFlow::Continue(()))
    })?;
    if blocks.len() > REFERRING_BLOCKS_MAX {
        let (total, samples) = (table.meta().blob_uses.bytes(), REFERRING_BLOCKS_MAX as u64);
        let (mut points, mut end) = (spread(samples, total, table.meta().kv_digest).peekable(), 0);
        blocks.retain_mut(|(_, bytes)| {
            end = bytes.saturating_add(end);
            let hits = std::iter::from_fn(|| points.next_if(|point| *point < end)).count() as u64;
            *bytes = scale(total, hits, samples);
            hits > 0
        });
    }
    Ok(known.get_or_init(|| blocks.into()))
}

/// Returns ascending points below `end`, one in each of `count` equal parts. The jitter keeps periodic data from hiding
/// between them.
fn spread(count: u64, end: u64, seed: u64) -> impl Iterator<Item = u64> {
    (0..count).map(move |nth| {
        let jitter = hash_pair(&nth.to_le_bytes(), &seed.to_le_bytes()) % end.max(1);
        scale(end, nth, count) + jitter / count
    })
}

/// Returns `value * part / whole`.
fn scale(value: u64, part: u64, whole: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// Visits the data blocks of a table in order, until `visit` breaks.
fn each_block(
    table: &Table,
    mut visit: impl FnMut(Handle) -> Result<ControlFlow<()>>,
) -> Result<ControlFlow<()>> {
    for partition in 0.. {
        let Some(index) = table.index_partition(partition, false)? else { break };
        for block in (0..index.len()).filter_map(|at| index.handle(at)) {
            if visit(block)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn share(
    table: &Table,
    block: Handle,
    selects: impl Fn(&BlockIter) -> Result<bool>,
) -> Result<Share> {
    let mut entries = BlockIter::new(table.block(block, BlockKind::Data)?);
    let mut share = Share::default();
    entries.seek_to_first()?;
    while entries.valid() {
        // Key and value may both be empty.
        let own = (entries.key().len() + entries.value().len()).max(1) as u64;
        let in_blobs = match entries.kind() {
            Kind::Blob => blobs::decode(entries.value())?.stored_bytes().min(u64::from(u32::MAX)),
            Kind::Value | Kind::Delete => 0,
        };
        let selected = selects(&entries)?.then_some(&mut share.selected);
        for weight in selected.into_iter().chain([&mut share.all]) {
            weight.own += own;
            weight.in_blobs += in_blobs;
        }
        entries.next()?;
    }
    Ok(share)
}
