//! Chooses what to compact. Pure functions map the shape of a partition and the running jobs to a [`Pick`] that
//! conflicts with none of them.
//!
//! Compaction is leveled, with dynamic targets. The last level's target is its own size, and each level above gets a
//! tenth of the one below, up to the base level, into which level 0 is compacted. About a ninth of the data is thus
//! above the last level, and space amplification stays near 1.1. Targets ignore the size of level 0, so neither targets
//! nor debt fluctuate when it drains.
//!
//! Candidates, in order of priority:
//! 1. The level with the highest score: overlap depth for level 0, size over target for the others. Claimed tables do
//!    not count. Level 0 goes first once its depth is twice the trigger, because it is the only level that can stop
//!    writers.
//! 2. Tables with enough garbage to justify a rewrite.
//! 3. Tables dense with tombstones, which slow down scans.
//! 4. Leftover garbage in bottommost tables.
//! 5. Adjacent small tables, which a quiet store gains with every flush of keys that no table covers.
//!
//! A level 0 job takes one column: the tables that overlap at the deepest key, and all older tables that they overlap.
//! If that column is blocked by another job or a damaged table, the next one is taken. Runs that accumulate above a
//! damaged table are merged within level 0, so the depth grows only logarithmically with the data written.
//!
//! Invariants of every pick:
//! 1. For each input table, it includes every older overlapping table in or above the output level, so newer versions
//!    of a key never end up below older ones.
//! 2. Its inputs are contiguous within each level, so the outputs fit between the remaining tables.
//! 3. It makes progress by moving entries down, reducing the number of runs or tables, or dropping garbage, so picking
//!    terminates.

use lsm_table::types::FileNumber;

use super::shape::LEFTOVER_DIVISOR;
use crate::compaction::claims::{Claim, Claims};
use crate::compaction::cut::GRANDPARENTS_MAX;
use crate::compaction::shape::{Shape, TableInfo, columns, overlapping};
use crate::options::LEVELS;

/// The score at which a level is due for compaction. Scores are in thousandths.
const SCORE_DUE: u64 = 1000;
/// The score from which level 0 takes priority over all other levels and must not wait for a damaged table.
const SCORE_URGENT: u64 = 2 * SCORE_DUE;

/// The number of runs that count as one unit of depth. Disjoint runs slow down scans, but not lookups.
const RUNS_PER_DEPTH: usize = 2;

/// Up to `LARGE_RUNS_FREE` runs with at least this average entry size do not count towards the depth. They add little
/// to the cost of reading such a value, while merging them writes many bytes for few keys.
const LARGE_ENTRY_BYTES: u64 = 4096;
const LARGE_RUNS_FREE: usize = 8;

/// A table is rewritten in place when at least one in this many entries is garbage.
const GARBAGE_DIVISOR: u64 = 4;

/// A merge within level 0 adds the next older run if that run is at most this many times the size of its inputs.
const INTRA_GROWTH: u64 = 2;
/// The size limit of a merge within level 0, in full tables.
const INTRA_TABLES_MAX: u64 = 8;

/// A table is small below this fraction of a full one.
const SMALL_DIVISOR: u64 = 16;
/// The least number of adjacent small tables that are merged.
const SMALL_TABLES_MIN: usize = 8;

/// The options that affect picking.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PickOptions {
    pub(crate) l0_trigger: usize,
    pub(crate) level_ratio: u64,
    pub(crate) base_level_bytes: u64,
    pub(crate) table_bytes: u64,
    /// The first level whose tables are compressed, or `LEVELS` if none is.
    pub(crate) compressed_from: usize,
}

/// The way a job produces its outputs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    /// The inputs are moved without a rewrite.
    Move,
    /// The inputs are merged into a level below level 0.
    Merge,
    /// The outputs stay in level 0, in the run of this epoch: neighbouring runs become one, or one table is rewritten.
    Level0 { epoch: u64 },
}

