//! Copies the history and the leases of another store into a cluster, preserving revisions.
//!
//! Every command specifies the revision that the store must be at. So a write by another client aborts the import
//! instead of mixing two histories, and an interrupted import can resume.

mod copy;
mod history;
mod pruned;
mod replay;
mod state_hash;

use std::io;
use std::sync::Arc;

use kv_types::{AccessBackup, AccessChange, ChangeLog, RestoreMode, calls};

pub use self::copy::{Copy, HOLD_TTL};
use crate::{Client, Effect, Error, ErrorKind};

/// The reason why an import failed.
#[derive(Debug)]
pub enum ImportError {
    /// A read of the cluster failed.
    Read(Error),
    /// A write to the cluster failed.
    Write(Error),
    /// The cluster refuses the change at `place`.
    Change {
        /// The position of the change in the source.
        place: String,
        /// The refusal.
        error: Error,
    },
    /// The source is damaged or cannot be read.
    Source(io::Error),
}

impl ImportError {
    fn is_too_large(&self) -> bool {
        matches!(self, Self::Change { .. })
    }

    fn refused(message: String, hint: &str) -> Self {
        Self::Write(Error::new(ErrorKind::Refused, Effect::None, message, hint))
    }
}

/// Imports a history, its leases and then `access` into a cluster that serves no other client. Resumes an interrupted import.
///
/// This is how `kv-server etcd` imports etcd's data directory, and not a stable interface. Concurrent and delayed calls are safe:
/// each revision is imported once, and so are the users.
///
/// ```no_run
/// # async fn run(kv: kv_client::Client, log: std::sync::Arc<dyn kv_types::ChangeLog>) -> kv_client::Result<()> {
/// kv_client::tools::import_once(&kv, log, Default::default()).await
/// # }
/// ```
///
/// # Errors
/// Fails if the log cannot be read, if the cluster has another history, and with the errors of any write.
pub async fn import_once(
    kv: &Client,
    log: Arc<dyn ChangeLog>,
    access: AccessBackup,
) -> Result<(), Error> {
    let restore = |mode| {
        let change = AccessChange::Restore { backup: access.clone(), mode };
        kv.call(calls::change_access(change))
    };
    restore(RestoreMode::DryRun).await?;
    let mut copy = Copy::new(kv.clone(), kv.revision().await?);
    let log = copy.check_log(&log, "the database", |warning| tracing::warn!("{warning}")).await?;
    copy.copy_log(&log, |_changes| ()).await?;
    restore(RestoreMode::Once).await.map(drop)
}

impl From<ImportError> for Error {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Read(error) | ImportError::Write(error) => error,
            ImportError::Change { place, error } => {
                Self::new(error.kind(), error.effect(), format!("{place}: {error}"), error.hint())
            }
            ImportError::Source(error) => {
                Self::bad_input(error.to_string(), "use another copy of the file")
            }
        }
    }
}
