//! The picker's view of a partition: table sizes and key bounds, without access to the files.

use std::cmp::Reverse;

use lsm_table::types::FileNumber;

use crate::options::LEVELS;

/// The same threshold for bottommost tables when no other job is due. Below it, only dense tombstones count.
pub(crate) const LEFTOVER_DIVISOR: u64 = 16;

/// The picker's view of a table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TableInfo<'a> {
    pub(crate) number: FileNumber,
    pub(crate) bytes: u64,
    pub(crate) smallest: &'a [u8],
    pub(crate) largest: &'a [u8],
    pub(crate) entries: u64,
    pub(crate) deletes: u64,
    /// The number of entries that a rewrite would drop now if the table were bottommost.
    pub(crate) garbage: u64,
    /// Set if many of the table's blocks consist mostly of tombstones.
    pub(crate) dense: bool,
    /// Set if the table is damaged and must not be a job's input.
    pub(crate) quarantined: bool,
}

impl TableInfo<'_> {
    /// Returns whether the table's garbage alone may justify a job.
    pub(crate) const fn has_garbage(&self) -> bool {
        self.garbage > 0
            && (self.dense || self.garbage.saturating_mul(LEFTOVER_DIVISOR) >= self.entries)
    }
}

/// A run of level 0; its tables in key order.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunInfo<'a> {
    pub(crate) epoch: u64,
    pub(crate) tables: Vec<TableInfo<'a>>,
}

/// The shape of one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shape<'a> {
    /// Level 0, newest first.
    pub(crate) runs: Vec<RunInfo<'a>>,
    /// Tables per level in key order; the first is empty, since level 0 is in `runs`.
    pub(crate) levels: Vec<Vec<TableInfo<'a>>>,
}

impl<'a> Shape<'a> {
    pub(crate) fn level(&self, level: usize) -> &[TableInfo<'a>] {
        self.levels.get(level).map_or(&[], Vec::as_slice)
    }

    /// Returns the tables of a level below level 0 that overlap a range.
    pub(crate) fn overlapping(
        &self,
        level: usize,
        smallest: &[u8],
        largest: &[u8],
    ) -> &[TableInfo<'a>] {
        overlapping(self.level(level), smallest, largest)
    }

    /// Returns the size of each level, including level 0, over the tables for which `counts` holds.
    pub(crate) fn sizes(&self, counts: impl Fn(&TableInfo<'_>) -> bool) -> [u64; LEVELS] {
        let sum = |tables: &mut dyn Iterator<Item = &TableInfo<'a>>| {
            tables.filter(|t| counts(t)).map(|t| t.bytes).sum()
        };
        std::array::from_fn(|level| match level {
            0 => sum(&mut self.runs.iter().flat_map(|r| &r.tables)),
            _ => sum(&mut self.level(level).iter()),
        })
    }
}

/// Returns the tables of a sorted, non-overlapping list that overlap a range.
pub(crate) fn overlapping<'s, 'a>(
    tables: &'s [TableInfo<'a>],
    smallest: &[u8],
    largest: &[u8],
) -> &'s [TableInfo<'a>] {
    let from = tables.partition_point(|t| t.largest < smallest);
    let to = tables.partition_point(|t| t.smallest <= largest);
    tables.get(from..to.max(from)).unwrap_or_default()
}

/// Returns the local maxima of overlap among inclusive ranges as (depth, key), deepest first and then by key.
pub(crate) fn columns<'a>(
    ranges: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Vec<(usize, &'a [u8])> {
    let mut ends: Vec<(&[u8], bool)> = Vec::new();
    for (smallest, largest) in ranges {
        ends.push((smallest, false));
        ends.push((largest, true));
    }
    // At the same key, starts sort before ends.
    ends.sort_unstable();
    let mut columns = Vec::new();
    let (mut open, mut last) = (0_usize, None);
    for (key, closes) in ends {
        if closes {
            columns.extend(last.take().map(|at| (open, at)));
            open = open.saturating_sub(1);
        } else {
            open += 1;
            last = Some(key);
        }
    }
    columns.sort_by_key(|(depth, _)| Reverse(*depth));
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_counts_overlapping_ranges() {
        let of = |ranges: &[(&'static [u8], &'static [u8])]| columns(ranges.iter().copied());
        assert_eq!(of(&[]), [], "none");
        let beside = of(&[(b"a", b"c"), (b"g", b"h"), (b"d", b"f")]);
        assert_eq!(beside, [(1, &b"a"[..]), (1, b"d"), (1, b"g")], "side by side");
        assert_eq!(of(&[(b"a", b"c"), (b"c", b"f")]), [(2, &b"c"[..])], "both have c");
        let nested = [(&b"a"[..], &b"z"[..]), (b"b", b"d"), (b"c", b"c"), (b"x", b"y")];
        assert_eq!(of(&nested), [(3, &b"c"[..]), (2, b"x")], "one in another");
    }
}
