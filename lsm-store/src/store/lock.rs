//! The lock that keeps a second process out of a directory.

use std::io::ErrorKind;
use std::path::Path;

use lsm_table::error::{Error, Result};
use lsm_table::vfs::{Vfs, VfsLock};

use crate::manifest::current::lock_path;

pub(crate) fn lock(vfs: &dyn Vfs, dir: &Path) -> Result<Box<dyn VfsLock>> {
    let path = lock_path(dir);
    let content = format!("pid {}\n", std::process::id());
    vfs.lock(&path, content.as_bytes()).map_err(|source| {
        if source.kind() == ErrorKind::WouldBlock {
            Error::Locked { path: path.clone() }
        } else {
            Error::io("lock", &path, source)
        }
    })
}
