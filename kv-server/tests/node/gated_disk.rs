//! A real file system whose syncs or reads a test can hold up.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use lsm_store::vfs::{RealVfs, Vfs, VfsFile, VfsLock};
use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub(crate) struct GatedDisk {
    syncs: Arc<Gate>,
    reads: Arc<Gate>,
}

#[derive(Debug)]
struct GatedFile {
    file: Arc<dyn VfsFile>,
    path: String,
    syncs: Arc<Gate>,
    reads: Arc<Gate>,
}

#[derive(Debug, Default)]
struct Gate {
    /// A part of the paths, or of the names of the readers, that are held up, and the number of calls that have been.
    state: Mutex<(Option<String>, usize)>,
    opened: Condvar,
}

/// Keeps a gate closed until it is dropped.
pub(crate) struct Stall(Arc<Gate>);

impl Gate {
    fn close(self: &Arc<Self>, path: &str) -> Stall {
        *self.state.lock() = (Some(path.to_owned()), 0);
        Stall(Arc::clone(self))
    }

    fn pass(&self, path: &str) {
        let mut state = self.state.lock();
        while state.0.as_ref().is_some_and(|part| path.contains(part)) {
            state.1 += 1;
            self.opened.wait(&mut state);
        }
    }
}

impl Stall {
    pub(crate) fn has_blocked(&self) -> bool {
        self.0.state.lock().1 > 0
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.state.lock().0 = None;
        self.0.opened.notify_all();
    }
}

impl GatedDisk {
    /// Holds up the syncs of the files whose path contains `path`.
    pub(crate) fn stall_syncs(&self, path: &str) -> Stall {
        self.syncs.close(path)
    }

    /// Holds up the reads that serve clients.
    pub(crate) fn stall_reads(&self) -> Stall {
        self.reads.close("kv-read")
    }

    /// Holds up the reads of every thread.
    pub(crate) fn stall_all_reads(&self) -> Stall {
        self.reads.close("")
    }

    fn gated(&self, file: Arc<dyn VfsFile>, path: &Path) -> Arc<dyn VfsFile> {
        let (syncs, reads) = (Arc::clone(&self.syncs), Arc::clone(&self.reads));
        Arc::new(GatedFile { file, path: path.display().to_string(), syncs, reads })
    }
}

impl Vfs for GatedDisk {
    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.gated(RealVfs.open_rw(path)?, path))
    }
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.gated(RealVfs.create_new(path)?, path))
    }
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.gated(RealVfs.open_read(path)?, path))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.link(from, to)
    }
    fn unlink(&self, path: &Path) -> io::Result<()> {
        RealVfs.unlink(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealVfs.create_dir_all(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        RealVfs.remove_dir(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        RealVfs.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealVfs.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealVfs.sync_dir(dir)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        RealVfs.free_space(path)
    }
    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>> {
        RealVfs.lock(path, content)
    }
}

impl VfsFile for GatedFile {
    fn sync_data(&self) -> io::Result<()> {
        self.syncs.pass(&self.path);
        self.file.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.syncs.pass(&self.path);
        self.file.sync_all()
    }
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reads.pass(thread::current().name().unwrap_or_default());
        self.file.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(buf, offset)
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
}
