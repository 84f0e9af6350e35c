//! A sparse map from log index to record address, shared by the writer and the readers.
//!
//! An extent is a run of consecutive records in one segment that holds consecutive entries. To find an entry, its
//! extent is scanned from the start. A truncation clips extents and closes the last one, so truncated entries lie past
//! the end of any scan.
//!
//! The map takes 40 bytes per 16 KiB of log (2.6 MB per GiB), regardless of entry size.
//!
//! The single lock is held for a binary search or a push, never across I/O.

use std::sync::Arc;

use lsm_store::journal::RecordAddress;
use parking_lot::RwLock;
use raft_core::LogIndex;

/// An extent is closed when its records have this many bytes.
const EXTENT_BYTES: u32 = 16 << 10;

/// Consecutive entries in consecutive records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    /// The first entry of the record at `address`.
    pub(super) first: LogIndex,
    /// The last entry that has not been truncated.
    pub(super) last: LogIndex,
    /// The first record.
    pub(super) address: RecordAddress,
    /// The total size of the records.
    bytes: u32,
    /// Whether a truncation has closed the extent to further records.
    closed: bool,
}

/// The shared list of extents, in log order.
#[derive(Clone, Debug, Default)]
pub(super) struct EntryIndex {
    extents: Arc<RwLock<Vec<Extent>>>,
}

impl EntryIndex {
    /// Indexes the record at `address`: first its truncation, then its entries, if any.
    pub(super) fn insert(
        &self,
        address: RecordAddress,
        truncate_from: Option<LogIndex>,
        entries: Option<(LogIndex, LogIndex)>,
        record_bytes: u64,
    ) {
        let mut extents = self.extents.write();
        if let Some(from) = truncate_from {
            while extents.last().is_some_and(|extent| extent.first >= from) {
                extents.pop();
            }
            if let Some(last) = extents.last_mut() {
                last.last = last.last.min(from.prev());
                last.closed = true;
            }
        }
        let Some((first, last)) = entries else { return };
        let record_bytes = u32::try_from(record_bytes).unwrap_or(u32::MAX);
        match extents.last_mut() {
            Some(extent)
                if extent.address.segment == address.segment
                    && !extent.closed
                    && extent.bytes.saturating_add(record_bytes) <= EXTENT_BYTES =>
            {
                assert!(
                    first == extent.last.next(),
                    "entries from {first} on are indexed after {}",
                    extent.last
                );
                extent.last = last;
                extent.bytes += record_bytes;
            }
            Some(_) | None => {
                extents.push(Extent { first, last, address, bytes: record_bytes, closed: false });
            }
        }
    }

    /// Drops the extents of the segments below `segment`.
    pub(super) fn forget_below(&self, segment: u64) {
        let mut extents = self.extents.write();
        let gone = extents.partition_point(|extent| extent.address.segment < segment);
        extents.drain(..gone);
    }

    /// Returns the approximate size of the entries on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.extents.read().iter().map(|extent| u64::from(extent.bytes)).sum()
    }

    /// Returns the extent that holds the entry at `index`.
    pub(super) fn find(&self, index: LogIndex) -> Option<Extent> {
        let extents = self.extents.read();
        let after = extents.partition_point(|extent| extent.first <= index);
        let extent = *extents.get(after.checked_sub(1)?)?;
        (index <= extent.last).then_some(extent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Half the capacity of an extent.
    const HALF: u64 = EXTENT_BYTES as u64 / 2;

    fn at(offset: u64) -> RecordAddress {
        RecordAddress { segment: 1, offset }
    }

    fn found(index: &EntryIndex, entry: u64) -> Option<(u64, u64)> {
        index.find(LogIndex(entry)).map(|extent| (extent.address.offset, extent.last.0))
    }

    #[test]
    fn records_share_an_extent_until_full() {
        let index = EntryIndex::default();
        index.insert(at(0), None, Some((LogIndex(1), LogIndex(3))), HALF);
        index.insert(at(10), None, Some((LogIndex(4), LogIndex(5))), HALF);
        index.insert(at(20), None, Some((LogIndex(6), LogIndex(6))), 100);
        let other = RecordAddress { segment: 2, offset: 5 };
        index.insert(other, None, Some((LogIndex(7), LogIndex(7))), 100);
        for (entry, expected) in
            [(0, None), (1, Some((0, 5))), (5, Some((0, 5))), (6, Some((20, 6))), (8, None)]
        {
            assert_eq!(found(&index, entry), expected, "entry {entry}");
        }
        assert_eq!(found(&index, 7), Some((5, 7)), "in the next segment");
        assert_eq!(index.bytes(), 2 * HALF + 200);
        index.forget_below(2);
        assert_eq!((found(&index, 6), found(&index, 7)), (None, Some((5, 7))), "one segment less");
        assert_eq!(index.bytes(), 100);
    }

    #[test]
    fn truncation_clips_and_closes_extents() {
        let index = EntryIndex::default();
        index.insert(at(0), None, Some((LogIndex(1), LogIndex(9))), 100);
        index.insert(at(10), Some(LogIndex(6)), Some((LogIndex(6), LogIndex(7))), 100);
        assert_eq!(found(&index, 5), Some((0, 5)), "clipped");
        assert_eq!(found(&index, 6), Some((10, 7)), "replaced");
        assert_eq!(found(&index, 8), None, "removed");
        index.insert(at(20), Some(LogIndex(3)), None, 100);
        assert_eq!(found(&index, 2), Some((0, 2)), "clipped again");
        assert_eq!(found(&index, 3), None, "removed");
        index.insert(at(30), None, Some((LogIndex(3), LogIndex(3))), 100);
        assert_eq!(found(&index, 3), Some((30, 3)), "a closed extent does not grow");
    }
}
