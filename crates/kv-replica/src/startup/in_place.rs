//! [`recover_in_place`]: replaces a node's files with those of a single-node cluster that is recovered from them.
//!
//! ```text
//! 1. recover into in-place/       a crash leaves the old node
//! 2. remove IDENTITY              from here on, the next start finishes the job
//! 3. remove the other old files
//! 4. rename in-place/ to in-place.ready/
//! 5. move its files up, IDENTITY last
//! ```

use std::{io, path::Path, sync::Arc};

use kv_state::identity::IDENTITY_FILE;
use lsm_store::vfs::Vfs;

use crate::startup::{
    open::{LOCK_FILE, lock_directory},
    rebuild::remove_tree,
    recover::{RecoverError, Recovery, move_content, recover},
    vacancy::remove_node_files,
};

pub(crate) const RECOVERED_DIR: &str = "in-place";
pub(crate) const READY_DIR: &str = "in-place.ready";

fn failed(dir: &Path) -> impl Fn(io::Error) -> RecoverError {
    move |source| RecoverError::Directory { operation: "recover in", path: dir.to_owned(), source }
}

/// Like [`recover`], but the new cluster replaces the old node in `dir`. It needs space for a second copy meanwhile.
///
/// # Errors
/// As for [`recover`]. Call [`finish_recovery_in_place`] after an error or a crash.
pub fn recover_in_place(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    seed: u64,
) -> Result<Recovery, RecoverError> {
    finish_recovery_in_place(&**vfs, dir)?;
    let recovery = recover(vfs, dir, &dir.join(RECOVERED_DIR), seed)?;
    let lock = lock_directory(&**vfs, dir)?;
    vfs.unlink(&dir.join(IDENTITY_FILE)).and_then(|()| vfs.sync_dir(dir)).map_err(failed(dir))?;
    drop(lock);
    finish_recovery_in_place(&**vfs, dir)?;
    Ok(recovery)
}

/// Completes or discards an interrupted [`recover_in_place`], if there is one.
///
/// # Errors
/// The directory is in use, or cannot be written.
pub fn finish_recovery_in_place(vfs: &dyn Vfs, dir: &Path) -> Result<(), RecoverError> {
    let (recovered, ready) = (dir.join(RECOVERED_DIR), dir.join(READY_DIR));
    // Opening the directory reports I/O errors.
    if ![&recovered, &ready].iter().any(|path| vfs.exists(path).unwrap_or(false)) {
        return Ok(());
    }
    let _lock = lock_directory(vfs, dir)?;
    let exists = |path: &Path| vfs.exists(path).map_err(failed(dir));
    if exists(&dir.join(IDENTITY_FILE))? {
        for leftover in [&recovered, &ready] {
            if exists(leftover)? {
                remove_tree(vfs, leftover).map_err(failed(dir))?;
            }
        }
        return vfs.sync_dir(dir).map_err(failed(dir));
    }
    if exists(&recovered)? {
        remove_node_files(vfs, dir).map_err(failed(dir))?;
        vfs.rename(&recovered, &ready).and_then(|()| vfs.sync_dir(dir)).map_err(failed(dir))?;
    }
    // It must not replace the lock that is held.
    if exists(&ready.join(LOCK_FILE))? {
        vfs.unlink(&ready.join(LOCK_FILE)).map_err(failed(dir))?;
    }
    move_content(vfs, &ready, dir)
}