/// A compaction job: the input tables by level, and the output level.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pick {
    /// Ordered from the newest level to the oldest. No list is empty.
    pub(crate) inputs: Vec<(usize, Vec<FileNumber>)>,
    pub(crate) output_level: usize,
    pub(crate) method: Method,
    /// Size of the inputs.
    pub(crate) bytes: u64,
    /// First and last user key of the inputs.
    pub(crate) smallest: Vec<u8>,
    pub(crate) largest: Vec<u8>,
}

impl Pick {
    pub(crate) fn tables(&self) -> impl Iterator<Item = FileNumber> {
        self.inputs.iter().flat_map(|(_, tables)| tables.iter().copied())
    }

    pub(crate) fn claim(&self, partition: u8) -> Claim {
        Claim {
            partition,
            tables: self.tables().collect(),
            output_level: self.output_level,
            smallest: self.smallest.clone(),
            largest: self.largest.clone(),
        }
    }
}

/// Returns the base level, into which level 0 is compacted, and the target size of each level. Upper levels that still
/// hold tables after the store has shrunk get a target of 0 and drain.
pub(crate) fn targets(sizes: &[u64; LEVELS], options: &PickOptions) -> (usize, [u64; LEVELS]) {
    let last = LEVELS - 1;
    let mut targets = [0; LEVELS];
    let mut base = last;
    let mut target = sizes[last].max(options.base_level_bytes);
    targets[last] = target;
    while base > 1 && target / options.level_ratio >= options.base_level_bytes {
        base -= 1;
        target /= options.level_ratio;
        targets[base] = target;
    }
    let first_used = sizes
        .iter()
        .enumerate()
        .skip(1)
        .find(|(_, size)| **size > 0)
        .map_or(last, |(level, _)| level);
    (base.min(first_used), targets)
}

/// Returns the depth of level 0: the maximum number of tables that overlap at one key, or the equivalent in disjoint
/// runs, minus the `free` allowance from [`free_of_charge`].
pub(crate) fn depth<'a>(
    tables: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    runs: usize,
    free: usize,
) -> usize {
    let deepest = columns(tables).first().map_or(0, |(depth, _)| *depth);
    deepest.max(runs / RUNS_PER_DEPTH).saturating_sub(free)
}

/// Returns how much of the depth of level 0 is exempt, given the bytes and entry counts of its tables.
pub(crate) fn free_of_charge(tables: impl Iterator<Item = (u64, u64)>) -> usize {
    let are_large = |(bytes, entries): &(u64, u64)| *bytes >= entries * LARGE_ENTRY_BYTES;
    tables.filter(are_large).take(LARGE_RUNS_FREE).count()
}

/// Estimates the bytes to write until no compaction is due: level 0 once, plus each level's excess and the data that it
/// overlaps in the next level.
pub(crate) fn debt(sizes: &[u64; LEVELS], options: &PickOptions) -> u64 {
    let (base, targets) = targets(sizes, options);
    let mut debt = sizes[0];
    for level in base..LEVELS - 1 {
        let excess = sizes[level].saturating_sub(targets[level]);
        let fan_out = (sizes[level + 1] / sizes[level].max(1)).min(options.level_ratio);
        debt = debt.saturating_add(excess.saturating_mul(1 + fan_out));
    }
    debt
}

/// Returns the next due job of a partition that conflicts with no running job.
pub(crate) fn pick(
    shape: &Shape<'_>,
    options: &PickOptions,
    partition: u8,
    claims: &Claims,
) -> Option<Pick> {
    let picker = Picker { shape, options, partition, claims };
    let (base, targets) = targets(&shape.sizes(|_| true), options);
    let free = shape.sizes(|t| !claims.holds(t.number));
    let mut due: Vec<(u64, usize)> = (base..LEVELS - 1)
        .map(|level| (score(free[level], targets[level]), level))
        .filter(|(score, _)| *score > SCORE_DUE)
        .collect();
    let (level0, columns) = picker.level0_score();
    if level0 >= SCORE_DUE {
        due.push((if level0 >= SCORE_URGENT { u64::MAX } else { level0 }, 0));
    }
    due.sort_unstable_by_key(|(score, level)| (std::cmp::Reverse(*score), *level));
    due.into_iter()
        .find_map(|(_, level)| match level {
            0 => picker.level0_job(base, &columns),
            _ => picker.level_job(level),
        })
        .or_else(|| picker.garbage_job())
        .or_else(|| picker.dense_job(base))
        .or_else(|| picker.leftover_job())
        .or_else(|| picker.small_job())
}

