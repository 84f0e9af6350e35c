//! The operating system's file system.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

use super::{Advice, Vfs, VfsFile, VfsLock};
use crate::platform;

/// The real file system. Stateless. The directories that it creates are accessible only to their owner.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealVfs;

impl RealVfs {
    /// Creates a handle to the real file system.
    pub fn new() -> Self {
        Self
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    /// Held exclusively while [`RealFile::allocate_with`] reads and then sets the length, and shared by the other calls that
    /// may change it. The journal preallocates on a helper thread, which must not cut off what the writer has appended.
    length: RwLock<()>,
}

#[derive(Debug)]
struct RealLock {
    file: File,
}

impl VfsLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child that another thread is spawning shares the lock until its `exec`.
        drop(self.file.unlock());
    }
}

fn shared(file: File) -> Arc<dyn VfsFile> {
    Arc::new(RealFile::new(file))
}

/// Maps an empty path to the current directory.
fn directory(path: &Path) -> &Path {
    if path.as_os_str() == OsStr::new("") { Path::new(".") } else { path }
}

impl Vfs for RealVfs {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        File::open(path).map(shared)
    }

    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        OpenOptions::new().read(true).write(true).open(path).map(shared)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        OpenOptions::new().read(true).write(true).create_new(true).open(path).map(shared)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the vfs; callers sync the directories")]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = fs::read_dir(directory(dir))?
            .map(|entry| Ok(dir.join(entry?.file_name())))
            .collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match File::open(directory(dir))?.sync_all() {
            // fsync(2) returns EINVAL for objects that cannot be synced, which on some file systems includes all
            // directories.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>> {
        // The lock belongs to the inode, so the file is opened in place and never replaced.
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let lock = RealLock { file };
        lock.file.set_len(0)?;
        match lock.file.write_all_at(content, 0) {
            // The content only names the holder, and freeing space on a full disk may need the lock.
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            Ok(()) | Err(_) => Ok(Box::new(lock)),
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(directory(path))?;
        // An unlimited in-memory file system such as ramfs reports no blocks, but is not full.
        if stat.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

impl VfsFile for RealFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        platform::read_cached(&self.file, buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let _length = self.length.read();
        self.file.write_all_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _length = self.length.read();
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.allocate_with(platform::reserve, len)
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) {
        platform::advise(&self.file, offset, len, advice);
    }

    fn hint_write_back(&self, offset: u64, len: u64) {
        // On Linux, this starts asynchronous writeback of dirty pages and drops only clean ones. The pages that were
        // just written are all dirty.
        self.advise(offset, len, Advice::DontNeed);
    }
}

impl RealFile {
    fn new(file: File) -> Self {
        Self { file, length: RwLock::new(()) }
    }

    /// Extends the file to at least `len`, even if `reserve` cannot reserve the space.
    fn allocate_with(
        &self,
        reserve: fn(&File, u64) -> io::Result<bool>,
        len: u64,
    ) -> io::Result<()> {
        if reserve(&self.file, len)? {
            return Ok(());
        }
        let _length = self.length.write();
        if self.len()? < len {
            self.file.set_len(len)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::portable;

    fn temporary() -> RealFile {
        RealFile::new(tempfile::tempfile().expect("a temporary file"))
    }

    #[test]
    fn allocation_extends_with_zeros_and_never_truncates() {
        for reserve in [platform::reserve, portable::reserve] {
            let file = temporary();
            file.write_all_at(b"kept", 0).expect("written");
            file.allocate_with(reserve, 6).expect("extended");
            file.allocate_with(reserve, 2).expect("already longer");
            portable::advise(&file.file, 0, 6, Advice::DontNeed);
            let mut content = [1; 6];
            file.read_exact_at(&mut content, 0).expect("read");
            assert_eq!((&content, file.len().expect("a length")), (b"kept\0\0", 6));
        }
    }

    #[test]
    fn cached_read_is_complete_or_declined() {
        let file = temporary();
        file.write_all_at(b"cached", 0).expect("written");
        for read in [platform::read_cached, portable::read_cached] {
            let mut buf = [0; 4];
            match read(&file.file, &mut buf, 2) {
                Ok(is_cached) => assert_eq!((is_cached, &buf), (true, b"ched")),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
            }
            assert!(!matches!(read(&file.file, &mut buf, 3), Ok(true)), "a short read");
        }
    }

    #[test]
    fn portable_allocation_keeps_concurrent_appends() {
        const APPENDS: usize = 50_000;
        let file = temporary();
        let end = || file.len().expect("a length");
        let append = || {
            // Skip a byte, so that the append overtakes an allocation that is in progress.
            file.write_all_at(&[1], end() + 1).expect("written");
        };
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..APPENDS).for_each(|_| append()));
            while !writer.is_finished() {
                file.allocate_with(portable::reserve, end() + 1).expect("extended");
            }
        });
        let mut content = vec![0; usize::try_from(end()).expect("a small file")];
        file.read_exact_at(&mut content, 0).expect("read");
        assert_eq!(content.iter().filter(|byte| **byte == 1).count(), APPENDS);
    }

    #[test]
    fn create_write_and_read_back() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let vfs = RealVfs::new();
        let path = dir.path().join("a");
        let file = vfs.create_new(&path).expect("a new file");
        assert_eq!(
            vfs.create_new(&path).expect_err("it exists").kind(),
            io::ErrorKind::AlreadyExists
        );
        file.allocate(8192).expect("space");
        assert_eq!(file.len().expect("a length"), 8192, "allocation extends the file");
        file.write_all_at(b"hello", 100).expect("written");
        file.sync_data().expect("synced");
        file.hint_write_back(100, 5);
        for advice in [Advice::Sequential, Advice::Random, Advice::WillNeed, Advice::DontNeed] {
            file.advise(0, 8192, advice);
            file.advise(0, 0, advice);
        }
        let mut buf = [0; 5];
        vfs.open_read(&path).expect("open").read_exact_at(&mut buf, 100).expect("read");
        assert_eq!(&buf, b"hello", "the written bytes");
        let error = file.read_exact_at(&mut buf, 8190).expect_err("past the end");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn list_link_rename_and_unlink() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let vfs = RealVfs::new();
        let at = |name: &str| dir.path().join(name);
        drop(vfs.create_new(&at("b")).expect("a new file"));
        vfs.link(&at("b"), &at("a")).expect("linked");
        assert!(vfs.link(&at("b"), &at("a")).is_err(), "a link never replaces");
        vfs.rename(&at("b"), &at("c")).expect("renamed");
        vfs.sync_dir(dir.path()).expect("synced");
        assert_eq!(vfs.list(dir.path()).expect("names"), [at("a"), at("c")], "sorted");
        vfs.unlink(&at("a")).expect("removed");
        assert!(!vfs.exists(&at("a")).expect("queried"), "gone");
        assert!(vfs.exists(&at("c")).expect("queried"), "still there");
        assert!(vfs.free_space(dir.path()).expect("queried") > 0, "some space");
    }

    #[test]
    fn lock_is_held_until_guard_drops() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let vfs = RealVfs::new();
        let path = dir.path().join("LOCK");
        let guard = vfs.lock(&path, b"first").expect("free");
        assert_eq!(
            vfs.lock(&path, b"second").expect_err("taken").kind(),
            io::ErrorKind::WouldBlock
        );
        drop(guard);
        let _guard = vfs.lock(&path, b"third").expect("free again");
        assert_eq!(fs::read(&path).expect("content"), b"third", "the current holder");
    }

    #[test]
    fn lock_is_released_although_a_child_has_inherited_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("LOCK");
        let file = File::create(&path).expect("created");
        file.try_lock().expect("free");
        let _inherited = file.try_clone().expect("duplicated");
        drop(RealLock { file });
        RealVfs::new().lock(&path, b"next").expect("free again");
    }
}
