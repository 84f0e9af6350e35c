//! Splits a job's output into tables that are aligned with the tables of the next level.
//!
//! An output that ends at a table boundary of the next level saves the next compaction from rewriting a table that it
//! would barely overlap (RocksDB measured 10 % less write amplification). An output may therefore end at such a
//! boundary from half of its target size, and waits for one up to twice that size. It never overlaps more than
//! [`GRANDPARENTS_MAX`] tables of that level, which bounds the size of its next compaction.
//!
//! Cuts depend only on the entries, so they are deterministic.

use lsm_table::iter::level::Tables;
use lsm_table::sstable::builder::TableBuilder;

/// An output or moved table overlaps at most this many tables of the level below it.
pub(crate) const GRANDPARENTS_MAX: usize = 10;

/// The percentage of the target size from which an output may end at a boundary.
const ALIGN_PERCENT_MIN: u64 = 50;
/// The increase of that percentage for each boundary crossed, since alignment gains little among small tables.
const ALIGN_PERCENT_STEP: u64 = 5;
/// The limit of that increase.
const ALIGN_PERCENT_MAX: u64 = 90;
/// The percentage of the target size at which an output ends even without a boundary.
const SIZE_PERCENT_MAX: u64 = 200;
/// The percentage from which a level 0 output ends at a boundary. Smaller pieces pull less of the base level into a
/// later job, but each piece costs a file.
const PIECE_PERCENT_MIN: u64 = 12;

/// A table is also full once the values that it refers to would fill this many. The repair of a lost table fetches and rewrites
/// all of them, which without a limit could be the whole store.
const REFERENCED_TABLES_MAX: u64 = 16;

/// Returns the size by which an output is cut.
pub(crate) fn weight(output: &TableBuilder) -> u64 {
    output.estimated_bytes().max(output.referenced_bytes() / REFERENCED_TABLES_MAX)
}

/// Chooses the table boundaries for the output of one job, key by key.
#[derive(Debug)]
pub(crate) struct Cutter {
    table_bytes: u64,
    /// Set for level 0, where an output may end early but never exceeds the target size.
    pieces: bool,
    /// Tables of the level below, in order.
    boundaries: Tables,
    /// The index of the first boundary not yet crossed.
    at: usize,
    /// The number of boundaries crossed by the current output.
    passed: usize,
}

impl Cutter {
    /// Creates a cutter for the level above `below`.
    pub(crate) const fn aligned(table_bytes: u64, below: Tables) -> Self {
        Self { table_bytes, pieces: false, boundaries: below, at: 0, passed: 0 }
    }

    /// Creates a cutter for level 0, which is compacted into `base`.
    pub(crate) const fn pieces(table_bytes: u64, base: Tables) -> Self {
        Self { table_bytes, pieces: true, boundaries: base, at: 0, passed: 0 }
    }

    /// Returns whether the current output, `bytes` long so far, should end before `key`. Keys must increase from call
    /// to call. `bytes` is `None` if no output is open.
    pub(crate) fn ends_before(&mut self, key: &[u8], bytes: Option<u64>) -> bool {
        let before = self.at;
        while self
            .boundaries
            .get(self.at)
            .is_some_and(|below| below.meta().largest.user_key.as_slice() < key)
        {
            self.at += 1;
        }
        self.ends(self.at - before, self.at < self.boundaries.len(), bytes)
    }

    /// Decides on a cut, given that the next key crosses `crossed` boundaries and whether more lie `ahead`.
    fn ends(&mut self, crossed: usize, ahead: bool, bytes: Option<u64>) -> bool {
        let Some(bytes) = bytes else {
            self.passed = 0;
            return false;
        };
        let already = self.passed;
        self.passed += crossed;
        let percent = u128::from(bytes) * 100 / u128::from(self.table_bytes.max(1));
        let size_percent = if ahead && !self.pieces { SIZE_PERCENT_MAX } else { 100 };
        let ends = percent >= u128::from(size_percent)
            || (crossed > 0
                && (self.passed >= GRANDPARENTS_MAX
                    || percent >= u128::from(self.align_percent(already))));
        if ends {
            self.passed = 0;
        }
        ends
    }

    fn align_percent(&self, passed: usize) -> u64 {
        if self.pieces {
            return PIECE_PERCENT_MIN;
        }
        (ALIGN_PERCENT_MIN + ALIGN_PERCENT_STEP * passed as u64).min(ALIGN_PERCENT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [std::sync::Arc<lsm_table::sstable::reader::Table>; 0] = [];

    fn aligned() -> Cutter {
        Cutter::aligned(1000, Tables::from(NONE))
    }

    #[test]
    fn output_ends_at_boundary_from_half_size_or_at_double() {
        let mut cutter = aligned();
        assert!(!cutter.ends(1, true, Some(499)), "too small to end at a boundary");
        assert!(!cutter.ends(0, true, Some(1999)), "waits for a boundary");
        assert!(cutter.ends(0, true, Some(2000)), "but not for ever");
        assert!(cutter.ends(1, true, Some(500)), "at a boundary");
    }

    #[test]
    fn output_past_last_boundary_has_target_size() {
        let mut cutter = aligned();
        assert!(!cutter.ends(0, false, Some(999)), "not full");
        assert!(cutter.ends(0, false, Some(1000)), "full");
    }

    #[test]
    fn crossed_boundaries_raise_minimum_size() {
        let mut cutter = aligned();
        assert!(!cutter.ends(4, true, Some(100)), "four small tables");
        assert!(!cutter.ends(1, true, Some(699)), "70 % needed after four");
        assert!(cutter.ends(1, true, Some(750)), "75 after five");
    }

    #[test]
    fn grandparent_overlap_is_bounded() {
        let mut cutter = aligned();
        assert!(!cutter.ends(GRANDPARENTS_MAX - 1, true, Some(1)), "one more may follow");
        assert!(cutter.ends(1, true, Some(1)), "however small");
        assert!(!cutter.ends(1, true, Some(1)), "the next one counts anew");
        assert!(!cutter.ends(GRANDPARENTS_MAX, true, None), "without an output nothing is counted");
        assert!(!cutter.ends(1, true, Some(1)), "its first");
    }

    #[test]
    fn level_0_outputs_end_early_and_never_exceed_target() {
        let mut cutter = Cutter::pieces(1000, Tables::from(NONE));
        assert!(!cutter.ends(1, true, Some(119)), "too small for a file of its own");
        assert!(cutter.ends(1, true, Some(120)), "a piece");
        assert!(cutter.ends(0, true, Some(1000)), "does not wait");
    }
}
