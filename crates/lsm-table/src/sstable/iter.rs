//! Iterates over a table in both directions and within bounds: top entries → index partition → data block.
//!
//! The current blocks stay pinned until others are needed, so a nearby seek needs no cache lookup. A seek never relies
//! on the current position: it reuses the current block only if the block's first entry and separator enclose the
//! target.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::CacheKind;
use crate::error::Result;
use crate::internal_key::{Kind, compare};
use crate::iter::bounds::SharedBounds;
use crate::iter::reading::{FillCache, Reading};
use crate::sstable::block::Block;
use crate::sstable::block_iter::BlockIter;
use crate::sstable::index::IndexPartition;
use crate::sstable::read_ahead::ReadAhead;
use crate::sstable::reader::Table;

/// The least length of a short scan. A longer scan fills the cache only while there is room, which it rechecks at this
/// interval.
pub const SHORT_SCAN_BYTES: u64 = 256 * 1024;
/// A scan of a table is also short below this fraction of the cache, so that values do not keep the keys of a list out.
const SHORT_SCAN_DIVISOR: u64 = 16;

/// An iterator over one table.
#[derive(Debug)]
pub struct TableIter {
    table: Arc<Table>,
    reading: Reading,
    /// The form of the data blocks that this iterator needs.
    blocks: CacheKind,
    bounds: SharedBounds,
    /// An index partition and its position in the top block.
    index: Option<(usize, Arc<IndexPartition>)>,
    /// The index of the current block in the partition; past the last block once the partition is exhausted.
    at: usize,
    data: BlockIter,
    /// Set if `data` holds the block at `at`.
    loaded: bool,
    ahead: ReadAhead,
    /// The bytes of data blocks scanned since the last seek, as the cache would hold them. `fill` determines whether the next block is cached.
    scanned: u64,
    fill: bool,
    /// Set if the bound in the direction of iteration falls within the current block, so each key must be checked.
    check_bound: bool,
}

impl TableIter {
    /// Creates an unbounded iterator, which is invalid and reads nothing until the first seek.
    pub fn new(table: Arc<Table>, reading: Reading) -> Self {
        Self {
            blocks: table.blocks_for(reading.newest_at),
            table,
            reading,
            bounds: None,
            index: None,
            at: 0,
            data: BlockIter::empty(),
            loaded: false,
            ahead: ReadAhead::new(reading.purpose),
            scanned: 0,
            fill: !matches!(reading.fill, FillCache::Never),
            check_bound: false,
        }
    }

    /// Switches to another table, keeping the buffers.
    pub(crate) fn set_table(&mut self, table: Arc<Table>) {
        self.blocks = table.blocks_for(self.reading.newest_at);
        self.table = table;
        self.ahead.reset();
        self.index = None;
        self.loaded = false;
        self.data.clear();
    }

    /// Changes the bounds and invalidates the iterator.
    pub(crate) fn set_bounds(&mut self, bounds: SharedBounds) {
        self.bounds = bounds;
        self.data.invalidate();
    }

    /// Returns whether the iterator is at an entry. The accessors are meaningful only while it is.
    pub const fn valid(&self) -> bool {
        self.data.valid()
    }

    pub(crate) const fn invalidate(&mut self) {
        self.data.invalidate();
    }

