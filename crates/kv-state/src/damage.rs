//! Recognizes the storage errors that indicate a damaged file. The next start sets such a file aside, and recovers its data
//! from the other nodes.

use std::{io, path::Path};

use lsm_store::Error;

/// Returns whether an error indicates a damaged file. A file from a newer release ([`Error::is_newer`]) is not damaged.
pub fn is_damage(error: &Error) -> bool {
    damaged_file(error).is_some()
}

/// Returns the file that is corrupt, truncated, unreadable or missing according to `error`.
pub fn damaged_file(error: &Error) -> Option<&Path> {
    /// The errno of a failed read from the medium.
    const EIO: i32 = 5;
    if let Error::Corruption { file, .. } = error {
        return Some(file);
    }
    let Error::Io { op: "open" | "read", path, source } = error else { return None };
    let is_gone = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
    (is_gone || source.raw_os_error() == Some(EIO)).then_some(path)
}
