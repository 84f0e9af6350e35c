//! Converts the tables that were written before values were separated, or before key blocks, as far as there is space.
//!
//! A conversion can enlarge the data severalfold, because similar values share a compressed block only inside a table.
//! How much is known only afterwards. A conversion job is therefore undone if its outputs do not fit, and any other job
//! converts its inputs only if the worst case fits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_table::error::Result;
use lsm_table::format_version::Formats;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::key_block;
use lsm_table::sstable::reader::Table;

use crate::compaction::claims::Claims;
use crate::compaction::neighbours::newest_first;
use crate::manifest::edit::Item;
use crate::manifest::version::Levels;
use crate::store::Store;
use crate::store::background::compaction::Compaction;
use crate::store::background::rewrite::Goal;
use crate::store::inner::Inner;

/// An upper bound on the bytes that separating a value adds, apart from the copies of its key and its head.
const VALUE_OVERHEAD_BYTES: u64 = 128;

impl Store {
    /// Limits the [size](Store::size) up to which the conversion that [`separate_values`](Store::separate_values) starts
    /// may grow the store. Tables that do not fit stay as they are, fully usable, and are converted once they do. While
    /// such tables exist and the limit is reached, new values are not separated either.
    ///
    /// The limit is durable, and copies of the store inherit it. Setting the current limit again is free.
    ///
    /// # Errors
    /// `NoSpace`, after which the call can be repeated; `Io`, `Poisoned`, `Closed`.
    pub fn set_conversion_limit(&self, bytes: Option<u64>) -> Result<()> {
        let (inner, bytes) = (self.inner(), bytes.unwrap_or(u64::MAX));
        if inner.conversion_limit.load(Ordering::Relaxed) == bytes {
            return Ok(());
        }
        let mut catalog = inner.catalog.lock();
        inner.state.lock().check_writable()?;
        let committed = catalog.commit(&[Item::ConversionLimit(bytes)]);
        if committed.is_ok() {
            inner.conversion_limit.store(bytes, Ordering::Relaxed);
        }
        drop(catalog);
        committed.inspect_err(|e| inner.on_edit_failure(e))?;
        inner.emit_manifest_rolled();
        inner.schedule_compaction();
        Ok(())
    }
}

impl Inner {
    /// Picks and claims a table whose conversion may fit.
    pub(super) fn begin_conversion(
        &self,
        claims: &mut Claims,
        id: u8,
        levels: &Levels,
    ) -> Option<Compaction> {
        // Newest first: their values are the most likely to be compacted again.
        let tables = newest_first(levels).flat_map(|tables| tables.iter());
        let heads = self.key_block_heads();
        let mut due = tables.filter(|table| is_due(table, heads) && !table.has_damage()).peekable();
        due.peek()?;
        self.measure_space();
        let room = self.room_to_convert();
        let may_fit =
            |table: &Table| table.findings.conversion_growth.load(Ordering::Relaxed) < room;
        let table = due.find(|table| !claims.holds(table.meta().number) && may_fit(table))?.meta();
        if !self.has_space_for(table.len) {
            return None;
        }
        self.claim_rewrite(claims, id, levels, table.number, Goal::Convert).job()
    }

    /// Returns whether the outputs of a conversion job may replace its input. If not, the input is left alone until
    /// there is enough room.
    pub(super) fn accepts_conversion(&self, input: &Table, outputs: &[TableMeta]) -> bool {
        let written: u64 = outputs.iter().map(|meta| meta.len).sum();
        let growth = written.saturating_sub(input.meta().len);
        input.findings.conversion_growth.store(growth, Ordering::Relaxed);
        growth == 0 || growth < self.room_to_convert()
    }

    /// Returns whether a compaction may move the large values of `inputs` to blob files.
    pub(super) fn merge_may_convert(&self, inputs: &[Arc<Table>]) -> bool {
        let mut plain = inputs.iter().filter(|table| is_plain(table)).peekable();
        let Some(separation) = plain.peek().and_then(|_| self.separation()) else { return true };
        let growth_max = |table: &Arc<Table>| {
            let properties = table.properties();
            let (keys, values) = (properties.raw_key_bytes, properties.raw_value_bytes);
            let large = properties.entries.min(values / separation.min_value_bytes.max(1) as u64);
            let overhead = VALUE_OVERHEAD_BYTES + separation.head_bytes as u64;
            // A key is repeated in the blob file's block and index.
            keys.saturating_mul(3)
                .saturating_add(values)
                .saturating_add(large.saturating_mul(overhead))
        };
        // The other threads, and `reclaim`, may count on the same room.
        let jobs = self.options.compaction_threads as u64 + 1;
        plain.map(growth_max).fold(0, u64::saturating_add) < self.room_to_convert() / jobs
    }

    /// Returns whether a flush into `levels` may write large values to blob files. Otherwise overwriting the values of
    /// unconverted tables would convert them after all.
    pub(super) fn flush_may_separate(&self, levels: &Levels) -> bool {
        self.room_below_limit() > 0 || !levels.tables().any(|table| is_plain(table))
    }

    /// Returns the bytes that conversions may add.
    fn room_to_convert(&self) -> u64 {
        self.room_below_limit().min(self.space.surplus())
    }

    fn room_below_limit(&self) -> u64 {
        self.conversion_limit.load(Ordering::Relaxed).saturating_sub(self.size().total())
    }
}

/// Returns whether a table of a store that separates values should be converted, given [`Inner::key_block_heads`].
pub(crate) fn is_due(table: &Table, key_block_heads: Option<usize>) -> bool {
    let properties = table.properties();
    let lacks_key_blocks = |head_bytes| {
        table.formats() < Formats::KEY_BLOCKS
            && key_block::would_pay(properties.entries, properties.raw_value_bytes, head_bytes)
    };
    is_plain(table)
        || table.meta().role == Role::Separated && key_block_heads.is_some_and(lacks_key_blocks)
}

fn is_plain(table: &Table) -> bool {
    table.meta().role == Role::Plain
}