/// Returns whether a level with tables of these sizes may have small tables to merge.
pub(crate) fn has_many_small(sizes: impl Iterator<Item = u64>, options: &PickOptions) -> bool {
    sizes.filter(|bytes| is_small(*bytes, options)).nth(SMALL_TABLES_MIN - 1).is_some()
}

const fn is_small(bytes: u64, options: &PickOptions) -> bool {
    bytes < options.table_bytes / SMALL_DIVISOR
}

/// Returns whether a level may be due, judging only by level sizes and the depth of level 0. Claims are ignored.
pub(crate) fn may_be_due(sizes: &[u64; LEVELS], depth: usize, options: &PickOptions) -> bool {
    let (base, targets) = targets(sizes, options);
    let over = |(size, target): (&u64, &u64)| score(*size, *target) > SCORE_DUE;
    score(depth as u64, options.l0_trigger as u64) >= SCORE_DUE
        || sizes.iter().zip(&targets).take(LEVELS - 1).skip(base).any(over)
}

fn score(size: u64, target: u64) -> u64 {
    if target == 0 {
        return if size == 0 { 0 } else { SCORE_DUE + 1 };
    }
    let thousandths = u128::from(size) * u128::from(SCORE_DUE) / u128::from(target);
    u64::try_from(thousandths).unwrap_or(u64::MAX)
}

/// Collects the inputs of a pick from newer levels to older ones.
#[derive(Debug)]
pub(crate) struct Inputs<'s, 'a> {
    pub(crate) levels: Vec<(usize, Vec<&'s TableInfo<'a>>)>,
    pub(crate) smallest: &'a [u8],
    pub(crate) largest: &'a [u8],
}

impl<'s, 'a> Inputs<'s, 'a> {
    pub(crate) const fn new(smallest: &'a [u8], largest: &'a [u8]) -> Self {
        Self { levels: Vec::new(), smallest, largest }
    }

    /// Adds tables of a level and widens the range to cover them.
    pub(crate) fn take(
        &mut self,
        level: usize,
        tables: impl IntoIterator<Item = &'s TableInfo<'a>>,
    ) {
        for table in tables {
            self.smallest = self.smallest.min(table.smallest);
            self.largest = self.largest.max(table.largest);
            match self.levels.last_mut() {
                Some((last, taken)) if *last == level => taken.push(table),
                _ => self.levels.push((level, vec![table])),
            }
        }
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &'s TableInfo<'a>> {
        self.levels.iter().flat_map(|(_, tables)| tables.iter().copied())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.tables().map(|t| t.bytes).sum()
    }

    fn into_pick(self, output_level: usize, method: Method) -> Pick {
        Pick {
            bytes: self.bytes(),
            output_level,
            method,
            smallest: self.smallest.to_vec(),
            largest: self.largest.to_vec(),
            inputs: self
                .levels
                .into_iter()
                .map(|(level, tables)| (level, tables.iter().map(|t| t.number).collect()))
                .collect(),
        }
    }
}

/// The context shared by all picking strategies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Picker<'s, 'a> {
    pub(crate) shape: &'s Shape<'a>,
    pub(crate) options: &'s PickOptions,
    pub(crate) partition: u8,
    pub(crate) claims: &'s Claims,
}

