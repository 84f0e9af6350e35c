//! The subdirectories of a data directory.

use std::{
    io,
    path::{Path, PathBuf},
};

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

/// Durably removes the files and trees with these names, as far as they exist.
pub(crate) fn remove_entries(
    vfs: &dyn Vfs,
    dir: &Path,
    names: impl IntoIterator<Item = &'static str>,
) -> io::Result<()> {
    for path in names.into_iter().map(|name| dir.join(name)) {
        if vfs.exists(&path)? && vfs.unlink(&path).is_err() {
            remove_tree(vfs, &path)?;
        }
    }
    vfs.sync_dir(dir)
}

/// Returns the files and directories in a data directory that hold other copies of the data than the engine's and the log's.
///
/// # Errors
/// A directory cannot be listed.
pub fn other_copies(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let list = |dir: PathBuf| if vfs.exists(&dir)? { vfs.list(&dir) } else { Ok(Vec::new()) };
    let named = |path: &PathBuf, test: fn(&str) -> bool| {
        path.file_name().is_some_and(|name| test(&name.to_string_lossy()))
    };
    let mut copies = list(dir.to_owned())?;
    copies.retain(|it| {
        named(it, |it| it == "etcd-before-import.db" || it.starts_with("retired-node-"))
    });
    for folder in [DAMAGED_DIR, SNAPSHOT_DIR, "member/wal"] {
        copies.extend(list(dir.join(folder))?);
    }
    // `db` is only a note, which keeps etcd from starting.
    copies.extend(
        list(dir.join("member/snap"))?.into_iter().filter(|it| !named(it, |it| it == "db")),
    );
    copies.sort_unstable();
    Ok(copies)
}
