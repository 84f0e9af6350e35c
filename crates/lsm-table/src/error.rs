//! The error type of this crate.
//!
//! An error states the problem, its location (file and offset) and the remedy. A failed read is never reported as a
//! missing key. A torn tail is not an error, so it has no variant.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::coding::{DecodeError, Unreadable};

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// An error returned by a store or journal.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// An I/O operation failed.
    #[error("cannot {op} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb: "read", "write", "sync", "create", …
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Data on disk is corrupt. It was not used, and nothing was changed.
    #[error("{} is damaged at byte {offset}: {detail}", file.display())]
    Corruption {
        /// The damaged file.
        file: PathBuf,
        /// The offset at which the corruption was detected.
        offset: u64,
        /// A description of the mismatch.
        detail: String,
    },
    /// An earlier write or sync failed, so the state on disk is unknown until the store is reopened.
    #[error(
        "the store stopped accepting writes after a failure ({reason}); close it and open it again"
    )]
    Poisoned {
        /// The first failure.
        reason: String,
    },
    /// The file was written by a newer version of this crate, which must be used to open it. Nothing was changed.
    #[error(
        "{} has format version {found}, this build reads up to version {supported}: open it with the newer version that wrote it",
        file.display()
    )]
    UnknownVersion {
        /// The file.
        file: PathBuf,
        /// The version in its header.
        found: u32,
        /// The newest version that this build supports.
        supported: u32,
    },
    /// The data has a valid checksum but uses a feature of a newer version of this crate, which must be used to open
    /// it. Nothing was changed.
    #[error(
        "{} has {what} at byte {offset}, unknown to this build: open it with the newer version that wrote it",
        file.display()
    )]
    UnknownFeature {
        /// The file.
        file: PathBuf,
        /// The offset of the unknown feature.
        offset: u64,
        /// A description of the unknown feature.
        what: String,
    },
    /// Another store has this directory open.
    #[error("{} is locked: another process has this directory open", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The directory belongs to a different store.
    #[error("{} belongs to store {found:032x}, not to {expected:032x}", file.display())]
    WrongStore {
        /// The file with the mismatching store id.
        file: PathBuf,
        /// The expected store id.
        expected: u128,
        /// The store id in the file.
        found: u128,
    },
    /// The requested history has been compacted.
    #[error(
        "sequence number {asked} is below the retention floor {floor}: that history was compacted"
    )]
    Compacted {
        /// The requested sequence number.
        asked: u64,
        /// The oldest readable sequence number.
        floor: u64,
    },
    /// The requested sequence number does not exist yet.
    #[error("sequence number {asked} is above the newest visible one, {visible}")]
    FutureSequence {
        /// The requested sequence number.
        asked: u64,
        /// The newest readable sequence number.
        visible: u64,
    },
    /// A size limit was exceeded.
    #[error("{what} of {size} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The kind of item: "key", "value", "batch", "record", …
        what: &'static str,
        /// Its size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The write or run has already been applied: its number is not above the last applied one. Nothing was changed, so
    /// a caller that is replaying its log can skip it.
    #[error("{what} {asked} was already applied: the last one is {last}")]
    AlreadyApplied {
        /// The kind of number: "position" or "sequence number".
        what: &'static str,
        /// The number given.
        asked: u64,
        /// The last number applied.
        last: u64,
    },
    /// Background work did not catch up in time. Nothing was changed, so the call can be retried.
    #[error(
        "gave up after waiting {waited_ms} ms for background work: {frozen} memtables are not flushed, level 0 is {l0_runs} deep{last}"
    )]
    Stalled {
        /// The time spent waiting, in milliseconds.
        waited_ms: u64,
        /// The number of frozen memtable sets waiting to be flushed.
        frozen: usize,
        /// The maximum number of level 0 tables that overlap at one key.
        l0_runs: usize,
        /// The last failure of a background job, formatted as "; last failure: …", or an empty string.
        last: String,
    },
    /// The device is nearly full. Nothing was changed, and a retry succeeds once space has been freed.
    #[error(
        "not enough disk space for writes: {free} bytes free, {needed} needed; free some space and retry"
    )]
    NoSpace {
        /// Free space, in bytes.
        free: u64,
        /// The free space required to accept writes, in bytes.
        needed: u64,
    },
    /// An argument is invalid. Nothing was changed.
    #[error("{0}")]
    InvalidArgument(String),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

impl Error {
    /// Returns whether a create or write failed because the disk is full or a quota is exceeded. A failed sync never
    /// qualifies, because it may also have lost data.
    pub fn is_full_disk(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        let Self::Io { op, source, .. } = self else { return false };
        matches!(*op, "create" | "write") && matches!(source.kind(), StorageFull | QuotaExceeded)
    }

    /// Returns whether the data was written by a newer version of this crate. Such data is not corrupt and must not be
    /// discarded or overwritten.
    pub fn is_newer(&self) -> bool {
        matches!(self, Self::UnknownVersion { .. } | Self::UnknownFeature { .. })
    }

    /// Creates an I/O error with its operation and path.
    pub fn io(op: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { op, path: path.to_path_buf(), source }
    }

    /// Creates a corruption error.
    pub fn corruption(file: &Path, offset: u64, detail: impl Into<String>) -> Self {
        Self::Corruption { file: file.to_path_buf(), offset, detail: detail.into() }
    }

    /// Creates a corruption error from a failure to decode bytes that start at `base` in `file`.
    pub fn decode(file: &Path, base: u64, source: DecodeError) -> Self {
        Self::corruption(file, base.saturating_add(source.offset), source.what)
    }

    /// Creates an error for a feature that only a newer build supports.
    pub fn unknown_feature(file: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::UnknownFeature { file: file.to_path_buf(), offset, what: what.into() }
    }

    /// Converts a failure to decode checksummed bytes that start at `base` in `file`.
    pub fn unreadable(file: &Path, base: u64, source: Unreadable) -> Self {
        let Unreadable { error, is_newer } = source;
        if is_newer {
            return Self::unknown_feature(file, base.saturating_add(error.offset), error.what);
        }
        Self::decode(file, base, error)
    }

    /// Creates the error that is returned after the failure `first` until the store is reopened.
    pub fn poisoned(first: &Self) -> Self {
        Self::Poisoned { reason: first.to_string() }
    }
}

/// Adds operation and path to an [`io::Result`].
pub trait IoContext<T> {
    /// Converts a failure to an [`Error`](enum@Error) that names the operation `op`, such as `"sync"`, and its file.
    fn context(self, op: &'static str, path: &Path) -> Result<T>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, op: &'static str, path: &Path) -> Result<T> {
        self.map_err(|source| Error::io(op, path, source))
    }
}

/// Returns whether a read failed because the device has lost the data.
pub fn is_bad_sector(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    cfg!(unix) && error.raw_os_error() == Some(EIO)
}

/// Returns whether an error indicates a damaged file. A file from a newer release ([`Error::is_newer`]) is not damaged.
pub fn is_damage(error: &Error) -> bool {
    damaged_file(error).is_some()
}

/// Returns the file that is corrupt, truncated, unreadable or missing according to `error`.
pub fn damaged_file(error: &Error) -> Option<&Path> {
    /// The errno of a failed read from the medium.
    const EIO: i32 = 5;
    if let Error::Corruption { file, .. } = error {
        return Some(file);
    }
    let Error::Io { op: "open" | "read", path, source } = error else { return None };
    let is_gone = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
    (is_gone || source.raw_os_error() == Some(EIO)).then_some(path)
}
