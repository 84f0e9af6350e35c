//! Keeps etcd from serving a database that lacks the writes since its import.
//!
//! A note replaces `member/snap/db`. If the file were missing, etcd would start empty or replay its log, and tools that look for
//! it would join the cluster again. Neither etcd nor a restore accepts the note.

use std::{fs, io, path::Path};

use etcd_wire::member::DATABASE_PATH;
use lsm_store::{
    small_file,
    vfs::{RealVfs, Vfs as _, create_dir_durable},
};

use super::record::remove;

/// The name under which the imported database is kept in the data directory.
pub(crate) const KEPT_DATABASE: &str = "etcd-before-import.db";

/// It identifies a fenced directory, and so must never change.
const NOTE: &str = "This is not a database, and a copy of it is not a backup.\n\
    kv-server keeps the current data in the directory above member/.\n\
    To save a backup, run `etcdctl snapshot save`. To return to etcd, run `kv-server migrate back`.\n";

pub(crate) fn is_set(dir: &Path) -> io::Result<bool> {
    let path = dir.join(DATABASE_PATH);
    Ok(fs::metadata(&path).is_ok_and(|it| it.len() == NOTE.len() as u64)
        && fs::read(path)? == NOTE.as_bytes())
}

/// Sets the fence atomically, unless it is set.
pub(crate) fn set(dir: &Path) -> io::Result<()> {
    if is_set(dir)? {
        return Ok(());
    }
    let (database, kept) = (dir.join(DATABASE_PATH), dir.join(KEPT_DATABASE));
    if database.try_exists()? {
        remove(dir, KEPT_DATABASE)?;
        // `member/` may be a mount of its own.
        if fs::hard_link(&database, &kept).is_err() {
            fs::copy(&database, &kept)?;
            fs::File::open(&kept)?.sync_all()?;
        }
        RealVfs.sync_dir(dir)?;
    }
    create_dir_durable(&RealVfs, &dir.join("member/snap"))?;
    small_file::replace(&RealVfs, &database, NOTE.as_bytes()).map_err(io::Error::other)
}
