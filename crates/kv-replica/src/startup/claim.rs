//! Claims a data directory for one process.

use std::{io, path::Path, sync::Arc};

use kv_state::identity::IdentityError;
use lsm_store::vfs::{Vfs, VfsLock, create_dir_durable};

use super::error::OpenError;
use crate::directories::{LOG_DIR, STORE_DIR};

pub(crate) const LOCK_FILE: &str = "LOCK";

pub(crate) const RECOVERED_DIR: &str = "in-place";

pub(crate) fn lock_directory(vfs: &dyn Vfs, dir: &Path) -> Result<Arc<dyn VfsLock>, OpenError> {
    let failed =
        |operation| move |source| OpenError::Directory { operation, dir: dir.to_owned(), source };
    create_dir_durable(vfs, dir).map_err(failed("create"))?;
    match vfs.lock(&dir.join(LOCK_FILE), b"kv-server\n") {
        Ok(lock) => Ok(lock.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::InUse { dir: dir.to_owned() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            let reason = "it is a file, not a directory";
            Err(failed("use")(io::Error::new(io::ErrorKind::NotADirectory, reason)))
        }
        Err(error) => Err(failed("lock")(error)),
    }
}

/// Rejects a directory with data but no `IDENTITY`. That file is written first, so it must have been lost.
pub(crate) fn refuse_unclaimed_data(vfs: &dyn Vfs, dir: &Path) -> Result<(), OpenError> {
    let exists = |name: &str| {
        vfs.exists(&dir.join(name)).map_err(|source| OpenError::Directory {
            operation: "look into",
            dir: dir.to_owned(),
            source,
        })
    };
    if exists(kv_state::identity::IDENTITY_FILE)? {
        return Ok(());
    }
    let forced = "an unfinished --force-new-cluster or import, which `kv-server etcd` completes,";
    for (name, held) in [(RECOVERED_DIR, forced), (LOG_DIR, "a log"), (STORE_DIR, "tables")] {
        if exists(name)? {
            return Err(IdentityError::Missing { dir: dir.to_owned(), held }.into());
        }
    }
    Ok(())
}
