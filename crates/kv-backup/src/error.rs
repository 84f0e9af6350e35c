//! The error type of this crate.

use std::io;

use kv_client::{Effect, Error, ErrorKind};

/// The reason why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An option or a destination is invalid.
    #[error("{message}")]
    Usage {
        /// The problem.
        message: String,
        /// How to fix it.
        hint: String,
    },
    /// A write to the cluster failed, or the state of the cluster or the backup rules out the operation.
    #[error(transparent)]
    Write(Error),
    /// A read of the cluster failed.
    #[error(transparent)]
    Read(Error),
    /// A file is missing, damaged or invalid.
    #[error("{message}")]
    BadFile {
        /// The file and the problem.
        message: String,
    },
    /// A local I/O operation failed.
    #[error("{what}: {error}")]
    Io {
        /// The file or the operation.
        what: String,
        /// The cause.
        error: io::Error,
    },
    /// A request to a bucket failed.
    #[error("{message}")]
    Bucket {
        /// The file and the cause.
        message: String,
    },
}

impl BackupError {
    /// Returns whether a directory or a bucket has failed, rather than the cluster or the content of a file.
    pub(crate) const fn is_of_destination(&self) -> bool {
        matches!(self, Self::Io { .. } | Self::Bucket { .. })
    }

    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage { message: message.into(), hint: hint.into() }
    }

    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Write(Error::new(ErrorKind::Refused, Effect::None, message, hint))
    }

    /// Returns the error for a cluster whose history is not the one that was read a moment ago.
    pub(crate) fn replaced() -> Self {
        Self::refused("the cluster may have been recreated or rolled back", "run the command again")
    }

    pub(crate) fn io(what: impl Into<String>, error: io::Error) -> Self {
        Self::Io { what: what.into(), error }
    }
}
