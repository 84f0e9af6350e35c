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
    delays: watch::Sender<Delays>,
}

/// The calls that a [`Stall`] holds up. Each variant has a prefix of the names of the calling threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Calls {
    /// Syncs of files. The engine holds a real lock during its own, so pause its thread instead.
    Syncs(&'static str),
    /// Reads. With an empty prefix, a read by a task fails the test, because it would block the runtime.
    Reads(&'static str),
}

impl Calls {
    fn include(self, call: Self) -> bool {
        match (self, call) {
            (Self::Syncs(prefix), Self::Syncs(thread))
            | (Self::Reads(prefix), Self::Reads(thread)) => thread.starts_with(prefix),
            _ => false,
        }
    }
}

const LOG_SYNCS: Calls = Calls::Syncs("kv-log");

#[derive(Debug, Default)]
struct Delays {
    sync_time: Duration,
    stalls: Vec<Calls>,
}

/// Holds up some calls to a disk until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Stall(watch::Sender<Delays>, Calls);

impl Stall {
    /// Returns whether a call is waiting.
    #[must_use]
    pub fn has_blocked(&self) -> bool {
        self.0.receiver_count() > 0
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.send_modify(|delays| _ = delays.stalls.extract_if(.., |it| *it == self.1).next());
    }
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self { files: MemVfs::new(entropy()), delays: watch::Sender::default() }
    }

    /// Sets the duration of a sync.
    pub fn set_sync_time(&self, time: Duration) {
        self.delays.send_modify(|delays| delays.sync_time = time);
    }

    /// Makes the syncs of the log hang.
    pub fn stall(&self) -> Stall {
        self.stall_calls(LOG_SYNCS)
    }

    /// Makes the syncs or the reads of some threads hang.
    pub fn stall_calls(&self, calls: Calls) -> Stall {
        self.delays.send_modify(|delays| delays.stalls.push(calls));
        Stall(self.delays.clone(), calls)
    }

    /// Returns an independent copy.
    #[must_use]
    pub fn image(&self) -> Self {
        Self { files: self.files.fork(), delays: watch::Sender::default() }
    }

    /// Returns the disk as the next process would find it, after a power loss if there is a `policy`.
    pub(crate) fn after_crash(&self, policy: Option<CrashPolicy>) -> Self {
        let files = self.files.fork();
        policy.into_iter().for_each(|policy| files.crash(policy, entropy()));
        Self { files, delays: self.delays.clone() }
    }

    fn slow(&self, file: Arc<dyn VfsFile>) -> Arc<dyn VfsFile> {
        Arc::new(File { file, delays: self.delays.clone() })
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
        Ok(self.slow(self.files.open_read(path)?))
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
    delays: watch::Sender<Delays>,
}

impl File {
    fn wait(&self, kind: fn(&'static str) -> Calls) {
        let call = kind(thread_name().unwrap_or_default());
        let is_free = |delays: &Delays| !delays.stalls.iter().any(|it| it.include(call));
        if !is_free(&self.delays.borrow()) {
            assert!(thread_name().is_some(), "a task waits for the disk");
            block_on(self.delays.subscribe().wait_for(is_free)).expect("it has a sender");
        }
        if call == LOG_SYNCS {
            let time = self.delays.borrow().sync_time;
            block_on(sleep(time));
        }
    }
}

impl VfsFile for File {
    fn sync_data(&self) -> io::Result<()> {
        self.wait(Calls::Syncs);
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.wait(Calls::Syncs);
        self.file.sync_all()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.wait(Calls::Reads);
        self.file.read_exact_at(buf, offset)
    }

    /// The page cache holds every other page, and none while reads stall.
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let stalls = self.delays.borrow().stalls.iter().any(|it| matches!(it, Calls::Reads(_)));
        if stalls || !(offset / 4096).is_multiple_of(2) {
            return Ok(false);
        }
        self.file.read_exact_at(buf, offset).map(|()| true)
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
