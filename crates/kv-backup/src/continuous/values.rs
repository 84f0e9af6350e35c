//! [`Values`]: the results of looking up many keys in a backup, which need not fit in memory.

use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

use bytes::Bytes;
use kv_types::{KeyValue, LeaseId, Revision};
use tempfile::SpooledTempFile;

use super::segment::Entry;
use crate::error::BackupError;

/// Beyond this size, values move to a temporary file.
const MEMORY_BYTES: usize = 16 << 20;

/// A list of items, of which any may be absent.
#[derive(Debug)]
pub struct Values {
    file: SpooledTempFile,
    /// The offset and the length of each item's line; the length is 0 if it is absent.
    places: Vec<(u64, usize)>,
}

impl Values {
    /// Returns `len` absent items.
    #[must_use]
    pub fn new(len: usize) -> Self {
        Self { file: SpooledTempFile::new(MEMORY_BYTES), places: vec![(0, 0); len] }
    }

    /// Replaces the item at an index.
    pub fn set(&mut self, index: usize, item: Option<KeyValue>) -> Result<(), BackupError> {
        let line = item.map(|item| Entry::from(item).to_line()).unwrap_or_default();
        let offset = self.file.seek(SeekFrom::End(0)).map_err(failed)?;
        self.file.write_all(line.as_bytes()).map_err(failed)?;
        self.places[index] = (offset, line.len());
        Ok(())
    }

    /// Appends a bare value, or an absent item, and returns its index.
    pub fn push(&mut self, key: Bytes, value: Option<Bytes>) -> Result<usize, BackupError> {
        let item = |value| KeyValue {
            key,
            value,
            create_revision: Revision::ZERO,
            mod_revision: Revision::ZERO,
            version: 0,
            lease: LeaseId::NONE,
        };
        let index = self.places.len();
        self.places.push((0, 0));
        self.set(index, value.map(item)).map(|()| index)
    }

    /// Returns the item at an index.
    pub fn get(&mut self, index: usize) -> Result<Option<KeyValue>, BackupError> {
        let (offset, length) = self.places[index];
        if length == 0 {
            return Ok(None);
        }
        let mut line = vec![0; length];
        self.file.seek(SeekFrom::Start(offset)).map_err(failed)?;
        self.file.read_exact(&mut line).map_err(failed)?;
        Ok(Entry::parse(&line).map_err(|reason| failed(io::Error::other(reason)))?.now)
    }
}

fn failed(error: io::Error) -> BackupError {
    BackupError::io(
        format!("keeping old values in {} (TMPDIR)", std::env::temp_dir().display()),
        error,
    )
}
