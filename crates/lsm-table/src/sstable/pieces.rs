//! Table scans that skip a key range or damaged blocks.

use crate::error::{Error, Result};
use crate::internal_key::Kind;
use crate::sstable::block_iter::BlockIter;
use crate::sstable::format::BlockKind;
use crate::sstable::reader::Table;
use crate::types::KeyRange;

/// A callback for each entry: user key, sequence number, kind and value.
pub(crate) type Each<'a> = &'a mut dyn FnMut(&[u8], u64, Kind, &[u8]) -> Result<()>;

/// A callback for each unreadable range, with its inclusive bounds and the error.
pub(crate) type Lost<'a> = &'a mut dyn FnMut(&[u8], &[u8], Error) -> Result<()>;

/// Visits all entries of a table.
///
/// # Errors
/// Any read error, or an error from `each`.
pub fn entries(table: &Table, each: Each<'_>) -> Result<()> {
    walk(table, &|_, _| false, each, &mut |_, _, error| Err(error))
}

/// Visits the entries of a table that are outside `range`. Blocks entirely inside it are not read.
///
/// # Errors
/// Any read error, or an error from `each`.
pub fn blocks_outside(table: &Table, range: &KeyRange, each: Each<'_>) -> Result<()> {
    let skip = |smallest: &[u8], largest: &[u8]| range.covers(smallest, largest);
    let mut outside = |key: &[u8], sequence: u64, kind: Kind, value: &[u8]| {
        if range.contains(key) { Ok(()) } else { each(key, sequence, kind, value) }
    };
    walk(table, &skip, &mut outside, &mut |_, _, error| Err(error))
}

/// Visits the readable entries of a table, and passes the unreadable ranges to `lost`.
///
/// # Errors
/// Any read error other than `Corruption`, or an error from `each` or `lost`.
pub fn readable(table: &Table, each: Each<'_>, lost: Lost<'_>) -> Result<()> {
    let smallest = &table.meta().smallest.user_key;
    if let Err(error) = table.check_open() {
        return lost(smallest, &table.meta().largest.user_key, error);
    }
    walk(table, &|_, _| false, each, lost)
}

fn walk(
    table: &Table,
    skip: &dyn Fn(&[u8], &[u8]) -> bool,
    each: Each<'_>,
    lost: Lost<'_>,
) -> Result<()> {
    table.check_open()?;
    let mut smallest = table.meta().smallest.user_key.clone();
    for top in table.top() {
        if !skip(&smallest, &top.last_key) {
            let index = table.block(top.index, BlockKind::Index);
            match index.map(BlockIter::new) {
                Ok(index) => {
                    walk_partition(table, index, &smallest, &top.last_key, skip, each, lost)?
                }
                Err(error @ Error::Corruption { .. }) => lost(&smallest, &top.last_key, error)?,
                Err(error) => return Err(error),
            }
        }
        smallest.clone_from(&top.last_key);
    }
    Ok(())
}

fn walk_partition(
    table: &Table,
    mut index: BlockIter,
    first: &[u8],
    last: &[u8],
    skip: &dyn Fn(&[u8], &[u8]) -> bool,
    each: Each<'_>,
    lost: Lost<'_>,
) -> Result<()> {
    let mut smallest = first.to_vec();
    index.seek_to_first()?;
    while index.valid() {
        // The separator of the last block may exceed the partition's last key.
        let largest = index.key().min(last).to_vec();
        if !skip(&smallest, &largest) {
            match table.block(index.handle(), BlockKind::Data).map(BlockIter::new) {
                Ok(mut data) => {
                    data.seek_to_first()?;
                    while data.valid() {
                        each(data.key(), data.sequence(), data.kind(), data.value())?;
                        data.next()?;
                    }
                }
                Err(error @ Error::Corruption { .. }) => lost(&smallest, &largest, error)?,
                Err(error) => return Err(error),
            }
        }
        smallest = largest;
        index.next()?;
    }
    Ok(())
}
