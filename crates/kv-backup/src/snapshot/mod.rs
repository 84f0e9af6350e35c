//! Snapshot files: the whole store at one revision.
//!
//! `format` defines the file, `input` opens one, and `batches` reads its keys. `source` reads a cluster, and `saved_access`
//! its users and roles.

mod batches;
mod format;
mod input;
mod saved_access;
mod source;

use std::sync::atomic::Ordering;

pub use self::{
    batches::{BATCH_KEYS, Batch, Batches},
    format::{Checksum, Head, Reader, Record, Totals, Writer},
    input::Input,
    saved_access::{SavedAccess, counts},
    source::Source,
};
pub(crate) use self::{format::COMPRESSION, source::check_not_restoring};
use crate::{error::BackupError, observer::Observer};

/// The number of lines between progress updates.
const PROGRESS_EVERY: u64 = 4096;

/// The summary of a valid file.
#[derive(Debug)]
pub struct Verified {
    /// Its first line.
    pub head: Head,
    /// Its last line.
    pub totals: Totals,
    /// Its size.
    pub bytes: u64,
}

/// Reads a file to its end. Blocks.
pub fn read_all(mut reader: Reader, observer: &dyn Observer) -> Result<Verified, BackupError> {
    let (bytes, bytes_read) = reader.progress();
    let progress = observer.progress(bytes);
    let mut records = 0_u64;
    while reader.next()?.is_some() {
        records += 1;
        if records.is_multiple_of(PROGRESS_EVERY) {
            progress.show(bytes_read.load(Ordering::Relaxed), records, "lines");
        }
    }
    let totals = reader.totals().unwrap_or_default();
    let bytes = bytes_read.load(Ordering::Relaxed);
    Ok(Verified { head: reader.head().clone(), totals, bytes })
}
