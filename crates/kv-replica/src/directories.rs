//! The subdirectories of a data directory.

use std::{io, path::Path};

use lsm_store::vfs::Vfs;

/// The name of the replicated log's directory within the data directory.
pub const LOG_DIR: &str = "raft-log";
pub(crate) const STORE_DIR: &str = "store";
pub(crate) const SNAPSHOT_DIR: &str = "snapshot";
pub(crate) const DAMAGED_DIR: &str = "damaged";

pub(crate) fn remove_tree(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    for path in vfs.list(dir)? {
        if vfs.unlink(&path).is_err() {
            remove_tree(vfs, &path)?;
        }
    }
    vfs.remove_dir(dir)
}
