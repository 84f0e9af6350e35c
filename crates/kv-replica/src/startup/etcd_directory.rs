//! Detects etcd's data in a data directory. A node cannot read it, and would start healthy and empty beside it.

use std::{io, path::Path};

use kv_state::identity::IDENTITY_FILE;
use lsm_store::vfs::Vfs;

use crate::startup::open::OpenError;

/// The file that `kv-server etcd` writes before it imports etcd's `member/`.
pub const IMPORTING_FILE: &str = "IMPORTING";
/// The file that replaces [`IMPORTING_FILE`] when the import has ended.
pub const IMPORTED_FILE: &str = "IMPORTED";

const LOG_TARGET: &str = "kv_server::replica::etcd_directory";

/// One page. A smaller file is the note with which `kv-server etcd` keeps etcd from starting.
const DATABASE_BYTES_MIN: u64 = 1 << 10;

const HOW_TO_IMPORT: &str = "start all members with `kv-server etcd`; or start the cluster on empty directories, then run \
    `kvctl import --from-etcd-snapshot FILE` with a file from `etcdctl snapshot save`, or `kvctl import --from-etcd ADDRESS` \
    against a running etcd";

/// Checks that `dir` does not hold a part of an import, which only `kv-server etcd` keeps from clients.
///
/// # Errors
/// Returns [`OpenError::Directory`] if it does.
pub fn refuse_unfinished_import(vfs: &dyn Vfs, dir: &Path) -> Result<(), OpenError> {
    // Opening the directory reports I/O errors.
    let holds = |name: &str| vfs.exists(&dir.join(name)).unwrap_or(false);
    if !holds(IMPORTING_FILE) || holds(IMPORTED_FILE) {
        return Ok(());
    }
    let reason = "the import of etcd's member/ has not ended: continue it with `kv-server etcd` on all members";
    let source = io::Error::new(io::ErrorKind::InvalidData, reason);
    Err(OpenError::Directory { operation: "use", dir: dir.to_owned(), source })
}

/// Checks that `dir` is neither an etcd data directory nor its `member/` subdirectory.
///
/// Only logs a warning if a node already uses the directory, which earlier releases allowed.
///
/// # Errors
/// Returns [`OpenError::Directory`], with import instructions, if `dir` holds etcd's data.
pub fn refuse_etcd_directory(vfs: &dyn Vfs, dir: &Path) -> Result<(), OpenError> {
    // Opening the directory reports I/O errors.
    let holds = |name: &str| vfs.exists(&dir.join(name)).unwrap_or(false);
    let found = if holds("member") {
        "member/"
    } else if holds("snap/db") || holds("snap") && holds("wal") {
        "snap/"
    } else {
        return Ok(());
    };
    if holds(IMPORTING_FILE) || holds(IMPORTED_FILE) && holds(IDENTITY_FILE) {
        return Ok(());
    }
    if holds(IDENTITY_FILE) {
        let bytes = vfs.open_read(&dir.join("member/snap/db")).and_then(|file| file.len());
        if bytes.is_ok_and(|bytes| bytes < DATABASE_BYTES_MIN) {
            return Ok(());
        }
        tracing::warn!(target: LOG_TARGET, dir = %dir.display(), "ignoring etcd's {found} in the data directory; to use its data, {HOW_TO_IMPORT}");
        return Ok(());
    }
    let reason = format!("it holds etcd's {found}, which has to be imported: {HOW_TO_IMPORT}");
    let source = io::Error::new(io::ErrorKind::InvalidData, reason);
    Err(OpenError::Directory { operation: "use", dir: dir.to_owned(), source })
}
