//! A pool of files open for reading, with a limit on the file descriptors in use.
//!
//! A store may have more tables than the process may have descriptors. A [`PooledFile`] knows its path and gets a
//! handle on each read, and the pool caches the recently used handles. Dropping a file closes its handle.
//!
//! Rules:
//! 1. A path is reopened on demand, so the file at that path must not be replaced while it is in use.
//! 2. Reads in flight keep their handle, so the limit can be exceeded by at most one handle per reader.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quick_cache::sync::Cache;

use super::{Advice, Vfs, VfsFile};

/// A bounded cache of read-only file handles.
pub struct FilePool {
    vfs: Arc<dyn Vfs>,
    open: Cache<u64, Arc<dyn VfsFile>>,
    /// The next file id. Paths cannot serve as ids, because one may be opened twice.
    next: AtomicU64,
}

impl fmt::Debug for FilePool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilePool").field("open", &self.open.len()).finish_non_exhaustive()
    }
}

impl FilePool {
    /// Creates a pool that keeps at most `max_open` files open, with a minimum of one.
    pub fn new(vfs: Arc<dyn Vfs>, max_open: usize) -> Arc<Self> {
        let open = Cache::new(max_open.max(1));
        Arc::new(Self { vfs, open, next: AtomicU64::new(0) })
    }

    /// Opens an existing file.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    pub fn open_read(self: &Arc<Self>, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let file = PooledFile { pool: Arc::clone(self), id, path: Box::from(path) };
        file.handle()?;
        Ok(Arc::new(file))
    }

    /// Returns the number of open handles in the pool.
    pub fn open_files(&self) -> usize {
        self.open.len()
    }
}

/// A read-only file whose handle is managed by a pool.
struct PooledFile {
    pool: Arc<FilePool>,
    id: u64,
    path: Box<Path>,
}

impl fmt::Debug for PooledFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PooledFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PooledFile {
    fn handle(&self) -> io::Result<Arc<dyn VfsFile>> {
        self.pool.open.get_or_insert_with(&self.id, || self.pool.vfs.open_read(&self.path))
    }
}

impl VfsFile for PooledFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.handle()?.read_exact_at(buf, offset)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        // Opening the file might wait for the disk.
        self.pool.open.get(&self.id).map_or(Ok(false), |file| file.read_cached_at(buf, offset))
    }

    fn len(&self) -> io::Result<u64> {
        self.handle()?.len()
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) {
        // Advice is best effort, and a file that cannot be opened will not be read either.
        if let Ok(handle) = self.handle() {
            handle.advise(offset, len, advice);
        }
    }
}

impl Drop for PooledFile {
    fn drop(&mut self) {
        drop(self.pool.open.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::MemVfs;

    /// Creates `count` files, each containing its own index.
    fn with_files(count: u32) -> (Arc<MemVfs>, Vec<std::path::PathBuf>) {
        let vfs = Arc::new(MemVfs::new(1));
        let paths: Vec<_> = (0..count).map(|n| std::path::PathBuf::from(format!("/{n}"))).collect();
        for (n, path) in (0_u32..).zip(&paths) {
            let file = vfs.create_new(path).expect("creates");
            file.write_all_at(&n.to_le_bytes(), 0).expect("writes");
        }
        (vfs, paths)
    }

    #[test]
    fn open_handles_stay_within_limit() {
        let (vfs, paths) = with_files(300);
        let pool = FilePool::new(vfs, 8);
        let files: Vec<_> = paths.iter().map(|p| pool.open_read(p).expect("opens")).collect();
        for round in 0..3 {
            for (n, file) in (0_u32..).zip(&files) {
                let mut content = [0; 4];
                file.read_exact_at(&mut content, 0).expect("reads");
                assert_eq!(u32::from_le_bytes(content), n, "content, round {round}");
                assert!(pool.open_files() <= 8, "{} files are open", pool.open_files());
            }
        }
        assert!(pool.open_files() > 0, "the last ones stay open");
    }

    #[test]
    fn drop_closes_file_and_missing_file_fails() {
        let (vfs, paths) = with_files(2);
        let pool = FilePool::new(Arc::clone(&vfs) as Arc<dyn Vfs>, 8);
        let file = pool.open_read(&paths[0]).expect("opens");
        assert_eq!(pool.open_files(), 1, "in use");
        drop(file);
        assert_eq!(pool.open_files(), 0, "not in use any more");
        vfs.unlink(&paths[1]).expect("removes");
        let missing = pool.open_read(&paths[1]).expect_err("is not there");
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        assert_eq!(pool.open_files(), 0, "nothing is kept of it");
    }

    #[test]
    fn same_path_gets_independent_handles() {
        let (vfs, paths) = with_files(1);
        let pool = FilePool::new(vfs, 8);
        let (one, other) = (pool.open_read(&paths[0]), pool.open_read(&paths[0]));
        assert_eq!(pool.open_files(), 2, "each has its own");
        drop(one);
        assert_eq!(other.expect("opens").len().expect("is there"), 4);
    }
}
