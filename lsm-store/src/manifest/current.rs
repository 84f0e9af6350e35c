//! File names of a store, and the markers that identify the current manifest.
//!
//! A marker's value is its file name, so it has no content that could be torn or zeroed. A switch proceeds as follows:
//! write and sync the new manifest → sync the directory → create the marker with the next iteration → sync the
//! directory → unlink older markers and manifests. After a crash at any point, either the old or the new manifest is
//! current.

use std::path::{Path, PathBuf};

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::types::FileNumber;
use lsm_table::vfs::Vfs;

/// Returns the path of the file that is locked while the store is open.
pub(crate) fn lock_path(dir: &Path) -> PathBuf {
    dir.join("LOCK")
}

/// Returns the directory that holds the tables.
pub(crate) fn table_dir(dir: &Path) -> PathBuf {
    dir.join("sst")
}

pub(crate) fn table_path(dir: &Path, number: FileNumber) -> PathBuf {
    table_dir(dir).join(format!("{number}.sst"))
}

/// Returns the table number if the path has a canonical table name.
pub(crate) fn parse_table(path: &Path) -> Option<FileNumber> {
    parse_number(path.file_name()?.to_str()?.strip_suffix(".sst")?)
}

pub(crate) fn manifest_path(dir: &Path, number: FileNumber) -> PathBuf {
    dir.join(format!("MANIFEST-{number}"))
}

pub(crate) fn marker_path(dir: &Path, iteration: u64, number: FileNumber) -> PathBuf {
    dir.join(format!("CURRENT.{iteration:016x}.{number}"))
}

/// Returns the manifest number if the path has a canonical manifest name.
pub(crate) fn parse_manifest(path: &Path) -> Option<FileNumber> {
    parse_number(path.file_name()?.to_str()?.strip_prefix("MANIFEST-")?)
}

/// Parses exactly 16 lower-case hexadecimal digits.
fn parse_number(text: &str) -> Option<FileNumber> {
    let digits = text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if text.len() != 16 || !digits {
        return None;
    }
    u64::from_str_radix(text, 16).ok().map(FileNumber)
}

/// The markers and manifests in a directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Listing {
    /// Markers found: iteration and manifest, ascending by iteration.
    pub(crate) markers: Vec<(u64, FileNumber)>,
    /// Manifests found, ascending.
    pub(crate) manifests: Vec<FileNumber>,
}

impl Listing {
    pub(crate) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self> {
        let mut listing = Self::default();
        for path in vfs.list(dir).context("list", dir)? {
            let Some(name) = path.file_name().and_then(|n| n.to_str()) else { continue };
            if let Some(number) = parse_manifest(&path) {
                listing.manifests.push(number);
            } else if let Some((iteration, number)) =
                name.strip_prefix("CURRENT.").and_then(|rest| rest.split_once('.'))
                && let (Some(iteration), Some(number)) =
                    (parse_number(iteration), parse_number(number))
            {
                listing.markers.push((iteration.0, number));
            }
        }
        listing.markers.sort_unstable();
        listing.manifests.sort_unstable();
        Ok(listing)
    }

    /// Returns the iteration and number of the current manifest.
    pub(crate) fn current(&self) -> Option<(u64, FileNumber)> {
        self.markers.last().copied()
    }
}

/// Makes a complete, synced manifest current and removes the files that it replaces. Returns the number of files that
/// could not be removed; a later switch retries them.
///
/// # Errors
/// `Io`, after which it is unknown which manifest is current.
pub(crate) fn switch(
    vfs: &dyn Vfs,
    dir: &Path,
    iteration: u64,
    number: FileNumber,
) -> Result<usize> {
    vfs.sync_dir(dir).context("sync", dir)?;
    let marker = marker_path(dir, iteration, number);
    vfs.create_new(&marker).context("create", &marker)?;
    vfs.sync_dir(dir).context("sync", dir)?;
    let listing = Listing::read(vfs, dir)?;
    let mut leftovers = 0;
    for (old, manifest) in listing.markers.iter().filter(|(i, _)| *i < iteration) {
        leftovers += usize::from(vfs.unlink(&marker_path(dir, *old, *manifest)).is_err());
    }
    // Remove the markers first, and durably: a marker must never refer to a missing manifest.
    if leftovers == 0 {
        vfs.sync_dir(dir).context("sync", dir)?;
        for manifest in listing.manifests.iter().filter(|n| **n != number) {
            leftovers += usize::from(vfs.unlink(&manifest_path(dir, *manifest)).is_err());
        }
    }
    Ok(leftovers)
}

/// Rejects a directory that has tables but no marker. The marker was lost, and a new store would delete the tables.
pub(crate) fn refuse_lost_marker(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    let tables = table_dir(dir);
    let orphan =
        vfs.list(&tables).context("list", &tables)?.into_iter().find(|p| parse_table(p).is_some());
    match orphan {
        None => Ok(()),
        Some(table) => Err(Error::corruption(
            &dir.join("CURRENT"),
            0,
            format!("no marker names a manifest, but there are tables such as {}", table.display()),
        )),
    }
}
