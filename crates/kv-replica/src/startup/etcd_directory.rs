//! Detects data that a node would not read: etcd's, or a store one level away. It would start healthy and empty beside it.

use std::{
    io,
    path::{Path, PathBuf},
};

use kv_state::identity::IDENTITY_FILE;
use lsm_store::vfs::Vfs;

use crate::startup::error::OpenError;

/// The file that `kv-server etcd` writes before it imports etcd's `member/`.
pub const IMPORTING_FILE: &str = "IMPORTING";
/// The file that replaces [`IMPORTING_FILE`] when the import has ended.
pub const IMPORTED_FILE: &str = "IMPORTED";

const LOG_TARGET: &str = "kv_replica::etcd_directory";

/// The directory within a volume in which Bitnami's chart keeps the store.
const NESTED_DIR: &str = "data";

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

/// Checks that `dir` is neither an etcd data directory nor its `member/` subdirectory, and is not empty beside a store.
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
    } else if holds(IDENTITY_FILE) {
        return Ok(());
    } else {
        return refuse_other_layout(vfs, dir);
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

/// Checks that an empty `dir` does not miss a store by one level. Bitnami's chart keeps it in `data/`, and others in the volume's root.
fn refuse_other_layout(vfs: &dyn Vfs, dir: &Path) -> Result<(), OpenError> {
    let is_store = |dir: &PathBuf| {
        [IDENTITY_FILE, "member/snap/db"]
            .iter()
            .any(|it| vfs.exists(&dir.join(it)).unwrap_or(false))
    };
    let above = dir.parent().filter(|_| dir.ends_with(NESTED_DIR)).map(Path::to_owned);
    let Some(store) = above.into_iter().chain([dir.join(NESTED_DIR)]).find(is_store) else {
        return Ok(());
    };
    let reason = format!(
        "it is empty, but there is a store in {}: use that directory (in the Helm chart, change `bitnami.enabled`), or move it away",
        store.display()
    );
    let source = io::Error::new(io::ErrorKind::InvalidData, reason);
    Err(OpenError::Directory { operation: "use", dir: dir.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use lsm_store::{
        small_file,
        vfs::{MemVfs, create_dir_durable},
    };

    use super::*;

    fn starts(dir: &str, files: &[&str]) -> bool {
        let vfs = MemVfs::new(1);
        for file in files.iter().map(Path::new) {
            create_dir_durable(&vfs, file.parent().unwrap()).unwrap();
            small_file::replace(&vfs, file, b"").unwrap();
        }
        refuse_etcd_directory(&vfs, Path::new(dir)).is_ok()
    }

    #[test]
    fn empty_directory_beside_a_store_is_refused() {
        assert!(!starts("/v", &["/v/data/IDENTITY"]) && !starts("/v", &["/v/data/member/snap/db"]));
        assert!(!starts("/v/data", &["/v/IDENTITY"]) && !starts("/v/data", &["/v/member/snap/db"]));
        assert!(starts("/v", &["/v/IDENTITY", "/v/data/IDENTITY"]), "it is in use");
        assert!(starts("/v/data", &["/v/IDENTITY", "/v/data/IDENTITY"]), "it is in use");
        assert!(starts("/v", &["/v/data/notes", "/v/other/IDENTITY"]));
        assert!(starts("/v/other", &["/v/IDENTITY"]));
    }
}
