//! [`recover_in_place`]: replaces a node's files with those of a single-node cluster that is recovered from them.
//!
//! ```text
//! 1. recover into in-place/       a crash leaves the old node
//! 2. remove IDENTITY              from here on, the next start finishes the job
//! 3. remove the other old files, and write in-place/CLEARED
//! 4. move the new files up, IDENTITY last
//! ```

use std::{io, path::Path, sync::Arc, time::Duration};

use kv_state::identity::IDENTITY_FILE;
use lsm_store::{
    small_file,
    vfs::{Vfs, create_dir_durable},
};

use super::claim::RECOVERED_DIR;
use crate::directories::remove_tree;
use crate::startup::{
    claim::{LOCK_FILE, lock_directory},
    recover::{RecoverError, Recovery, recover_at},
    unassigned::remove_node_files,
};

const CLEARED_FILE: &str = "CLEARED";

fn failed(dir: &Path) -> impl Fn(io::Error) -> RecoverError {
    move |source| RecoverError::Directory { operation: "recover in", path: dir.to_owned(), source }
}

/// Like [`recover_at`], but the new cluster replaces the old node in `dir`. It needs space for a second copy meanwhile.
///
/// # Errors
/// As for [`recover_at`]. Call [`finish_recovery_in_place`] after an error or a crash.
pub fn recover_in_place(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    seed: u64,
    now: Duration,
) -> Result<Recovery, RecoverError> {
    finish_recovery_in_place(&**vfs, dir)?;
    let recovery = recover_at(vfs, dir, &dir.join(RECOVERED_DIR), seed, now)?;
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
    let recovered = dir.join(RECOVERED_DIR);
    // Opening the directory reports I/O errors.
    if !vfs.exists(&recovered).unwrap_or(false) {
        return Ok(());
    }
    let _lock = lock_directory(vfs, dir)?;
    let finish = || {
        if !vfs.exists(&dir.join(IDENTITY_FILE))? {
            if !vfs.exists(&recovered.join(CLEARED_FILE))? {
                remove_node_files(vfs, dir)?;
                small_file::replace(vfs, &recovered.join(CLEARED_FILE), b"")
                    .map_err(io::Error::other)?;
            }
            move_files(vfs, &recovered, dir, &[IDENTITY_FILE, LOCK_FILE, CLEARED_FILE])?;
            vfs.rename(&recovered.join(IDENTITY_FILE), &dir.join(IDENTITY_FILE))?;
        }
        vfs.sync_dir(dir)?;
        remove_tree(vfs, &recovered)?;
        vfs.sync_dir(dir)
    };
    finish().map_err(failed(dir))
}

/// Moves the files of a tree one by one. A crash may leave both names of a renamed directory, which could not be resumed.
fn move_files(vfs: &dyn Vfs, from: &Path, to: &Path, except: &[&str]) -> io::Result<()> {
    create_dir_durable(vfs, to)?;
    for path in vfs.list(from)? {
        let name = path.file_name().unwrap_or_default();
        if except.iter().any(|it| name == *it) {
            continue;
        }
        match vfs.list(&path) {
            Ok(_entries) => move_files(vfs, &path, &to.join(name), &[])?,
            Err(_not_a_directory) => vfs.rename(&path, &to.join(name))?,
        }
    }
    vfs.sync_dir(to)
}
