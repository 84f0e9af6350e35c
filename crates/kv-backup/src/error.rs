//! The error type of this crate.

use std::io;

use kv_client_core::{Effect, Error, ErrorKind};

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
    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage { message: message.into(), hint: hint.into() }
    }

    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Write(Error::new(ErrorKind::Refused, Effect::None, message, hint))
    }

    pub(crate) fn io(what: impl Into<String>, error: io::Error) -> Self {
        Self::Io { what: what.into(), error }
    }
}
