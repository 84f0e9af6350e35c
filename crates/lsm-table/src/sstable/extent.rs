//! Finds the keys that depend on a damaged block.

use super::block_iter::BlockIter;
use super::format::{BlockKind, Handle};
use super::reader::Table;
use crate::error::Result;

/// A block of a table, and the inclusive range of user keys that depend on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    /// `None` if the damage affects the whole table.
    pub block: Option<(Handle, BlockKind)>,
    /// A lower bound on the affected user keys, which need not be a key of the table.
    pub smallest: Vec<u8>,
    /// An upper bound on the affected user keys, which need not be a key of the table.
    pub largest: Vec<u8>,
}

/// Returns the keys that depend on the block at `offset`, or all keys of the table if the block is unknown.
pub fn extent(table: &Table, offset: u64) -> Extent {
    let meta = table.meta();
    let mut smallest = &meta.smallest.user_key;
    for top in table.top() {
        let part = |block| Extent {
            block: Some(block),
            smallest: smallest.clone(),
            largest: top.last_key.clone(),
        };
        if offset == top.index.offset {
            return part((top.index, BlockKind::Index));
        }
        if offset == top.filter.offset {
            return part((top.filter, BlockKind::Filter));
        }
        if let Some(keys) = top.keys.filter(|keys| keys.handle.offset == offset) {
            return part((keys.handle, BlockKind::Data));
        }
        if let Ok(Some(found)) = data_extent(table, top.index, smallest, offset) {
            let largest = found.largest.min(top.last_key.clone());
            return Extent { largest, ..found };
        }
        smallest = &top.last_key;
    }
    Extent {
        block: None,
        smallest: meta.smallest.user_key.clone(),
        largest: meta.largest.user_key.clone(),
    }
}

/// Returns the extent of the data block at `offset`, if it belongs to this index partition.
fn data_extent(table: &Table, index: Handle, first: &[u8], offset: u64) -> Result<Option<Extent>> {
    let mut index = BlockIter::new(table.block(index, BlockKind::Index)?);
    let mut smallest = first.to_vec();
    index.seek_to_first()?;
    while index.valid() {
        if index.handle().offset == offset {
            let block = Some((index.handle(), BlockKind::Data));
            return Ok(Some(Extent { block, smallest, largest: index.key().to_vec() }));
        }
        smallest = index.key().to_vec();
        index.next()?;
    }
    Ok(None)
}
