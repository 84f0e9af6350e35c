//! The file `HALTED`, which keeps a node stopped once it has found that the cluster has another history than its own.
//!
//! The evidence may be gone by the next start, and a supervisor restarts the node at once. It would then serve stale reads
//! from a history that the cluster does not have, or accept a snapshot in place of the last copy of that history.

use std::{io, path::Path};

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};

pub(crate) const HALTED_FILE: &str = "HALTED";

/// The reason why a node stays stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{0}. This node may have the only copy of acknowledged writes, so it stays stopped: see \"A node stays stopped\" in docs/emergencies.md"
)]
pub struct Halted(pub String);

impl Halted {
    /// Makes every later start in `data_dir` fail. Offline tools can still read the directory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn record(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<(), SmallFileError> {
        small_file::replace(vfs, &data_dir.join(HALTED_FILE), format!("{}\n", self.0).as_bytes())
    }

    /// Checks that the node in `data_dir` has not halted.
    ///
    /// # Errors
    /// An error that wraps the [`Halted`], or the failure to read it.
    pub fn check(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<()> {
        match small_file::read_bytes(vfs, &data_dir.join(HALTED_FILE)).map_err(io::Error::other)? {
            Some(text) => Err(io::Error::other(Self(String::from_utf8_lossy(&text).trim().into()))),
            None => Ok(()),
        }
    }

    /// Returns whether `error` is the refusal of [`Halted::check`].
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}
