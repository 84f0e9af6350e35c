//! [`SortedExport`]: all keys in the order in which they were written, in bounded memory.
//!
//! The engine is ordered by key, so the items are sorted in a temporary file. A full disk is when an export is needed most. Without
//! space for the items, only their keys are sorted. Without space for those, each scan of the store selects the next batch
//! instead, which takes quadratic time.

use std::{cell::Cell, io};

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, LeaseId, Revision};
use lsm_store::{FillCache, IterOptions, View};

use crate::{
    read::{
        external_sort::{Batch, Position, Record, Sorted, WHOLE_BYTES_MAX, position},
        reader::StateReader,
    },
    txn::compare,
};

/// The state at one revision, with each item in the caller's encoding.
#[derive(Debug)]
pub struct SortedExport {
    source: Source,
    /// `None` if the disk has no room.
    sorted: Option<Sorted>,
    /// The revision of the export.
    pub revision: Revision,
    /// The id and the TTL in milliseconds of each lease, sorted by id.
    pub leases: Vec<(LeaseId, u64)>,
}

#[derive(Debug)]
struct Source {
    reader: StateReader,
    view: View,
    encode: fn(KeyValue) -> Vec<u8>,
}

impl StateReader {
    /// Sorts all keys. Blocks, and gives up once `is_wanted` returns `false`. The size of what `encode` returns may depend on
    /// the length of a value, but not on its content.
    ///
    /// # Errors
    /// The store cannot be read, or the export is no longer wanted.
    pub fn export_sorted(
        &self,
        encode: fn(KeyValue) -> Vec<u8>,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<SortedExport> {
        let (view, revision) = self.newest();
        let leases = self.leases_in(&view).map_err(io::Error::other)?;
        let source = Source { reader: self.clone(), view, encode };
        let sorted = match source.sort(WHOLE_BYTES_MAX.get(), &is_wanted)? {
            None => source.sort(0, &is_wanted)?,
            sorted => sorted,
        };
        Ok(SortedExport { source, sorted, revision, leases })
    }
}

impl Source {
    /// Sorts the items, or the keys of those above `whole_bytes_max`. Returns `None` if the disk has no room.
    fn sort(
        &self,
        whole_bytes_max: usize,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<Option<Sorted>> {
        let (mut sorter, mut has_room) = (self.reader.sorter(), true);
        self.scan(
            whole_bytes_max,
            |_| true,
            |record| {
                has_room = sorter.push(record).is_ok();
                has_room && is_wanted()
            },
        )?;
        if !is_wanted() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(has_room.then(|| sorter.finish().ok()).flatten())
    }

    /// Visits the items whose position is `wanted`, by key, until `visit` returns `false`.
    fn scan(
        &self,
        whole_bytes_max: usize,
        wanted: impl Fn(&Position) -> bool,
        mut visit: impl FnMut(Record<'_>) -> bool,
    ) -> io::Result<()> {
        let (mut index, mut zeros) = (0, Bytes::new());
        let options = IterOptions::default().fill_cache(FillCache::Never);
        let scanned =
            compare::scan_with(&self.view, &KeyRange::prefix(""), options, |mut found| {
                index += 1;
                let position =
                    position(found.row(false)?.mod_revision, found.header.ordinal, index);
                if !wanted(&position) {
                    return Ok(true);
                }
                let key = Bytes::copy_from_slice(found.key());
                // A large value is read when it is visited. Until then, only its length matters.
                let is_small = found.value_len <= whole_bytes_max;
                let mut item = found.row(is_small)?.key_value(key);
                if !is_small {
                    if zeros.len() < found.value_len {
                        zeros = vec![0; found.value_len.next_power_of_two()].into();
                    }
                    item.value = zeros.slice(..found.value_len);
                }
                let item = (self.encode)(item);
                let is_whole = is_small && item.len() <= whole_bytes_max;
                let payload = if is_whole { &item } else { found.key() };
                Ok(visit(Record { position, size: item.len(), is_whole, payload }))
            });
        scanned.map_err(|error| io::Error::other(self.reader.storage(&error)))
    }

    /// Visits all items in order, without a file.
    fn rescan(&self, mut visit: impl FnMut(Record<'_>) -> io::Result<()>) -> io::Result<()> {
        let mut next = Some(Position::default());
        while let Some(start) = next {
            let (mut batch, end) = (Batch::default(), Cell::new(None));
            let wanted = |it: &Position| start <= *it && end.get().is_none_or(|end| *it < end);
            self.scan(0, wanted, |record| {
                batch.push(record);
                if batch.is_full() {
                    end.set(batch.keep_lower_half().or(end.get()));
                }
                true
            })?;
            batch.sort();
            batch.records(Revision::ZERO).try_for_each(&mut visit)?;
            next = end.get();
        }
        Ok(())
    }

    fn read(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        let row = compare::row(&self.view, key);
        let row = row.map_err(|error| io::Error::other(self.reader.storage(&error)))?;
        let row = row.ok_or_else(|| io::Error::other("a key of the export has disappeared"))?;
        Ok((self.encode)(row.key_value(Bytes::copy_from_slice(key))))
    }
}

impl SortedExport {
    /// Visits the revision, the ordinal and the size of each item, and the item itself if `with_items`. Blocks.
    ///
    /// # Errors
    /// The store or the temporary file cannot be read, or `visit` fails.
    pub fn visit(
        &self,
        with_items: bool,
        mut visit: impl FnMut((Revision, u64), usize, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut each = |record: Record<'_>| {
            let place = (record.revision(), record.ordinal());
            match (with_items, record.is_whole) {
                (false, _) => visit(place, record.size, &[]),
                (true, true) => visit(place, record.size, record.payload),
                (true, false) => visit(place, record.size, &self.source.read(record.payload)?),
            }
        };
        match &self.sorted {
            Some(sorted) => sorted.visit(Revision::ZERO, |record| each(record).map(|()| true)),
            None => self.source.rescan(each),
        }
    }

    /// Returns whether the disk had no room for the temporary file, which makes the export slow.
    #[must_use]
    pub const fn lacks_space(&self) -> bool {
        self.sorted.is_none()
    }
}
