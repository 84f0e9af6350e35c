//! Everything that the store holds, in the order in which it was written.

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, WireError};
use lsm_store::View;

use crate::{read::reader::StateReader, txn::compare};

/// The keys of the store as of one revision. Their values are read one by one.
#[derive(Debug)]
pub struct Export {
    reader: StateReader,
    view: View,
    pub revision: u64,
    /// By revision, and the place in it.
    pub items: Vec<Exported>,
}

#[derive(Debug)]
pub struct Exported {
    pub revision: u64,
    pub ordinal: u64,
    key: Bytes,
    /// What `measure` said of it.
    pub bytes: usize,
}

impl StateReader {
    /// Lists all keys, each with what `measure` says of it.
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
    /// The key at a place among the items.
    pub fn read(&self, place: usize) -> Result<Option<KeyValue>, WireError> {
        let Some(item) = self.items.get(place) else { return Ok(None) };
        let row = compare::row(&self.view, &item.key);
        let row = row.map_err(|error| self.reader.storage(&error))?;
        Ok(row.map(|row| row.key_value(item.key.clone())))
    }
}
