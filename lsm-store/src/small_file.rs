//! Small checksummed text files, for the metadata that a program keeps beside a store or a journal.
//!
//! ```text
//! NAME version 1
//! field = value            in a fixed order, one per line
//! checksum = 16 hex digits of XXH3-64 over everything before this line
//! ```
//!
//! 1. A file is written under a temporary name, synced and renamed, and then its directory is synced. A crash leaves either
//!    the old or the new version.
//! 2. The checksum covers every byte. A mismatch is an error that names the file and line, and never counts as absence.
//! 3. A newer version is rejected before anything else is checked.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_table::vfs::Vfs;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum file size, which is far more than 1,000 pinned peers need.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An error from reading or writing a small file.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SmallFileError {
    /// A file system operation failed.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: Arc<io::Error>,
    },
    /// The content is damaged.
    #[error(
        "{path} is damaged at line {line}: {detail}; restore it from a backup, or give this node a new id and an empty directory"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// A description of the damage.
        detail: String,
    },
    /// A newer release wrote the file.
    #[error(
        "{path} has format version {found}, this program reads version {supported}: start the newer program"
    )]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version of the file.
        found: u32,
        /// The newest version that this release reads.
        supported: u32,
    },
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SmallFileError {
    let path = path.to_owned();
    move |source| SmallFileError::Io { operation, path, source: Arc::new(source) }
}

/// Encodes a file with the given name, version and fields.
pub fn encode(name: &str, version: u32, fields: &[(&str, String)]) -> String {
    let mut text = format!("{name} version {version}\n");
    for (field, value) in fields {
        text.push_str(&format!("{field} = {value}\n"));
    }
    text.push_str(&checksum_line(text.as_bytes()));
    text
}

/// Atomically replaces `path` with a file of the given name, version and fields.
///
/// # Errors
/// [`SmallFileError::Io`].
pub fn write(
    vfs: &dyn Vfs,
    path: &Path,
    name: &str,
    version: u32,
    fields: &[(&str, String)],
) -> Result<(), SmallFileError> {
    replace(vfs, path, encode(name, version, fields).as_bytes())
}

/// Atomically replaces the contents of `path`.
///
/// # Errors
/// [`SmallFileError::Io`].
pub fn replace(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> Result<(), SmallFileError> {
    let temporary = path.with_extension("new");
    if vfs.exists(&temporary).map_err(io_error("look for", &temporary))? {
        vfs.unlink(&temporary).map_err(io_error("remove", &temporary))?;
    }
    let file = vfs.create_new(&temporary).map_err(io_error("create", &temporary))?;
    file.write_all_at(bytes, 0).map_err(io_error("write", &temporary))?;
    file.sync_all().map_err(io_error("sync", &temporary))?;
    vfs.rename(&temporary, path).map_err(io_error("rename", &temporary))?;
    if let Some(dir) = path.parent() {
        vfs.sync_dir(dir).map_err(io_error("sync", dir))?;
    }
    Ok(())
}

/// Reads and decodes the file at `path`, or returns `None` if it does not exist.
///
/// # Errors
/// The file is unreadable or damaged, or its version is above `supported`.
pub fn read(
    vfs: &dyn Vfs,
    path: &Path,
    name: &str,
    supported: u32,
) -> Result<Option<Fields>, SmallFileError> {
    let Some(bytes) = read_bytes(vfs, path)? else { return Ok(None) };
    decode(path, &bytes, name, supported).map(Some)
}

/// Reads the file at `path`, or returns `None` if it does not exist.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read_bytes(vfs: &dyn Vfs, path: &Path) -> Result<Option<Vec<u8>>, SmallFileError> {
    if !vfs.exists(path).map_err(io_error("look for", path))? {
        return Ok(None);
    }
    let file = vfs.open_read(path).map_err(io_error("open", path))?;
    let size = file.len().map_err(io_error("measure", path))?;
    if size > FILE_BYTES_MAX {
        let detail = format!("{size} bytes, at most {FILE_BYTES_MAX} expected");
        return Err(SmallFileError::Damaged { path: path.to_owned(), line: 1, detail });
    }
    let mut bytes = vec![0; usize::try_from(size).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, 0).map_err(io_error("read", path))?;
    Ok(Some(bytes))
}

