//! An in-memory file system with simulated crashes, I/O errors and corruption.
//!
//! It tracks two states: the one that calls see, and the one that would survive a power loss. [`MemVfs::crash`]
//! discards unsynced changes according to a [`CrashPolicy`]. [`MemVfs::kill`] ends only the process: handles and locks
//! are gone, but the kernel keeps all writes. Mutating calls are numbered, the machine can be stopped at any of them,
//! and any call can be made to fail. All randomness is seeded. It is meant for tests and simulations, which run
//! hundreds of instances, and not for storing data.

mod file;
mod names;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

pub use policy::{CrashPolicy, DataLoss, Fault, FaultKind, FaultWhen, NameLoss, OpSet};

use self::file::FileData;
use self::names::Names;
use self::policy::Op;
use super::{Advice, Vfs, VfsFile, VfsLock};
use crate::rng::SplitMix64;

/// A simulated file system. Clones share the same state.
#[derive(Clone)]
pub struct MemVfs {
    world: Arc<Mutex<World>>,
}

#[derive(Clone)]
struct World {
    names: Names,
    files: BTreeMap<u64, FileData>,
    next_file: u64,
    /// Open handles per file, so that an unlinked file stays readable while it is open.
    handles: BTreeMap<u64, u64>,
    locks: BTreeSet<PathBuf>,
    /// Incremented by every crash and kill, which invalidates older handles.
    generation: u64,
    calls: u64,
    mutating_calls: u64,
    announced_reads: u64,
    stop_at: Option<u64>,
    stopped: bool,
    faults: Vec<Fault>,
    faults_fired: u64,
    /// The size of the device in bytes; `None` means effectively unlimited.
    capacity: Option<u64>,
    rng: SplitMix64,
    /// Snapshots taken before each mutating call, while recording.
    recorded: Option<Vec<Self>>,
}

/// The outcome of a call.
enum Verdict {
    Proceed,
    /// The machine stops during this call, whose effect may or may not survive.
    Stop,
    Fail(FaultKind),
}

impl fmt::Debug for MemVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let world = self.world.lock();
        f.debug_struct("MemVfs")
            .field("files", &world.files.len())
            .field("calls", &world.calls)
            .field("stopped", &world.stopped)
            .finish_non_exhaustive()
    }
}

impl Default for MemVfs {
    fn default() -> Self {
        Self::new(0)
    }
}

fn stopped() -> io::Error {
    io::Error::other("the simulated machine has stopped")
}

fn stale() -> io::Error {
    io::Error::other("the file was opened before the simulated machine stopped")
}

fn failure(kind: FaultKind) -> io::Error {
    match kind {
        FaultKind::Io => io::Error::other("injected input/output error"),
        FaultKind::NoSpace => {
            io::Error::new(io::ErrorKind::StorageFull, "injected: no space left on device")
        }
        FaultKind::CrossesDevices => {
            io::Error::new(io::ErrorKind::CrossesDevices, "injected: another file system")
        }
    }
}

fn full() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the simulated device is full")
}

impl World {
    /// Counts a call and decides its outcome.
    fn admit(&mut self, op: Op, path: &Path) -> io::Result<Verdict> {
        if self.stopped {
            return Err(stopped());
        }
        let call = self.calls;
        self.calls += 1;
        if op.is_mutating() {
            if let Some(mut recorded) = self.recorded.take() {
                recorded.push(self.clone());
                self.recorded = Some(recorded);
            }
            let number = self.mutating_calls;
            self.mutating_calls += 1;
            if self.stop_at == Some(number) {
                self.stopped = true;
                return Ok(Verdict::Stop);
            }
        }
        if self.faults.is_empty() {
            return Ok(Verdict::Proceed);
        }
        let mut verdict = Verdict::Proceed;
        for fault in &self.faults {
            let fires = fault.applies_to(op, path)
                && match fault.when {
                    FaultWhen::Call(at) => at == call,
                    FaultWhen::From(at) => at <= call,
                    FaultWhen::Chance(in_a_million) => {
                        self.rng.chance(u64::from(in_a_million), 1_000_000)
                    }
                    FaultWhen::Always => true,
                };
            if fires {
                verdict = Verdict::Fail(fault.kind);
                self.faults_fired += 1;
                break;
            }
        }
        Ok(verdict)
    }