impl<'s, 'a> Picker<'s, 'a> {
    fn free(&self, table: &TableInfo<'_>) -> bool {
        !table.quarantined && !self.claims.holds(table.number)
    }

    /// Returns the score of level 0 and its columns as (depth, key), deepest first.
    fn level0_score(&self) -> (u64, Vec<(usize, &'a [u8])>) {
        let free = |run: &'s crate::compaction::shape::RunInfo<'a>| {
            run.tables.iter().filter(|t| self.free(t))
        };
        let ranges = self.shape.runs.iter().flat_map(free).map(|t| (t.smallest, t.largest));
        let columns = columns(ranges);
        let depth = columns.first().map_or(0, |(depth, _)| *depth);
        let runs = self.shape.runs.iter().filter(|run| free(run).next().is_some()).count();
        let depth = depth.max(runs / RUNS_PER_DEPTH);
        (self.depth_score(depth), columns)
    }

    fn depth_score(&self, depth: usize) -> u64 {
        let tables = self.shape.runs.iter().filter_map(|run| run.tables.first());
        let free = free_of_charge(tables.map(|table| (table.bytes, table.entries)));
        let depth = depth.saturating_sub(free);
        score(depth as u64, self.options.l0_trigger as u64)
    }

    /// Returns the level 0 tables that overlap `smallest..=largest` and, transitively, all older tables that they
    /// overlap.
    pub(crate) fn level0_closure(&self, smallest: &'a [u8], largest: &'a [u8]) -> Inputs<'s, 'a> {
        let mut inputs = Inputs::new(smallest, largest);
        for run in &self.shape.runs {
            let (smallest, largest) = (inputs.smallest, inputs.largest);
            inputs.take(0, overlapping(&run.tables, smallest, largest));
        }
        inputs
    }

    /// Turns the inputs into a pick, unless they are empty, quarantined or in conflict with a running job.
    pub(crate) fn try_pick(
        &self,
        inputs: Inputs<'s, 'a>,
        output_level: usize,
        method: Method,
    ) -> Option<Pick> {
        let (smallest, largest) = (inputs.smallest, inputs.largest);
        let conflicts = inputs.tables().any(|t| !self.free(t))
            || self.claims.writes(self.partition, output_level, smallest, largest);
        (!conflicts && inputs.tables().next().is_some())
            .then(|| inputs.into_pick(output_level, method))
    }

    /// Picks the deepest unblocked column of level 0 for the base level. Merges adjacent runs within level 0 instead if
    /// there is no such column, if the job would rewrite far more of the base level than it adds, or if a damaged table
    /// blocks a deeper column that has become urgent.
    fn level0_job(&self, base: usize, columns: &[(usize, &'a [u8])]) -> Option<Pick> {
        let within = self.options.table_bytes.saturating_mul(INTRA_TABLES_MAX);
        let mut max_bytes = within;
        for (nth, (depth, column)) in columns.iter().enumerate() {
            if nth > 0 && self.depth_score(*depth) < SCORE_DUE {
                break;
            }
            let mut inputs = self.level0_closure(column, column);
            let level0_bytes = inputs.bytes();
            let (smallest, largest) = (inputs.smallest, inputs.largest);
            inputs.take(base, self.shape.overlapping(base, smallest, largest));
            let overlap = inputs.bytes() - level0_bytes;
            if inputs.tables().any(|t| t.quarantined) {
                // Nothing above a damaged table can move down until it is repaired, so lift the size limit.
                max_bytes = u64::MAX;
                if self.depth_score(*depth) >= SCORE_URGENT
                    && let Some(intra) = self.intra_level0_job(max_bytes)
                {
                    return Some(intra);
                }
                continue;
            }
            if level0_bytes.saturating_mul(self.options.level_ratio) < overlap
                && let Some(intra) = self.intra_level0_job(within)
            {
                return Some(intra);
            }
            let method = if self.may_move(&inputs, 0, base) { Method::Move } else { Method::Merge };
            if let Some(pick) = self.try_pick(inputs, base, method) {
                return Some(pick);
            }
        }
        self.intra_level0_job(max_bytes)
    }

    /// Picks the newest unclaimed runs of similar size, up to `max_bytes` in total, if there are enough of them.
    fn intra_level0_job(&self, max_bytes: u64) -> Option<Pick> {
        let mut inputs: Option<Inputs<'s, 'a>> = None;
        let (mut bytes, mut runs) = (0_u64, 0);
        let mut epoch = 0;
        for run in &self.shape.runs {
            let size: u64 = run.tables.iter().map(|t| t.bytes).sum();
            // The runs must be adjacent: a skipped run would end up below data that is older than it.
            if run.tables.iter().any(|t| !self.free(t)) {
                if runs == 0 {
                    continue;
                }
                break;
            }
            if runs > 0 && (size > bytes.saturating_mul(INTRA_GROWTH) || bytes + size > max_bytes) {
                break;
            }
            let Some(first) = run.tables.first() else { continue };
            let inputs = inputs.get_or_insert_with(|| Inputs::new(first.smallest, first.largest));
            inputs.take(0, &run.tables);
            epoch = epoch.max(run.epoch);
            bytes += size;
            runs += 1;
        }
        if runs < self.options.l0_trigger.max(2) {
            return None;
        }
        self.try_pick(inputs?, 0, Method::Level0 { epoch })
    }

    /// Picks the table with the lowest overlap ratio with the next level, preferring the oldest on a tie.
    fn level_job(&self, from: usize) -> Option<Pick> {
        let (tables, output) = (self.shape.level(from), self.shape.level(from + 1));
        let mut candidates: Vec<(u64, FileNumber, &TableInfo<'a>)> = tables
            .iter()
            .filter(|t| self.free(t))
            .map(|t| {
                let overlap = overlapping(output, t.smallest, t.largest);
                let bytes: u64 = overlap.iter().map(|o| o.bytes).sum();
                (score(bytes, t.bytes.max(1)), t.number, t)
            })
            .collect();
        candidates.sort_unstable_by_key(|(overlap, number, _)| (*overlap, *number));
        candidates.into_iter().find_map(|(_, _, table)| self.down_job(from, table))
    }

    /// Compacts one table into the next level.
    fn down_job(&self, from: usize, table: &'s TableInfo<'a>) -> Option<Pick> {
        let mut inputs = Inputs::new(table.smallest, table.largest);
        inputs.take(from, [table]);
        inputs.take(from + 1, self.shape.overlapping(from + 1, table.smallest, table.largest));
        let moves = self.may_move(&inputs, from, from + 1);
        self.try_pick(inputs, from + 1, if moves { Method::Move } else { Method::Merge })
    }

    /// Returns whether the job can be a trivial move: a single table with nothing to drop, no overlap in the output
    /// level, no change of compression, and limited overlap with the level after that.
    pub(crate) fn may_move(&self, inputs: &Inputs<'_, '_>, from: usize, to: usize) -> bool {
        let mut tables = inputs.tables();
        let (Some(table), None) = (tables.next(), tables.next()) else { return false };
        let compressed = |level| level >= self.options.compressed_from;
        let below = self.shape.overlapping(to + 1, table.smallest, table.largest).len();
        compressed(from) == compressed(to)
            && table.deletes == 0
            && table.garbage == 0
            && below <= GRANDPARENTS_MAX
    }

    /// Returns the number of entries that an in-place rewrite is certain to drop. Tombstones count only in a bottommost
    /// table.
    fn droppable(&self, level: usize, table: &TableInfo<'_>) -> u64 {
        let kept = if self.is_bottom(level, table) { 0 } else { table.deletes };
        table.garbage.saturating_sub(kept)
    }

    fn is_bottom(&self, level: usize, table: &TableInfo<'_>) -> bool {
        (level + 1..LEVELS)
            .all(|l| self.shape.overlapping(l, table.smallest, table.largest).is_empty())
    }

    /// Picks the first unblocked table, from the bottom up, for which `is_due` holds.
    fn rewrite(&self, is_due: impl Fn(usize, &TableInfo<'a>) -> bool) -> Option<Pick> {
        (1..LEVELS).rev().find_map(|level| {
            let tables = self.shape.level(level).iter();
            tables.filter(|t| t.has_garbage() && is_due(level, t)).find_map(|table| {
                let mut inputs = Inputs::new(table.smallest, table.largest);
                inputs.take(level, [table]);
                self.try_pick(inputs, level, Method::Merge)
            })
        })
    }

    /// Picks a table with enough garbage for an in-place rewrite.
    fn garbage_job(&self) -> Option<Pick> {
        self.rewrite(|level, table| {
            self.droppable(level, table).saturating_mul(GARBAGE_DIVISOR) >= table.entries
        })
    }

    /// Picks a table dense with tombstones. It is rewritten in place if that drops entries, and otherwise merged down.
    fn dense_job(&self, base: usize) -> Option<Pick> {
        let due = |t: &&TableInfo<'a>| t.dense && t.has_garbage();
        let rewritten =
            self.rewrite(|level, table| due(&table) && self.droppable(level, table) > 0);
        let lower = || {
            (1..LEVELS - 1).find_map(|level| {
                let tables = self.shape.level(level).iter().filter(due);
                tables
                    .filter(|t| !self.is_bottom(level, t))
                    .find_map(|table| self.down_job(level, table))
            })
        };
        let level0 = || {
            self.shape.runs.iter().flat_map(|r| &r.tables).filter(due).find_map(|table| {
                let mut inputs = self.level0_closure(table.smallest, table.largest);
                let (smallest, largest) = (inputs.smallest, inputs.largest);
                inputs.take(base, self.shape.overlapping(base, smallest, largest));
                self.try_pick(inputs, base, Method::Merge)
            })
        };
        rewritten.or_else(lower).or_else(level0)
    }

    /// Picks a bottommost table whose garbage no other job would remove.
    fn leftover_job(&self) -> Option<Pick> {
        self.rewrite(|level, table| {
            table.garbage.saturating_mul(LEFTOVER_DIVISOR) >= table.entries
                && self.is_bottom(level, table)
        })
    }

    /// Picks adjacent small tables of a level, to be merged in place.
    fn small_job(&self) -> Option<Pick> {
        let interrupts = |t: &TableInfo<'a>| !is_small(t.bytes, self.options) || !self.free(t);
        (1..LEVELS).rev().find_map(|level| {
            let mut stretches = self.shape.level(level).split(interrupts);
            stretches.find_map(|tables| self.merge_small(level, tables))
        })
    }

    /// Picks some of the adjacent small `tables`, of which none is larger than the others together. A byte is thus
    /// rewritten only when its table at least doubles.
    fn merge_small(&self, level: usize, tables: &'s [TableInfo<'a>]) -> Option<Pick> {
        if tables.len() < SMALL_TABLES_MIN {
            return None;
        }
        let (at, largest) = tables.iter().enumerate().max_by_key(|(_, table)| table.bytes)?;
        let mut inputs = Inputs::new(largest.smallest, largest.largest);
        inputs.take(level, tables);
        let below = self.shape.overlapping(level + 1, inputs.smallest, inputs.largest).len();
        let (before, after) = if largest.bytes * 2 > inputs.bytes() {
            (tables.get(..at)?, tables.get(at + 1..)?)
        } else if inputs.bytes() > self.options.table_bytes || below >= GRANDPARENTS_MAX {
            // The output would be cut into pieces again.
            tables.split_at(tables.len() / 2)
        } else {
            return self.try_pick(inputs, level, Method::Merge);
        };
        self.merge_small(level, before).or_else(|| self.merge_small(level, after))
    }
}

#[cfg(test)]
#[path = "picker_tests.rs"]
mod tests;
