//! Which errors of the storage mean that a file is damaged: the next start sets it aside, and gets what it held from the
//! other nodes.

use std::{io, path::Path};

use lsm_store::Error;

/// Whether a file is not what was written there, so that the next start sets it aside. A newer program's is what it
/// wrote ([`Error::is_newer`]).
pub fn is_damage(error: &Error) -> bool {
    damaged_file(error).is_some()
}

/// The file whose bytes are not what was written there, or that is gone.
pub fn damaged_file(error: &Error) -> Option<&Path> {
    /// "Input/output error": the medium does not give the bytes back.
    const EIO: i32 = 5;
    if let Error::Corruption { file, .. } = error {
        return Some(file);
    }
    let Error::Io { op: "open" | "read", path, source } = error else { return None };
    let is_gone = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
    (is_gone || source.raw_os_error() == Some(EIO)).then_some(path)
}