    /// Runs a call that takes effect either completely or not at all.
    fn atomically<T>(
        &mut self,
        op: Op,
        path: &Path,
        act: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        match self.admit(op, path)? {
            Verdict::Proceed => act(self),
            Verdict::Fail(kind) => Err(failure(kind)),
            Verdict::Stop => {
                act(self)?;
                Err(stopped())
            }
        }
    }

    fn data(&mut self, file: u64) -> io::Result<&mut FileData> {
        self.files.get_mut(&file).ok_or_else(stale)
    }

    /// Returns the free space in bytes.
    fn free(&self) -> u64 {
        const PLENTY: u64 = 1 << 40;
        let Some(capacity) = self.capacity else { return PLENTY };
        capacity.saturating_sub(self.used())
    }

    fn used(&self) -> u64 {
        self.files.values().map(FileData::len).sum()
    }

    /// Writes as much as the device has room for.
    fn write(&mut self, file: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
        let free = if self.capacity.is_some() { self.free() } else { u64::MAX };
        let data = self.data(file)?;
        let room = data.len().saturating_add(free).saturating_sub(offset);
        let fits = usize::try_from(room).unwrap_or(usize::MAX).min(bytes.len());
        data.write(bytes.get(..fits).unwrap_or(bytes), offset)?;
        if fits == bytes.len() { Ok(()) } else { Err(full()) }
    }

    /// Extends a file, if the device has room.
    fn extend_file(&mut self, file: u64, len: u64) -> io::Result<()> {
        let free = self.free();
        let data = self.data(file)?;
        if len.saturating_sub(data.len()) > free {
            return Err(full());
        }
        data.set_len(len.max(data.len()))
    }

    fn forget_unused(&mut self) {
        let Self { names, files, handles, .. } = self;
        let referenced = names.referenced();
        files.retain(|file, _| handles.contains_key(file) || referenced.contains(file));
    }

    fn end_of_process(&mut self) {
        self.generation += 1;
        self.handles.clear();
        self.locks.clear();
        self.stopped = false;
        self.stop_at = None;
        self.forget_unused();
    }
}

impl MemVfs {
    /// Creates an empty file system. `seed` drives all randomness except crashes, which take their own seed.
    pub fn new(seed: u64) -> Self {
        let world = World {
            names: Names::new(),
            files: BTreeMap::new(),
            next_file: 0,
            handles: BTreeMap::new(),
            locks: BTreeSet::new(),
            generation: 0,
            calls: 0,
            mutating_calls: 0,
            announced_reads: 0,
            stop_at: None,
            stopped: false,
            faults: Vec::new(),
            faults_fired: 0,
            capacity: None,
            rng: SplitMix64::new(seed),
            recorded: None,
        };
        Self { world: Arc::new(Mutex::new(world)) }
    }

