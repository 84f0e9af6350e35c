//! Snapshot files: the whole store at one revision.
//!
//! `format` defines the file, `input` opens one, and `batches` reads its keys. `source` reads a cluster, and `saved_access`
//! its users and roles.

mod access_changes;
mod batches;
mod format;
mod input;
mod saved_access;
mod source;

use std::sync::atomic::Ordering;

pub use self::access_changes::access_changes;
pub use self::{
    batches::{BATCH_KEYS, Batch, Batches},
    format::{Checksum, Head, Reader, Record, Totals, Writer},
    input::Input,
    saved_access::{SavedAccess, counts},
    source::Source,
};
pub(crate) use self::{
    format::COMPRESSION,
    source::{check_not_restoring, written_at},
};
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
    /// The sizes of the longest key and of the largest value.
    pub largest: (usize, usize),
    /// A number that only those know who can read the file. Unlike the checksum, it is neither stored nor printed.
    pub secret: u128,
}

/// Reads a file to its end, and checks that a cluster with the highest limits would accept it. Blocks.
pub fn read_all(mut reader: Reader, observer: &dyn Observer) -> Result<Verified, BackupError> {
    let (bytes, bytes_read) = reader.progress();
    let progress = observer.progress(bytes);
    let (mut records, mut largest) = (0_u64, (0, 0));
    while let Some(record) = reader.next()? {
        reader.check_restorable(&record)?;
        if let Record::Key(item) = record {
            largest = (item.key.len().max(largest.0), item.value.len().max(largest.1));
        }
        records += 1;
        if records.is_multiple_of(PROGRESS_EVERY) {
            progress.show(bytes_read.load(Ordering::Relaxed), records, "lines");
        }
    }
    let totals = reader.totals().unwrap_or_default();
    let bytes = bytes_read.load(Ordering::Relaxed);
    Ok(Verified {
        head: reader.head().clone(),
        totals,
        bytes,
        largest,
        secret: reader.secret.digest128(),
    })
}
