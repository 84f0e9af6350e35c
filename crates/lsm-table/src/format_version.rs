//! On-disk format versions, and the rules for which version a store writes.
//!
//! One version number covers all formats of this crate. It is stored in the header of every manifest, log segment and
//! snapshot description, and in the footer of every table, at an offset that is the same in all versions.
//!
//! 1. Every format change increments the version. An older build therefore stops at the version number, before it
//!    parses anything else.
//! 2. A build reads any mix of the versions that it knows, and writes the store's active version. A new store starts at
//!    the oldest version, and only its owner raises it (`Store::set_formats`), so the
//!    program can be downgraded until then. Existing files are upgraded when they are rewritten.
//! 3. The manifest is upgraded first: no file in a store's directory has a higher version.
//! 4. A valid checksum proves that the bytes are as written. Unknown content under a valid checksum comes from a newer
//!    build ([`Error::is_newer`]); without one, it is corruption.
//!
//! This module is not part of the public API. `Store::separate_values` raises a store
//! to version 2.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::error::{Error, IoContext, Result};
use crate::vfs::Vfs;

/// An on-disk format version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Formats(u32);

impl Formats {
    /// The oldest version that this build reads, and the initial version of a new store.
    pub const OLDEST: Self = Self(1);

    /// The newest version.
    pub const NEWEST: Self = Self::KEY_BLOCKS;

    /// Version 2, which adds blob files.
    pub const BLOBS: Self = Self(2);

    /// Version 3, which adds key blocks to the tables of a store that separates values.
    pub const KEY_BLOCKS: Self = Self(3);

    /// A test-only version above all real ones, identical to the newest except for its number. It exercises the
    /// upgrade to the next version.
    pub const PRETENDED: Self = Self(u32::MAX);

    /// Returns the version number as stored on disk.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Validates a version number whose checksum has been verified.
    ///
    /// # Errors
    /// `UnknownVersion` if this build does not support it.
    pub fn read(file: &Path, number: u32) -> Result<Self> {
        let found = Self(number);
        if (Self::OLDEST..=Self::NEWEST).contains(&found) || found == Self::PRETENDED {
            return Ok(found);
        }
        let supported = Self::NEWEST.0;
        Err(Error::UnknownVersion { file: file.to_path_buf(), found: number, supported })
    }
}

/// Returns the newest version among the files in `dirs`, ignoring damaged files. `version_of` returns `None` for a file
/// without a version.
pub fn newest_among(
    vfs: &dyn Vfs,
    dirs: &[PathBuf],
    version_of: fn(&dyn Vfs, &Path) -> Result<Option<Formats>>,
) -> Result<Formats> {
    let mut newest = Formats::OLDEST;
    for dir in dirs {
        let paths = match vfs.list(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            listed => listed.context("list", dir)?,
        };
        for path in paths {
            match version_of(vfs, &path) {
                Ok(found) => newest = newest.max(found.unwrap_or(newest)),
                Err(newer) if newer.is_newer() => return Err(newer),
                Err(_damaged) => {}
            }
        }
    }
    Ok(newest)
}

/// Reads up to `bytes` bytes from the start of a file.
pub fn first_bytes(vfs: &dyn Vfs, path: &Path, bytes: u64) -> Result<Vec<u8>> {
    let file = vfs.open_read(path).context("open", path)?;
    let len = file.len().context("measure", path)?;
    let mut head = vec![0; usize::try_from(len.min(bytes)).unwrap_or(0)];
    file.read_exact_at(&mut head, 0).context("read", path)?;
    Ok(head)
}
