//! Manual compaction: moves a key range into the last level and drops its garbage.

use crate::compaction::claims::Claims;
use crate::compaction::picker::{Inputs, Method, Pick, PickOptions, Picker, targets};
use crate::compaction::shape::{Shape, TableInfo};
use crate::options::LEVELS;

/// The approximate size limit of a job in full tables, which bounds its temporary disk space.
const TABLES_MAX: u64 = 16;

/// The next step of a manual compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Manual {
    Job(Pick),
    /// The next job conflicts with a running job or a quarantined table.
    Blocked,
    /// The whole range is in the last level and has no garbage.
    Done,
}

/// An inclusive key range. `None` means unbounded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange<'r> {
    pub(crate) smallest: Option<&'r [u8]>,
    pub(crate) largest: Option<&'r [u8]>,
}

impl KeyRange<'_> {
    fn touches(&self, table: &TableInfo<'_>) -> bool {
        self.smallest.is_none_or(|s| s <= table.largest)
            && self.largest.is_none_or(|l| table.smallest <= l)
    }
}

/// Returns the next job that moves `range` towards the last level.
pub(crate) fn next(
    shape: &Shape<'_>,
    options: &PickOptions,
    partition: u8,
    claims: &Claims,
    range: KeyRange<'_>,
) -> Manual {
    let picker = Picker { shape, options, partition, claims };
    let picked = level0(&picker, range)
        .or_else(|| (1..LEVELS - 1).find_map(|level| downward(&picker, level, range)))
        .or_else(|| in_place(&picker, range));
    match picked {
        None => Manual::Done,
        Some(None) => Manual::Blocked,
        Some(Some(pick)) => Manual::Job(pick),
    }
}

/// Picks the level 0 tables that overlap the range, and all older tables that they overlap.
fn level0(picker: &Picker<'_, '_>, range: KeyRange<'_>) -> Option<Option<Pick>> {
    let touched = || {
        let tables = picker.shape.runs.iter().flat_map(|r| &r.tables);
        tables.filter(|t| range.touches(t))
    };
    let smallest = touched().map(|t| t.smallest).min()?;
    let largest = touched().map(|t| t.largest).max()?;
    let mut inputs = picker.level0_closure(smallest, largest);
    take_below(picker, &mut inputs, 1);
    if inputs.bytes() <= max_job_bytes(picker) {
        return Some(picker.try_pick(inputs, LEVELS - 1, Method::Merge));
    }
    // Too large for one job, so compact only into the base level for now.
    let (base, _) = targets(&picker.shape.sizes(|_| true), picker.options);
    let mut inputs = picker.level0_closure(smallest, largest);
    let (smallest, largest) = (inputs.smallest, inputs.largest);
    inputs.take(base, picker.shape.overlapping(base, smallest, largest));
    Some(picker.try_pick(inputs, base, Method::Merge))
}

/// Picks the first tables of a level that overlap the range, and all tables below them.
fn downward(picker: &Picker<'_, '_>, level: usize, range: KeyRange<'_>) -> Option<Option<Pick>> {
    let tables = picker.shape.level(level);
    let from = tables.iter().position(|t| range.touches(t))?;
    let touching = tables.iter().skip(from).take_while(|t| range.touches(t)).count();
    let closure = |count: usize| {
        let taken = tables.get(from..from + count).unwrap_or_default();
        let first = taken.first()?;
        let mut inputs = Inputs::new(first.smallest, first.largest);
        inputs.take(level, taken);
        take_below(picker, &mut inputs, level + 1);
        Some(inputs)
    };
    let count = (2..=touching)
        .take_while(|count| closure(*count).is_some_and(|i| i.bytes() <= max_job_bytes(picker)))
        .last()
        .unwrap_or(1);
    let inputs = closure(count)?;
    let moves = picker.may_move(&inputs, level, LEVELS - 1);
    let method = if moves { Method::Move } else { Method::Merge };
    Some(picker.try_pick(inputs, LEVELS - 1, method))
}

/// Picks the first tables of the last level that contain garbage.
fn in_place(picker: &Picker<'_, '_>, range: KeyRange<'_>) -> Option<Option<Pick>> {
    let last = LEVELS - 1;
    let has_garbage = |t: &&TableInfo<'_>| range.touches(t) && t.garbage > 0;
    let tables = picker.shape.level(last);
    let from = tables.iter().position(|t| has_garbage(&t))?;
    let mut bytes = 0;
    let fits = |t: &&TableInfo<'_>| {
        let first = bytes == 0;
        bytes += t.bytes;
        first || bytes <= max_job_bytes(picker)
    };
    let first = tables.get(from)?;
    let mut inputs = Inputs::new(first.smallest, first.largest);
    inputs.take(last, tables.iter().skip(from).take_while(has_garbage).take_while(fits));
    Some(picker.try_pick(inputs, last, Method::Merge))
}

