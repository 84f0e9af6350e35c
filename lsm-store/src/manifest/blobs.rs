//! The open blob files of a partition, and how much of each is still referenced.
//!
//! Invariants of a version:
//! 1. Every blob file that a table refers to is present.
//! 2. A blob file leaves in the same edit as the last table that refers to it. A running job only copies references from
//!    its inputs, which stay in the version until the job is installed, so no reference can outlive its file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use lsm_table::error::{Error, Result};
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Reference;
use lsm_table::sstable::reader::Table;

/// The file shown in errors about a reference, whose table is not known where it is resolved. References are validated
/// when their block is read, so such an error means that memory was damaged, or that salvage found a blob file missing.
const REFERRING_TABLE: &str = "a table that refers to blob files";

/// An open blob file.
#[derive(Clone, Debug)]
pub(crate) struct BlobFile {
    pub(crate) table: Arc<Table>,
    /// The bytes of the blocks that tables refer to.
    pub(crate) referenced: u64,
}

impl BlobFile {
    /// Returns the size that the file would have with only its referenced values.
    pub(crate) fn live_bytes(&self) -> u64 {
        let (len, all) = (self.table.meta().len, self.table.data_end().max(1));
        let live = u128::from(len) * u128::from(self.referenced.min(all)) / u128::from(all);
        u64::try_from(live).unwrap_or(len)
    }

    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.table.meta().len - self.live_bytes()
    }
}

/// A set of blob files, by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct Blobs {
    files: BTreeMap<u64, BlobFile>,
    /// The total size of the files.
    bytes: u64,
}

impl Blobs {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes that unfinished collections have copied out of these files.
    pub(crate) fn relocated_bytes(&self) -> u64 {
        let copied = |file: &BlobFile| file.table.findings.relocated_bytes.load(Ordering::Relaxed);
        self.files().map(|file| copied(file).min(file.garbage_bytes())).sum()
    }

    /// Records that a collection has copied all values that `table` refers to out of these files.
    pub(crate) fn record_relocation(&self, table: &TableMeta) {
        for (blob, bytes) in table.blob_uses.iter() {
            if let Some(file) = self.get(blob) {
                file.table.findings.relocated_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &BlobFile> {
        self.files.values()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.files().map(|file| &file.table)
    }

    pub(crate) fn get(&self, blob: u64) -> Option<&BlobFile> {
        self.files.get(&blob)
    }

    /// Returns how many of these files a table refers to.
    pub(crate) fn used_by(&self, table: &TableMeta) -> usize {
        table.blob_uses.iter().filter(|(blob, _)| self.files.contains_key(blob)).count()
    }

    /// Decodes the value of an entry of kind `Blob`, and finds its file.
    ///
    /// # Errors
    /// `Corruption` if the reference is malformed or its file is not in this set.
    #[inline]
    pub(crate) fn resolve<'r>(&self, stored: &'r [u8]) -> Result<(&Arc<Table>, Reference<'r>)> {
        let reference = decode(stored)?;
        let file = self.get(reference.blob).ok_or_else(|| {
            let detail = format!("blob file {:016x} is not part of the store", reference.blob);
            Error::corruption(Path::new(REFERRING_TABLE), 0, detail)
        })?;
        Ok((&file.table, reference))
    }

    /// Reads the value of an entry of kind `Blob`. `fill` adds it to the cache.
    pub(crate) fn load(&self, stored: &[u8], sequence: u64, fill: bool) -> Result<Bytes> {
        let (file, reference) = self.resolve(stored)?;
        file.value(&reference, sequence, fill)
    }

    /// Adds a file to which nothing refers yet.
    pub(crate) fn insert(&mut self, table: Arc<Table>) -> std::result::Result<(), String> {
        let number = table.meta().number;
        self.bytes += table.meta().len;
        match self.files.insert(table.blob_id(), BlobFile { table, referenced: 0 }) {
            None => Ok(()),
            Some(twin) => Err(format!(
                "blob files {number} and {} have the same id",
                twin.table.meta().number
            )),
        }
    }

    /// Removes a file to which nothing refers any more.
    pub(crate) fn remove(&mut self, table: &Table) -> std::result::Result<(), String> {
        match self.files.remove(&table.blob_id()) {
            Some(BlobFile { referenced: 0, .. }) => {
                self.bytes -= table.meta().len;
                Ok(())
            }
            Some(_) | None => {
                Err(format!("deleted blob file {} is in use or absent", table.meta().number))
            }
        }
    }

    /// Counts the references of a table that joins the version.
    pub(crate) fn refer(&mut self, table: &TableMeta) -> std::result::Result<(), String> {
        self.count(table, u64::checked_add)
    }

    /// Discounts the references of a table that leaves the version.
    pub(crate) fn release(&mut self, table: &TableMeta) -> std::result::Result<(), String> {
        self.count(table, u64::checked_sub)
    }

    fn count(
        &mut self,
        table: &TableMeta,
        change: fn(u64, u64) -> Option<u64>,
    ) -> std::result::Result<(), String> {
        for (blob, bytes) in table.blob_uses.iter() {
            let wrong = || {
                format!(
                    "table {} refers to values missing from blob file {blob:016x}",
                    table.number
                )
            };
            let file = self.files.get_mut(&blob).ok_or_else(wrong)?;
            file.referenced = change(file.referenced, bytes).ok_or_else(wrong)?;
        }
        Ok(())
    }
}

impl<'a> FromIterator<&'a BlobFile> for Blobs {
    fn from_iter<I: IntoIterator<Item = &'a BlobFile>>(files: I) -> Self {
        let files: BTreeMap<u64, BlobFile> =
            files.into_iter().map(|file| (file.table.blob_id(), file.clone())).collect();
        Self { bytes: files.values().map(|file| file.table.meta().len).sum(), files }
    }
}

/// Decodes the value of an entry of kind `Blob`.
///
/// # Errors
/// `Corruption`.
#[inline]
pub(crate) fn decode(stored: &[u8]) -> Result<Reference<'_>> {
    Reference::decode(stored).map_err(|e| Error::decode(Path::new(REFERRING_TABLE), 0, e))
}