    /// Returns an independent copy with the same content and unsynced bytes, but no open handles, locks or faults.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut world = self.world.lock().clone();
        world.faults.clear();
        world.recorded = None;
        world.end_of_process();
        Self { world: Arc::new(Mutex::new(world)) }
    }

    /// Starts taking a snapshot before each mutating call, so that one run yields every crash point. See
    /// [`MemVfs::take_recorded`].
    pub fn record(&self) {
        self.world.lock().recorded = Some(Vec::new());
    }

    /// Stops recording and returns the snapshots taken since [`MemVfs::record`], in order. Their handles and locks are
    /// as after [`MemVfs::kill`].
    pub fn take_recorded(&self) -> Vec<Self> {
        let recorded = self.world.lock().recorded.take().unwrap_or_default();
        let revive = |mut world: World| {
            world.faults.clear();
            world.end_of_process();
            Self { world: Arc::new(Mutex::new(world)) }
        };
        recorded.into_iter().map(revive).collect()
    }

    /// Simulates a power loss and restart. Unsynced changes are lost according to `policy`, with randomness from
    /// `seed`. Existing handles fail, locks are released, and faults remain.
    pub fn crash(&self, policy: CrashPolicy, seed: u64) {
        let mut rng = SplitMix64::new(seed);
        let mut world = self.world.lock();
        for file in world.files.values_mut() {
            file.crash(policy.data, &mut rng);
        }
        world.names.crash(policy.names, &mut rng);
        world.end_of_process();
    }

    /// Simulates a process crash. Existing handles fail and locks are released. Unsynced data and names remain, still
    /// unsynced.
    pub fn kill(&self) {
        self.world.lock().end_of_process();
    }

    /// Returns the number of calls so far, which is also the number of the next call.
    pub fn calls(&self) -> u64 {
        self.world.lock().calls
    }

    /// Returns the number of [`Advice::WillNeed`] hints received.
    pub fn announced_reads(&self) -> u64 {
        self.world.lock().announced_reads
    }

    /// Returns the number of calls so far that changed or synced something, which is also the number of the next one.
    pub fn mutating_calls(&self) -> u64 {
        self.world.lock().mutating_calls
    }

    /// Stops the machine during mutating call `number`. That call and all later ones fail until [`MemVfs::crash`] or
    /// [`MemVfs::kill`]. The crash decides whether its effect survives.
    pub fn crash_at(&self, number: u64) {
        self.world.lock().stop_at = Some(number);
    }

    /// Returns whether the machine has reached the stop set by [`MemVfs::crash_at`].
    pub fn has_stopped(&self) -> bool {
        self.world.lock().stopped
    }

    /// Adds a fault injection rule.
    pub fn add_fault(&self, fault: Fault) {
        self.world.lock().faults.push(fault);
    }

    /// Removes all fault injection rules.
    pub fn clear_faults(&self) {
        self.world.lock().faults.clear();
    }

    /// Returns the number of injected failures.
    pub fn faults_fired(&self) -> u64 {
        self.world.lock().faults_fired
    }

    /// Limits the total size of all files, or removes the limit with `None`. A write beyond the limit writes the part
    /// that fits and then fails with `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.world.lock().capacity = bytes;
    }

    /// Returns the total size of all files, including unlinked ones that are still open. Not counted as a call.
    pub fn used(&self) -> u64 {
        self.world.lock().used()
    }

    /// Returns the paths of all files, sorted. Not counted as a call.
    pub fn files(&self) -> Vec<PathBuf> {
        self.world.lock().names.files().into_iter().map(|(path, _)| path).collect()
    }

    /// Returns the content of a file. Not counted as a call.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut world = self.world.lock();
        let file = world.names.file(path)?;
        let data = world.data(file)?;
        let mut content = vec![0; usize::try_from(data.len()).map_err(io::Error::other)?];
        data.read(&mut content, 0)?;
        Ok(content)
    }

    /// Durably replaces the content of a file, to simulate corruption or a stale copy. Not counted as a call.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut world = self.world.lock();
        let file = world.names.file(path)?;
        world.data(file)?.replace(content)
    }

    /// Flips the bits of `mask` in one byte, in memory and on disk. Not counted as a call.
    ///
    /// # Errors
    /// `NotFound`, or `UnexpectedEof` if the file has no such byte.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut world = self.world.lock();
        let file = world.names.file(path)?;
        world.data(file)?.damage(offset, mask)
    }

    /// Returns whether the file's name and entire content would survive any crash.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn is_durable(&self, path: &Path) -> io::Result<bool> {
        let mut world = self.world.lock();
        let file = world.names.file(path)?;
        Ok(world.names.is_durable(path) && world.data(file)?.is_durable())
    }

    fn open(&self, world: &mut World, file: u64, path: &Path) -> Arc<dyn VfsFile> {
        *world.handles.entry(file).or_default() += 1;
        let generation = world.generation;
        Arc::new(MemFile {
            world: Arc::clone(&self.world),
            file,
            generation,
            path: path.to_path_buf(),
        })
    }
}

