//! Copies the history and the leases of another store into a cluster, preserving revisions.
//!
//! Every command specifies the revision that the store must be at. So a write by another client aborts the import
//! instead of mixing two histories, and an interrupted import can resume.

#![cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only kvctl follows a live source"))]

mod copy;
mod history;

use std::io;

pub(crate) use self::copy::Copy;
use crate::{Effect, Error, ErrorKind};

/// The revision of a new store.
pub(crate) const FIRST_REVISION: u64 = 1;

/// The reason why an import failed.
#[derive(Debug)]
pub(crate) enum ImportError {
    Read(Error),
    Write(Error),
    /// The cluster refuses the change at `place`.
    Change {
        place: String,
        error: Error,
    },
    /// The source is damaged or cannot be read.
    Source(io::Error),
}

impl ImportError {
    fn refused(message: String, hint: &str) -> Self {
        Self::Write(Error::new(ErrorKind::Refused, Effect::None, message, hint))
    }
}
