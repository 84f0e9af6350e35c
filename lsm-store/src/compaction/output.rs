//! The files that a compaction writes, and the count of their entries.

use std::path::PathBuf;
use std::sync::Arc;

use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::types::FileNumber;
use lsm_table::vfs::VfsFile;

/// A fresh file for an output table.
#[derive(Debug)]
pub(crate) struct OutputFile {
    pub(crate) number: FileNumber,
    pub(crate) uid: u128,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn VfsFile>,
}

impl OutputFile {
    pub(crate) fn into_builder(self, partition: u8, layout: TableLayout) -> TableBuilder {
        TableBuilder::new(self.file, self.path, self.number, self.uid, partition, layout)
    }
}

/// An entry count and the sum of the entries' digests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) entries: u64,
    pub(crate) digest: u64,
}

impl Tally {
    pub(crate) const fn add(&mut self, entries: u64, digest: u64) {
        self.entries += entries;
        self.digest = self.digest.wrapping_add(digest);
    }
}
