//! [`Disk`]: a file system in memory, on which the syncs of the log take time.
//!
//! The engine's syncs take none: without threads, it holds locks during them. Pausing the thread `kv-apply` has that effect.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kv_runtime::{block_on, entropy, simulation::thread_name};
use lsm_store::vfs::{CrashPolicy, MemVfs, Vfs, VfsFile, VfsLock};
use tokio::{sync::watch, time::sleep};

/// A handle to the disk of one node.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The files, and the injection of errors and damage.
    pub files: MemVfs,
    syncs: watch::Sender<Syncs>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Syncs {
    time: Duration,
    stalls: usize,
}

/// Holds up the syncs of a disk until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Stall(watch::Sender<Syncs>);

impl Stall {
    /// Returns whether a sync is waiting.
    #[must_use]
    pub fn has_blocked(&self) -> bool {
        self.0.receiver_count() > 0
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.send_modify(|syncs| syncs.stalls -= 1);
    }
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self { files: MemVfs::new(entropy()), syncs: watch::Sender::default() }
    }

    /// Sets the duration of a sync.
    pub fn set_sync_time(&self, time: Duration) {
        self.syncs.send_modify(|syncs| syncs.time = time);
    }

    /// Makes the disk hang.
    pub fn stall(&self) -> Stall {
        self.syncs.send_modify(|syncs| syncs.stalls += 1);
        Stall(self.syncs.clone())
    }

    /// Returns the disk as the next process would find it, after a power loss if there is a `policy`.
    pub(crate) fn after_crash(&self, policy: Option<CrashPolicy>) -> Self {
        let files = self.files.fork();
        policy.into_iter().for_each(|policy| files.crash(policy, entropy()));
        Self { files, syncs: self.syncs.clone() }
    }

    fn slow(&self, file: Arc<dyn VfsFile>) -> Arc<dyn VfsFile> {
        Arc::new(File { file, syncs: self.syncs.clone() })
    }
}

impl Vfs for Disk {
    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.slow(self.files.open_rw(path)?))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.slow(self.files.create_new(path)?))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        self.files.open_read(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.link(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.files.unlink(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.create_dir_all(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.files.remove_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.files.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.files.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>> {
        self.files.lock(path, content)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.files.free_space(path)
    }
}

#[derive(Debug)]
struct File {
    file: Arc<dyn VfsFile>,
    syncs: watch::Sender<Syncs>,
}

impl File {
    fn wait_for_sync(&self) {
        if thread_name() == Some("kv-log") {
            let syncs = *block_on(self.syncs.subscribe().wait_for(|it| it.stalls == 0))
                .expect("it has a sender");
            block_on(sleep(syncs.time));
        }
    }
}

impl VfsFile for File {
    fn sync_data(&self) -> io::Result<()> {
        self.wait_for_sync();
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.wait_for_sync();
        self.file.sync_all()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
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