fn take_below<'s, 'a>(picker: &Picker<'s, 'a>, inputs: &mut Inputs<'s, 'a>, from: usize) {
    for level in from..LEVELS {
        let (smallest, largest) = (inputs.smallest, inputs.largest);
        inputs.take(level, picker.shape.overlapping(level, smallest, largest));
    }
}

fn max_job_bytes(picker: &Picker<'_, '_>) -> u64 {
    picker.options.table_bytes.saturating_mul(TABLES_MAX)
}

#[cfg(test)]
mod tests {
    use lsm_table::types::FileNumber;

    use super::*;
    use crate::compaction::shape::RunInfo;

    const TABLE_BYTES: u64 = 100;
    const OPTIONS: PickOptions = PickOptions {
        l0_trigger: 4,
        level_ratio: 10,
        base_level_bytes: 100,
        table_bytes: TABLE_BYTES,
        compressed_from: 2,
    };
    const LAST: usize = LEVELS - 1;

    /// Returns adjacent full-size tables, numbered from `first`.
    fn tables(first: u64, count: u64, garbage: u64) -> Vec<TableInfo<'static>> {
        let key = |n: u64| -> &'static [u8] { n.to_be_bytes().to_vec().leak() };
        let table = |n: u64| TableInfo {
            number: FileNumber(first + n),
            bytes: TABLE_BYTES,
            smallest: key(2 * n),
            largest: key(2 * n + 1),
            entries: 10,
            deletes: 0,
            garbage,
            dense: false,
            quarantined: false,
        };
        (0..count).map(table).collect()
    }

    fn level(at: usize, tables: Vec<TableInfo<'static>>) -> Shape<'static> {
        let mut levels = vec![Vec::new(); LEVELS];
        levels[at] = tables;
        Shape { runs: Vec::new(), levels }
    }

    /// Returns the first job for the whole key space.
    fn job(shape: &Shape<'_>) -> Pick {
        job_of(shape, KeyRange { smallest: None, largest: None })
    }

    fn job_of(shape: &Shape<'_>, range: KeyRange<'_>) -> Pick {
        match next(shape, &OPTIONS, 0, &Claims::default(), range) {
            Manual::Job(pick) => pick,
            none @ (Manual::Blocked | Manual::Done) => unreachable!("{none:?}"),
        }
    }

    #[test]
    fn job_size_is_bounded() {
        let (down, in_place) = (level(4, tables(1, 40, 0)), level(LAST, tables(1, 40, 1)));
        for (shape, what) in [(down, "downward"), (in_place, "in place")] {
            let pick = job(&shape);
            assert_eq!(pick.tables().count() as u64, TABLES_MAX, "{what}");
            assert_eq!(pick.output_level, LAST, "{what}");
        }
    }

    #[test]
    fn small_level_0_goes_directly_to_last_level() {
        for (count, output_level) in [(2, LAST), (40, LAST - 1)] {
            let run = RunInfo { epoch: 1, tables: tables(100, count, 0) };
            let shape = Shape { runs: vec![run], ..level(LAST, tables(1, count, 0)) };
            let pick = job(&shape);
            assert_eq!(pick.output_level, output_level, "{count} tables above {count}");
            let takes_last = pick.inputs.iter().any(|(level, _)| *level == LAST);
            assert_eq!(takes_last, output_level == LAST, "{count} tables: {:?}", pick.inputs);
        }
    }

    #[test]
    fn single_table_moves_unless_it_has_garbage() {
        assert_eq!(job(&level(4, tables(1, 1, 0))).method, Method::Move, "nothing to drop");
        assert_eq!(job(&level(4, tables(1, 1, 1))).method, Method::Merge, "garbage");
    }
    #[test]
    fn in_place_job_takes_adjacent_tables_with_garbage() {
        let mut four = tables(1, 4, 1);
        four[2].garbage = 0;
        let second = four[1].smallest;
        let shape = level(LAST, four);
        let numbers = |pick: &Pick| pick.tables().map(|number| number.0).collect::<Vec<_>>();
        assert_eq!(numbers(&job(&shape)), [1, 2], "up to the one without garbage");
        let range = KeyRange { smallest: Some(second), largest: Some(second) };
        assert_eq!(numbers(&job_of(&shape, range)), [2], "of the range");
    }
}