impl Vfs for MemVfs {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let mut world = self.world.lock();
        world.atomically(Op::Open, path, |world| {
            let file = world.names.file(path)?;
            Ok(self.open(world, file, path))
        })
    }

    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        self.open_read(path)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let mut world = self.world.lock();
        // If the machine stops during this call, the handle must be dropped after the lock is released.
        let mut opened = None;
        let result = world.atomically(Op::Create, path, |world| {
            let file = world.next_file;
            world.names.create(path, file)?;
            world.next_file += 1;
            world.files.insert(file, FileData::default());
            opened = Some(self.open(world, file, path));
            Ok(())
        });
        drop(world);
        result.and_then(|()| opened.ok_or_else(stopped))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.world.lock().atomically(Op::Rename, from, |world| world.names.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.world.lock().atomically(Op::Link, from, |world| world.names.link(from, to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.world.lock().atomically(Op::Unlink, path, |world| world.names.unlink(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.world.lock().atomically(Op::CreateDir, path, |world| world.names.create_dir_all(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.world.lock().atomically(Op::RemoveDir, path, |world| world.names.remove_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.world.lock().atomically(Op::List, dir, |world| {
            Ok(world.names.list(dir)?.into_iter().map(|(name, _)| dir.join(name)).collect())
        })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.world.lock().atomically(Op::Open, path, |world| Ok(world.names.find(path)?.is_some()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut world = self.world.lock();
        match world.admit(Op::SyncDir, dir)? {
            Verdict::Proceed => {
                world.names.sync(dir)?;
                world.forget_unused();
                Ok(())
            }
            Verdict::Fail(kind) => Err(failure(kind)),
            Verdict::Stop => Err(stopped()),
        }
    }

    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>> {
        let mut world = self.world.lock();
        world.atomically(Op::Lock, path, |world| {
            if !world.locks.insert(path.to_path_buf()) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let held = match world.names.find(path)? {
                Some(_) => world.names.file(path)?,
                None => {
                    let file = world.next_file;
                    world.names.create(path, file)?;
                    world.next_file += 1;
                    world.files.insert(file, FileData::default());
                    file
                }
            };
            let data = world.data(held)?;
            data.set_len(0)?;
            data.write(content, 0)
        })?;
        let generation = world.generation;
        Ok(Box::new(MemLock {
            world: Arc::clone(&self.world),
            path: path.to_path_buf(),
            generation,
        }))
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.world.lock().atomically(Op::Open, path, |world| Ok(world.free()))
    }
}

struct MemFile {
    world: Arc<Mutex<World>>,
    file: u64,
    generation: u64,
    path: PathBuf,
}

impl fmt::Debug for MemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        let mut world = self.world.lock();
        if world.generation != self.generation {
            return;
        }
        if let Some(count) = world.handles.get_mut(&self.file) {
            *count -= 1;
            if *count == 0 {
                world.handles.remove(&self.file);
                if !world.names.references(self.file) {
                    world.files.remove(&self.file);
                }
            }
        }
    }
}

impl MemFile {
    fn with<T>(&self, act: impl FnOnce(&mut World) -> io::Result<T>) -> io::Result<T> {
        let mut world = self.world.lock();
        if world.generation != self.generation {
            return Err(stale());
        }
        act(&mut world)
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|world| match world.admit(Op::Sync, &self.path)? {
            Verdict::Proceed => {
                world.data(self.file)?.sync();
                Ok(())
            }
            Verdict::Fail(kind) => {
                world.data(self.file)?.fail_sync();
                Err(failure(kind))
            }
            Verdict::Stop => Err(stopped()),
        })
    }
}

impl VfsFile for MemFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.with(|world| {
            world.atomically(Op::Read, &self.path, |world| world.data(self.file)?.read(buf, offset))
        })
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.with(|world| match world.admit(Op::Write, &self.path)? {
            Verdict::Proceed => world.write(self.file, buf, offset),
            Verdict::Stop => {
                world.write(self.file, buf, offset)?;
                Err(stopped())
            }
            Verdict::Fail(kind) => {
                let part = world.rng.below(buf.len() as u64 + 1);
                let part = usize::try_from(part).unwrap_or(0).min(buf.len());
                world.data(self.file)?.write(&buf[..part], offset)?;
                Err(failure(kind))
            }
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|world| {
            world.atomically(Op::Len, &self.path, |world| Ok(world.data(self.file)?.len()))
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|world| {
            world.atomically(Op::SetLen, &self.path, |world| world.data(self.file)?.set_len(len))
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(|world| {
            world.atomically(Op::Allocate, &self.path, |world| world.extend_file(self.file, len))
        })
    }

    fn advise(&self, _offset: u64, _len: u64, advice: Advice) {
        if advice == Advice::WillNeed {
            self.world.lock().announced_reads += 1;
        }
    }
}

struct MemLock {
    world: Arc<Mutex<World>>,
    path: PathBuf,
    generation: u64,
}

impl fmt::Debug for MemLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemLock").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut world = self.world.lock();
        if world.generation == self.generation {
            world.locks.remove(&self.path);
        }
    }
}

impl VfsLock for MemLock {}