/// Returns whether a text of any version ends with a valid checksum.
pub fn has_valid_checksum(text: &[u8]) -> bool {
    let body_end = text.strip_suffix(b"\n").and_then(|text| text.iter().rposition(|b| *b == b'\n'));
    let (body, last) = text.split_at(body_end.map_or(0, |at| at + 1));
    last == checksum_line(body).as_bytes()
}

fn checksum_line(body: &[u8]) -> String {
    format!("checksum = {:016x}\n", xxh3_64(body))
}

/// Decodes the contents of the file at `path`.
///
/// # Errors
/// The file is damaged, or its version is above `supported`.
pub fn decode(
    path: &Path,
    bytes: &[u8],
    name: &str,
    supported: u32,
) -> Result<Fields, SmallFileError> {
    let damaged = |line: usize, detail: &str| SmallFileError::Damaged {
        path: path.to_owned(),
        line,
        detail: detail.to_owned(),
    };
    let text = str::from_utf8(bytes).map_err(|_not| damaged(1, "not UTF-8"))?;
    let header = text.lines().next().unwrap_or_default();
    let found: u32 = header
        .strip_prefix(name)
        .and_then(|rest| rest.strip_prefix(" version "))
        .and_then(|version| version.parse().ok())
        .ok_or_else(|| damaged(1, "the header is not the one of this file"))?;
    if found > supported || found == 0 {
        return Err(SmallFileError::UnknownVersion { path: path.to_owned(), found, supported });
    }

    let lines = text.lines().count();
    let body_end = text
        .trim_end_matches('\n')
        .rfind('\n')
        .map(|at| at + 1)
        .ok_or_else(|| damaged(lines, "the checksum is missing"))?;
    let (body, last) = text.split_at(body_end);
    if last != checksum_line(body.as_bytes()) {
        return Err(damaged(lines, "the checksum does not match"));
    }
    let mut fields = Vec::new();
    for (at, line) in body.lines().enumerate().skip(1) {
        let (field, value) =
            line.split_once(" = ").ok_or_else(|| damaged(at + 1, "a field without a value"))?;
        fields.push((field.to_owned(), value.to_owned()));
    }
    Ok(Fields { path: path.to_owned(), version: found, fields, next: 0 })
}

/// The fields of a file, which are consumed in order.
#[derive(Debug)]
pub struct Fields {
    path: PathBuf,
    version: u32,
    fields: Vec<(String, String)>,
    next: usize,
}

impl Fields {
    /// Returns the version in the header.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Parses the next field.
    ///
    /// # Errors
    /// The field is missing or not called `name`, or `parse` rejects it.
    pub fn take<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, SmallFileError> {
        let value = self
            .fields
            .get(self.next)
            .filter(|(field, _value)| field == name)
            .and_then(|(_field, value)| parse(value))
            .ok_or_else(|| self.damaged(&format!("`{name}` is missing or malformed")))?;
        self.next += 1;
        Ok(value)
    }

    /// Returns the name and the value of the next field, if any.
    pub fn take_any(&mut self) -> Option<(String, String)> {
        let field = self.fields.get(self.next).cloned();
        self.next += usize::from(field.is_some());
        field
    }

    /// Checks that all fields have been consumed.
    ///
    /// # Errors
    /// A field is left.
    pub fn finish(self) -> Result<(), SmallFileError> {
        match self.fields.get(self.next) {
            Some(_) => Err(self.damaged("an unknown field")),
            None => Ok(()),
        }
    }

    /// Returns an error that points at the next field.
    pub fn damaged(&self, detail: &str) -> SmallFileError {
        SmallFileError::Damaged {
            path: self.path.clone(),
            line: self.next + 2,
            detail: detail.to_owned(),
        }
    }
}
