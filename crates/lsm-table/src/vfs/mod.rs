//! The file system abstraction. No other module accesses files directly.
//!
//! [`Vfs`] manages names, and [`VfsFile`] reads and writes one file. `RealVfs` uses the operating system. `MemVfs`
//! keeps everything in memory, and can simulate crashes and inject errors.
//!
//! Rules for implementations and callers:
//! 1. Implementations handle short reads, short writes and interrupted calls: a call either completes or fails.
//! 2. Files are created exclusively (`create_new`), never opened with truncation.
//! 3. A created, renamed, linked or unlinked name is durable only after `sync_dir` on its directory.
//! 4. Content is durable only after `sync_data` or `sync_all` succeeds. A failed sync is never retried, because the
//!    state of the file's unsynced bytes is unknown afterwards.
//! 5. Memory maps are not used, because they turn I/O errors into signals.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

mod mem;
mod pool;
mod real;

pub use mem::{CrashPolicy, DataLoss, Fault, FaultKind, FaultWhen, MemVfs, NameLoss, OpSet};
pub use pool::FilePool;
pub use real::RealVfs;

/// A file system.
pub trait Vfs: Send + Sync + Debug {
    /// Opens an existing file for reading.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>>;

    /// Creates a file for reading and writing.
    ///
    /// # Errors
    /// `AlreadyExists`, or any other I/O error.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>>;

    /// Renames a file or a directory; an existing file at `to` is replaced.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists, or any other I/O error.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn unlink(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents. Succeeds if the directory already exists.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the entries of a directory as sorted full paths.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    /// Returns whether a file or directory exists at `path`.
    ///
    /// # Errors
    /// Any I/O error. A missing entry yields `Ok(false)`.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Makes the directory's entries durable.
    ///
    /// # Errors
    /// Any I/O error. As with files, a failed sync must not be retried.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive lock on a file, creating the file if necessary. The lock is released when the guard is
    /// dropped. `content` is written to the file for diagnostics (process id, start time).
    ///
    /// # Errors
    /// `WouldBlock` if another process (or another store of this one) holds it.
    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>>;

    /// Returns the bytes available to this user on the file system that holds `path`.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
}

/// An open file. Reads may be concurrent, but the owner must serialise writes. The mutating methods default to failing
/// with `PermissionDenied`, so a read-only file need not implement them.
pub trait VfsFile: Send + Sync + Debug {
    /// Fills `buf` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short, or any other I/O error.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Fills `buf` from `offset` if the operating system has cached the whole range, and returns whether it has. Never waits
    /// for the disk. The store keeps no copy of large values that it can read this way.
    ///
    /// # Errors
    /// `Unsupported` by default. After any error, the store falls back to [`VfsFile::read_exact_at`] and its own cache.
    fn read_cached_at(&self, _buf: &mut [u8], _offset: u64) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Writes all of `buf` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Any I/O error, after which the content of the range is unknown.
    fn write_all_at(&self, _buf: &[u8], _offset: u64) -> io::Result<()> {
        Err(read_only())
    }

    /// Makes content, and the length if it grew, durable.
    ///
    /// # Errors
    /// Any I/O error. A failed sync must not be retried.
    fn sync_data(&self) -> io::Result<()> {
        Err(read_only())
    }

    /// Makes content and all metadata durable.
    ///
    /// # Errors
    /// Any I/O error. A failed sync must not be retried.
    fn sync_all(&self) -> io::Result<()> {
        Err(read_only())
    }

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// The same as for [`VfsFile::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Sets the length; new bytes read as zero.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(read_only())
    }

    /// Reserves space for `[0, len)` and extends the file to `len`, so that later syncs need not
    /// record a new length. New bytes read as zero. It never shortens the file, even if another thread is writing to it.
    /// Where the file system cannot reserve space, it only sets the length.
    ///
    /// # Errors
    /// `StorageFull`, or any other I/O error.
    fn allocate(&self, _len: u64) -> io::Result<()> {
        Err(read_only())
    }

    /// Announces the access pattern for `[offset, offset + len)`. This affects only performance, so it cannot fail. The
    /// default does nothing.
    fn advise(&self, _offset: u64, _len: u64, _advice: Advice) {}

    /// Starts writeback of `[offset, offset + len)`, so that a later sync has less to do. This is only a hint and makes
    /// nothing durable. The default does nothing.
    fn hint_write_back(&self, _offset: u64, _len: u64) {}
}

fn read_only() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "opened for reading only")
}

/// The expected access pattern for a range of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    /// Sequential access: read ahead.
    Sequential,
    /// Random access: do not read ahead.
    Random,
    /// The range is needed soon: start reading it.
    WillNeed,
    /// The range is not needed soon: cached pages may be dropped, so that the next read hits the device.
    DontNeed,
}

/// Holds a lock until it is dropped.
pub trait VfsLock: Send + Sync + Debug {}

/// Creates a directory and any missing parents, and makes every new name durable. The name of an existing directory is
/// synced too, because its creator may have crashed before doing so.
///
/// # Errors
/// Any I/O error.
pub fn create_dir_durable(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    // A relative path with one component has an empty parent, which is not a valid path.
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    if path == parent {
        return Ok(());
    }
    if vfs.exists(path)? {
        return match vfs.sync_dir(parent) {
            // If the parent is unreadable, this process cannot have created the entry.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            done => done,
        };
    }
    create_dir_durable(vfs, parent)?;
    vfs.create_dir_all(path)?;
    vfs.sync_dir(parent)
}