    /// Returns the user key of the current entry, without its sequence number.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.data.key()
    }

    /// Returns the sequence number of the write that made the current entry.
    pub const fn sequence(&self) -> u64 {
        self.data.sequence()
    }

    /// Returns whether the current entry is a value, a tombstone or a reference to a blob file.
    pub const fn kind(&self) -> Kind {
        self.data.kind()
    }

    /// Returns the value as stored, which for [`Kind::Blob`] is the encoded reference.
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.data.value()
    }

    pub(crate) fn value_bytes(&self) -> Bytes {
        self.data.value_bytes()
    }

    /// See [`BlockIter::repeats_key`].
    pub(crate) const fn repeats_key(&self) -> bool {
        self.data.repeats_key()
    }

    /// See [`BlockIter::is_newest`].
    pub(crate) const fn is_newest(&self) -> bool {
        self.data.is_newest()
    }

    /// Returns whether steps would pass versions of the current key up to the end of the block, and beyond.
    pub(crate) fn is_in_long_history(&self) -> bool {
        let is_cut = |index: &IndexPartition| {
            index.continues(self.at) && index.compare(self.at, self.key()).is_eq()
        };
        self.blocks == CacheKind::Data
            && self.index.as_ref().is_some_and(|(_, index)| is_cut(index))
    }

    /// Moves to the first entry, skipping index partitions that [`Reading`] excludes. Only the upper bound is checked.
    pub fn seek_to_first(&mut self) -> Result<()> {
        self.data.invalidate();
        if !self.open_index(self.wanted_from(0))? {
            return Ok(());
        }
        self.go_to(0);
        self.open_data()?;
        self.data.seek_to_first()?;
        self.check_upper();
        Ok(())
    }

    pub(crate) fn seek_to_last(&mut self) -> Result<()> {
        self.data.invalidate();
        if !self.open_index(self.table.top().len().saturating_sub(1))? {
            return Ok(());
        }
        self.go_to_last_block();
        self.open_data()?;
        self.data.seek_to_last()?;
        self.check_lower()
    }

    /// Moves to the first entry at or after `(key, sequence)`.
    pub(crate) fn seek(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.search(key, sequence)?;
        if !self.at_a_block() {
            return Ok(());
        }
        self.check_upper();
        // The target may lie between the block's last entry and its separator.
        if self.data.valid() || self.check_bound { Ok(()) } else { self.next_block() }
    }

    /// Moves to the last entry at or before `(key, sequence)`.
    pub(crate) fn seek_for_prev(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.search(key, sequence)?;
        if !self.at_a_block() {
            return self.seek_to_last();
        }
        if !self.data.valid() {
            self.data.seek_to_last()?;
        } else if compare((self.key(), self.sequence()), (key, sequence)).is_gt() {
            self.data.prev()?;
            if !self.data.valid() {
                return self.prev_block();
            }
        }
        self.check_lower()
    }

    /// Moves to the next entry. Requires a valid iterator and a preceding forward seek.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "a cursor, which also moves back")]
    pub fn next(&mut self) -> Result<()> {
        self.data.next()?;
        if self.check_bound {
            self.stop_above();
        } else if !self.data.valid() {
            return self.next_block();
        }
        Ok(())
    }

    /// Moves to the previous entry. Requires a valid iterator and a preceding backward seek.
    #[inline]
    pub(crate) fn prev(&mut self) -> Result<()> {
        self.data.prev()?;
        if self.check_bound {
            self.stop_below();
        } else if !self.data.valid() {
            return self.prev_block();
        }
        Ok(())
    }

    /// Loads the block that may hold the target, and moves `data` to the first entry at or after it. `data` is invalid
    /// if the target is after all entries of that block, and no block is selected if it is after all blocks.
    fn search(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.data.invalidate();
        if !self.in_current_block(key, sequence)? {
            self.scanned = 0;
            self.fill = self.reading.fill != FillCache::Never;
            let partition = self.wanted_from(self.table.partition_of(key));
            if !self.open_index(partition)? {
                return Ok(());
            }
            let at = self.index.as_ref().map_or(0, |(_, index)| index.find(key, sequence));
            self.go_to(at);
            if !self.at_a_block() {
                // The target lies between this partition's last version of the key and the next key.
                if !self.open_index(self.wanted_from(partition + 1))? {
                    return Ok(());
                }
                self.go_to(0);
            }
            self.open_data()?;
        }
        self.data.seek(key, sequence)
    }

    /// Returns whether the target is between the first entry and the separator of the current block, inclusive.
    fn in_current_block(&self, key: &[u8], sequence: u64) -> Result<bool> {
        let Some((_, index)) = &self.index else { return Ok(false) };
        Ok(self.loaded
            && index.ends_at_or_after(self.at, key, sequence)
            && self.data.begins_at_or_before(key, sequence)?)
    }

    /// Returns the first partition from `partition` on that has entries at or above `reading.since`.
    fn wanted_from(&self, partition: usize) -> usize {
        if self.reading.since == 0 {
            return partition;
        }
        let rest = self.table.top().get(partition..).unwrap_or_default();
        let skipped = rest.iter().take_while(|t| t.max_sequence < self.reading.since).count();
        partition + skipped
    }

    /// Opens a partition, to be followed by [`go_to`](Self::go_to). Returns `false`, with no block selected, if it does
    /// not exist.
    fn open_index(&mut self, partition: usize) -> Result<bool> {
        if self.index.as_ref().is_some_and(|(open, _)| *open == partition) {
            return Ok(true);
        }
        self.index = None;
        self.loaded = false;
        let fill = self.reading.fill != FillCache::Never;
        let index = match self.table.key_block_index(partition, &self.reading) {
            None => self.table.index_partition(partition, fill)?,
            keys => keys,
        };
        self.index = index.map(|index| (partition, index));
        Ok(self.index.is_some())
    }

    fn at_a_block(&self) -> bool {
        self.at < self.block_count()
    }

    /// Returns the number of blocks in the current index partition.
    fn block_count(&self) -> usize {
        self.index.as_ref().map_or(0, |(_, index)| index.len())
    }

    /// Selects a block of the index partition, or the position past the last, without moving `data`.
    const fn go_to(&mut self, at: usize) {
        self.loaded &= self.at == at;
        self.at = at;
    }

    fn go_to_last_block(&mut self) {
        self.go_to(self.block_count().saturating_sub(1));
    }

    /// Loads the block at `at` into `data`.
    fn open_data(&mut self) -> Result<()> {
        if !self.loaded
            && let Some(block) = self.read_data()?
        {
            self.data.set_block(block);
            self.loaded = true;
        }
        Ok(())
    }

    /// Reads the block at `at`. `loaded` is cleared until the caller has installed the block.
    fn read_data(&mut self) -> Result<Option<Block>> {
        self.loaded = false;
        let Some((_, index)) = &self.index else { return Ok(None) };
        if index.handle(self.at).is_none() {
            return Ok(None);
        }
        let block =
            self.table.block_ahead(index, self.at, self.blocks, self.fill, &mut self.ahead)?;
        let before = self.scanned / SHORT_SCAN_BYTES;
        self.scanned += block.len() as u64;
        if self.reading.fill == FillCache::WhileRoom && self.scanned / SHORT_SCAN_BYTES > before {
            let cache = self.table.cache();
            self.fill = self.scanned < cache.capacity() / SHORT_SCAN_DIVISOR || cache.has_room();
        }
        Ok(Some(block))
    }

    /// Selects the nearest block from `at` on that holds more than superseded versions, if those can be skipped. The
    /// first and last blocks of a partition always do.
    fn go_to_needed(&mut self, at: usize, backward: bool) {
        let index = self.index.as_ref().filter(|_| self.blocks == CacheKind::Present);
        self.go_to(index.map_or(at, |(_, index)| index.skip_superseded(at, backward)));
    }

    /// Moves to the first entry after the current data block.
    fn next_block(&mut self) -> Result<()> {
        self.go_to_needed(self.at + 1, false);
        if !self.at_a_block() {
            let next = self.index.as_ref().map_or(0, |(partition, _)| partition + 1);
            if !self.open_index(self.wanted_from(next))? {
                return Ok(());
            }
            self.go_to(0);
        }
        if let Some(block) = self.read_data()? {
            self.data.continue_in(block)?;
            self.loaded = true;
        }
        self.check_upper();
        Ok(())
    }

    /// Moves to the last entry before the current data block.
    fn prev_block(&mut self) -> Result<()> {
        if let Some(before) = self.at.checked_sub(1) {
            self.go_to_needed(before, true);
        } else {
            let Some(before) = self.index.as_ref().and_then(|(p, _)| p.checked_sub(1)) else {
                return Ok(());
            };
            self.open_index(before)?;
            self.go_to_last_block();
        }
        if let (Some(bounds), Some((_, index))) = (&self.bounds, &self.index)
            && !bounds.is_above_lower(|lower| index.compare(self.at, lower))
        {
            return Ok(());
        }
        self.open_data()?;
        self.data.seek_to_last()?;
        self.check_lower()
    }

    /// Applies the upper bound after moving into a block. Keys need checking only if the separator exceeds the bound.
    fn check_upper(&mut self) {
        self.check_bound = match (&self.bounds, &self.index) {
            (Some(bounds), Some((_, index))) => {
                !bounds.is_below_upper(|upper| index.compare(self.at, upper))
            }
            _ => false,
        };
        if self.check_bound {
            self.stop_above();
        }
    }

    /// Applies the lower bound after moving into a block. Keys need checking only if the first one is below the bound.
    fn check_lower(&mut self) -> Result<()> {
        let below = |lower: &[u8]| self.data.first_key_cmp(lower);
        let first_is_outside = match self.bounds.as_ref().map(|b| &b.lower) {
            None | Some(Bound::Unbounded) => Ok(false),
            Some(Bound::Included(lower)) => below(lower).map(Ordering::is_lt),
            Some(Bound::Excluded(lower)) => below(lower).map(Ordering::is_le),
        };
        self.check_bound = first_is_outside.inspect_err(|_| self.data.invalidate())?;
        if self.check_bound {
            self.stop_below();
        }
        Ok(())
    }

    fn stop_above(&mut self) {
        if self.bounds.as_ref().is_some_and(|b| !b.below_upper(self.data.key())) {
            self.data.invalidate();
        }
    }

    fn stop_below(&mut self) {
        if self.bounds.as_ref().is_some_and(|b| !b.above_lower(self.data.key())) {
            self.data.invalidate();
        }
    }
}
