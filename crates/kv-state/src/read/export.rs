//! Exports all keys, in the order in which they were written, and holds them in memory. The server uses `sorted_export` instead.

use std::ops::Bound;

use bytes::Bytes;
use kv_types::{Fault, KeyRange, KeyValue, LeaseId, Revision};
use lsm_store::View;

use crate::{
    model::{
        lease::{LEASE_PREFIX, LeaseTable},
        partitions::META,
    },
    read::reader::StateReader,
    txn::compare,
};

/// The keys of the store at one revision. Their values are read on demand.
#[derive(Debug)]
pub struct Export {
    reader: StateReader,
    view: View,
    /// The revision of the export.
    pub revision: Revision,
    /// The keys, sorted by revision and ordinal.
    pub items: Vec<Exported>,
    /// The id and the TTL in milliseconds of each lease, sorted by id.
    pub leases: Vec<(LeaseId, u64)>,
}

/// A key in an [`Export`].
#[derive(Debug)]
pub struct Exported {
    /// The revision that last modified the key.
    pub revision: Revision,
    /// The index of the put within its revision.
    pub ordinal: u64,
    key: Bytes,
    /// The size that `measure` returned.
    pub bytes: usize,
}

impl StateReader {
    /// Lists all keys, and computes the size of each with `measure`.
    ///
    /// # Errors
    /// `Storage`.
    pub fn export(&self, measure: impl Fn(KeyValue) -> usize) -> Result<Export, Fault> {
        let (view, revision) = self.newest();
        let (everything, mut items) = (KeyRange { start: Bytes::new(), end: None }, Vec::new());
        let read = compare::scan(&view, &everything, |mut found| {
            let (key, row) = (Bytes::copy_from_slice(found.key()), found.row(true)?);
            let (revision, ordinal) = (row.mod_revision, row.header.ordinal);
            let bytes = measure(row.key_value(key.clone()));
            items.push(Exported { revision, ordinal, key, bytes });
            Ok(true)
        });
        read.map_err(|error| self.storage(&error))?;
        items.sort_unstable_by(|a, b| {
            (a.revision, a.ordinal, &a.key).cmp(&(b.revision, b.ordinal, &b.key))
        });
        let leases = self.leases_in(&view)?;
        Ok(Export { reader: self.clone(), view, revision, items, leases })
    }

    pub(super) fn leases_in(&self, view: &View) -> Result<Vec<(LeaseId, u64)>, Fault> {
        let failed = |error: lsm_store::Error| self.storage(&error);
        let (first, end) = ([LEASE_PREFIX], [LEASE_PREFIX + 1]);
        let mut iter =
            view.iter(META, Bound::Included(&first), Bound::Excluded(&end)).map_err(failed)?;
        let mut leases = LeaseTable::default();
        let mut is_valid = iter.seek_to_first().map_err(failed)?;
        while is_valid {
            leases.load_row(iter.key(), iter.value()).map_err(|error| self.storage(&error))?;
            is_valid = iter.next().map_err(failed)?;
        }
        // In another cluster, it would fence the leases that happen to be granted before it.
        leases.end(kv_types::LEASE_FENCE);
        Ok(leases.ttls_ms())
    }
}

impl Export {
    /// Reads the item at an index of [`Export::items`], or returns `None` past the end.
    ///
    /// # Errors
    /// `Storage`.
    pub fn read(&self, index: usize) -> Result<Option<KeyValue>, Fault> {
        let Some(item) = self.items.get(index) else { return Ok(None) };
        let row = compare::row(&self.view, &item.key);
        let row = row.map_err(|error| self.reader.storage(&error))?;
        Ok(row.map(|row| row.key_value(item.key.clone())))
    }
}
