//! Helpers for local files.

use std::path::Path;

use crate::error::BackupError;

/// Runs file I/O on a thread of its own, so that Ctrl-C still works while it blocks.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|died| BackupError::io("the snapshot", std::io::Error::other(died)))?
}

/// Returns the directory that contains `file`.
#[must_use]
pub fn directory(file: &Path) -> &Path {
    match file.parent() {
        Some(parent) if parent != Path::new("") => parent,
        Some(_) | None => Path::new("."),
    }
}
