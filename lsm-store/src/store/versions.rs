//! Finds the newest format version among the files of a store.

use std::path::Path;

use lsm_table::error::{IoContext, Result};
use lsm_table::format_version::first_bytes;
use lsm_table::format_version::{Formats, newest_among};
use lsm_table::sstable::format::Footer;
use lsm_table::vfs::Vfs;

use crate::journal::segment;
use crate::manifest::current::{parse_manifest, parse_table, table_dir};
use crate::manifest::file::{FIRST_RECORD, Header};
use crate::store::{Description, read_whole};
use crate::wal;

/// Returns the newest version among the files of the store, snapshot or log in `dir`, ignoring damaged files. Call this
/// before discarding or replacing damaged files, because a newer build may have written them.
///
/// # Errors
/// `UnknownVersion` if a newer build wrote any of the files; `Io` if a directory cannot be listed.
pub fn newest_in(vfs: &dyn Vfs, dir: &Path) -> Result<Formats> {
    newest_among(vfs, &[dir.to_path_buf(), table_dir(dir), wal::directory(dir)], version_of)
}

/// Returns the version of a file, or `None` if it is not a versioned file of this crate.
fn version_of(vfs: &dyn Vfs, path: &Path) -> Result<Option<Formats>> {
    Ok(if parse_manifest(path).is_some() {
        Some(Header::read(&first_bytes(vfs, path, FIRST_RECORD)?, path)?.formats)
    } else if parse_table(path).is_some() {
        let file = vfs.open_read(path).context("open", path)?;
        let len = file.len().context("measure", path)?;
        Some(Footer::read(&*file, path, len)?.formats)
    } else if path == path.with_file_name("SNAPSHOT") {
        Some(Description::decode(&read_whole(vfs, path)?, path)?.formats)
    } else {
        segment::version_of(vfs, path)?
    })
}
