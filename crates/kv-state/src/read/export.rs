//! Exports all keys, in the order in which they were written.

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, WireError};
use lsm_store::View;

use crate::{read::reader::StateReader, txn::compare};

/// The keys of the store at one revision. Their values are read on demand.
#[derive(Debug)]
pub struct Export {
    reader: StateReader,
    view: View,
    /// The revision of the export.
    pub revision: u64,
    /// The keys, sorted by revision and ordinal.
    pub items: Vec<Exported>,
}

/// A key in an [`Export`].
#[derive(Debug)]
pub struct Exported {
    /// The revision that last modified the key.
    pub revision: u64,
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
    pub fn export(&self, measure: impl Fn(KeyValue) -> usize) -> Result<Export, WireError> {
        let (view, revision) = self.newest();
        let (everything, mut items) = (KeyRange { start: Bytes::new(), end: None }, Vec::new());
        let read = compare::rows(&view, &everything, |key, row| {
            let key = Bytes::copy_from_slice(key);
            let (revision, ordinal) = (row.mod_revision, row.header.ordinal);
            let bytes = measure(row.key_value(key.clone()));
            items.push(Exported { revision, ordinal, key, bytes });
            true
        });
        read.map_err(|error| self.storage(&error))?;
        items.sort_unstable_by(|a, b| {
            (a.revision, a.ordinal, &a.key).cmp(&(b.revision, b.ordinal, &b.key))
        });
        Ok(Export { reader: self.clone(), view, revision, items })
    }
}

impl Export {
    /// Reads the item at an index of [`Export::items`], or returns `None` past the end.
    ///
    /// # Errors
    /// `Storage`.
    pub fn read(&self, index: usize) -> Result<Option<KeyValue>, WireError> {
        let Some(item) = self.items.get(index) else { return Ok(None) };
        let row = compare::row(&self.view, &item.key);
        let row = row.map_err(|error| self.reader.storage(&error))?;
        Ok(row.map(|row| row.key_value(item.key.clone())))
    }
}
