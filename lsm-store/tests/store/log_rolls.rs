//! Tests which operations block writers when the WAL rolls to a new segment, by recording each thread's file system
//! calls while log syncs are blocked.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread::JoinHandle;
use std::time::Instant;

use lsm_store::vfs::{MemVfs, Vfs, VfsFile, VfsLock};
use lsm_store::{
    Durability, Executor, Keep, Mode, Options, PartitionId, PartitionOptions, Store, WriteBatch,
};
use parking_lot::{Condvar, Mutex};

use crate::waiting::TIMEOUT;

const P: PartitionId = PartitionId(0);
const LOG: &str = "/db/wal";

/// A call that changes the log's files or makes them durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Create,
    Rename,
    Unlink,
    Write,
    Resize,
    Sync,
    SyncDir,
}

/// A recorded call with its thread and file. A sync is recorded again when it completes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Recorded {
    thread: String,
    call: Call,
    /// `wal`, `tmp`, or a segment's name.
    name: String,
    done: bool,
}

/// A file system that records calls on the log and can block its syncs.
#[derive(Debug, Clone)]
struct BlockingVfs {
    vfs: MemVfs,
    calls: Arc<Calls>,
}

#[derive(Debug, Default)]
struct Calls {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    recorded: Vec<Recorded>,
    blocked: bool,
}

impl Calls {
    fn record(
        &self,
        call: Call,
        path: &Path,
        what: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if !path.starts_with(LOG) {
            return what();
        }
        let thread = std::thread::current().name().unwrap_or("?").to_owned();
        let name = path.file_name().map_or("?".into(), |name| name.to_string_lossy()).into_owned();
        let mut recorded = Recorded { thread, call, name, done: false };
        let mut state = self.state.lock();
        state.recorded.push(recorded.clone());
        self.changed.notify_all();
        if !matches!(call, Call::Sync | Call::SyncDir) {
            drop(state);
            return what();
        }
        while state.blocked {
            self.changed.wait(&mut state);
        }
        drop(state);
        what()?;
        recorded.done = true;
        self.state.lock().recorded.push(recorded);
        self.changed.notify_all();
        Ok(())
    }

    fn block_syncs(&self, blocked: bool) {
        self.state.lock().blocked = blocked;
        self.changed.notify_all();
    }

    /// Waits until `count` matching calls have been recorded.
    fn wait_for(&self, what: &str, count: usize, predicate: impl Fn(&Recorded) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut state = self.state.lock();
        loop {
            if state.recorded.iter().filter(|recorded| predicate(recorded)).count() >= count {
                return;
            }
            let late = self.changed.wait_until(&mut state, deadline).timed_out();
            assert!(!late, "timed out waiting for {what}: {:#?}", state.recorded);
        }
    }

    fn since(&self, from: usize) -> Vec<Recorded> {
        self.state.lock().recorded.get(from..).unwrap_or_default().to_vec()
    }

    fn len(&self) -> usize {
        self.state.lock().recorded.len()
    }
}

#[derive(Debug)]
struct File {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    calls: Arc<Calls>,
}

impl BlockingVfs {
    fn new() -> Self {
        Self { vfs: MemVfs::new(1), calls: Arc::default() }
    }

    fn file(&self, path: &Path, file: Arc<dyn VfsFile>) -> Arc<dyn VfsFile> {
        Arc::new(File { file, path: path.to_path_buf(), calls: Arc::clone(&self.calls) })
    }
}

impl Vfs for BlockingVfs {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        self.vfs.open_read(path)
    }
    fn open_rw(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(self.file(path, self.vfs.open_rw(path)?))
    }
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        self.calls.record(Call::Create, path, || Ok(()))?;
        Ok(self.file(path, self.vfs.create_new(path)?))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.calls.record(Call::Rename, to, || self.vfs.rename(from, to))
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.vfs.link(from, to)
    }
    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.calls.record(Call::Unlink, path, || self.vfs.unlink(path))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.vfs.create_dir_all(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.vfs.remove_dir(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.vfs.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.vfs.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.calls.record(Call::SyncDir, dir, || self.vfs.sync_dir(dir))
    }
    fn lock(&self, path: &Path, content: &[u8]) -> io::Result<Box<dyn VfsLock>> {
        self.vfs.lock(path, content)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.vfs.free_space(path)
    }
}

impl VfsFile for File {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.calls.record(Call::Write, &self.path, || self.file.write_all_at(buf, offset))
    }
    fn sync_data(&self) -> io::Result<()> {
        self.calls.record(Call::Sync, &self.path, || self.file.sync_data())
    }
    fn sync_all(&self) -> io::Result<()> {
        self.calls.record(Call::Sync, &self.path, || self.file.sync_all())
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.calls.record(Call::Resize, &self.path, || self.file.set_len(len))
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.calls.record(Call::Resize, &self.path, || self.file.allocate(len))
    }
}

fn open(blocking: &BlockingVfs) -> Store {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::NewestOnly }];
    let options = Options {
        mode: Mode::Wal,
        wal_segment_bytes: 64 << 10,
        cache_bytes: 1 << 20,
        ..Options::new(1, partitions)
    };
    Store::open(Arc::new(blocking.clone()), Path::new("/db"), options, Executor::Threads)
        .expect("opens")
}

fn put(store: &Store, number: u32, durability: Durability) {
    let mut batch = WriteBatch::new();
    batch.put(P, &number.to_be_bytes(), &[7; 500]).expect("small");
    store.write(batch, durability).expect("written");
}

/// Runs `work` on a named thread and returns the receiver for its messages.
fn spawn_named<T: Send + 'static>(
    name: &str,
    store: &Store,
    work: impl FnOnce(&Store, &mpsc::Sender<T>) + Send + 'static,
) -> (JoinHandle<()>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let store = store.clone();
    let thread = std::thread::Builder::new().name(name.to_owned());
    (thread.spawn(move || work(&store, &sender)).expect("starts"), receiver)
}

fn segment(number: u64) -> String {
    format!("{number:016x}.wal")
}

fn is(recorded: &Recorded, thread: &str, call: Call, name: &str) -> bool {
    recorded.thread == thread && recorded.call == call && recorded.name == name
}

/// Rolls a store to its second segment while log syncs are blocked. Returns the store, the writer's calls and the next
/// batch number.
fn rolled(blocking: &BlockingVfs) -> (Store, Vec<Recorded>, u32) {
    let store = open(blocking);
    // Filling a third of the first segment triggers the preparation of the next.
    let first = 40;
    (0..first).for_each(|number| put(&store, number, Durability::Buffered));
    blocking.calls.wait_for("the second segment to be prepared", 1, |recorded| {
        recorded.done && is(recorded, "lsm-log", Call::Sync, &segment(2))
    });
    blocking.calls.block_syncs(true);
    let from = blocking.calls.len();
    let (writer, receiver) = spawn_named("writer", &store, {
        let blocking = blocking.clone();
        move |store, sender| {
            let mut next = first;
            while !blocking
                .calls
                .since(from)
                .iter()
                .any(|n| is(n, "writer", Call::Write, &segment(2)))
            {
                put(store, next, Durability::Buffered);
                next += 1;
            }
            sender.send(next).expect("sent");
        }
    });
    let next = receiver.recv_timeout(TIMEOUT).unwrap_or(0);
    let calls = blocking.calls.since(from);
    assert!(next > first, "the writer waits though the next segment is ready: {calls:#?}");
    writer.join().expect("no panic");
    (store, calls.into_iter().filter(|recorded| recorded.thread == "writer").collect(), next)
}

fn check_all_present(store: Store, blocking: &BlockingVfs, count: u32) {
    store.close().expect("closed");
    let store = open(blocking);
    for number in 0..count {
        let found = store.get(P, &number.to_be_bytes()).expect("readable");
        assert!(found.is_some(), "batch {number} of {count} is there");
    }
}

#[test]
fn roll_needs_no_sync_or_file_creation() {
    let blocking = BlockingVfs::new();
    let (store, own, next) = rolled(&blocking);
    blocking.calls.wait_for("the helper to begin with the syncs", 1, |recorded| {
        is(recorded, "lsm-log", Call::SyncDir, "wal") && !recorded.done
    });
    assert!(
        own.iter().all(|recorded| matches!(recorded.call, Call::Write | Call::Rename)),
        "only writes and the new name: {own:#?}"
    );
    blocking.calls.block_syncs(false);
    check_all_present(store, &blocking, next);
}

#[test]
fn second_roll_waits_only_for_earlier_syncs() {
    let blocking = BlockingVfs::new();
    let (store, _, second_from) = rolled(&blocking);
    // Every segment holds the same number of batches, apart from the space taken by its first records.
    let whole_segment = second_from - 3;
    let last = second_from + 2 * whole_segment;
    let (writer, receiver) = spawn_named("writer", &store, move |store, sender| {
        for number in second_from..last {
            put(store, number, Durability::Buffered);
            sender.send(number).expect("sent");
        }
    });
    for number in second_from..second_from + whole_segment - 3 {
        let written = receiver.recv_timeout(TIMEOUT);
        assert_eq!(written, Ok(number), "the second segment is filled while nothing is synced");
    }
    let renamed = |n: &Recorded| n.call == Call::Rename && n.name == segment(3);
    assert!(!blocking.calls.since(0).iter().any(renamed), "the third segment has not begun");
    let from = blocking.calls.len();
    blocking.calls.block_syncs(false);
    writer.join().expect("no panic");
    let calls = blocking.calls.since(from);
    let roll = calls.iter().position(renamed).expect("the third segment begins");
    let mut syncs: Vec<_> =
        calls[..roll].iter().filter(|n| n.done).map(|n| n.name.as_str()).collect();
    syncs.sort_unstable();
    let (one, three) = (segment(1), segment(3));
    assert_eq!(syncs, [&one, &three, "tmp", "wal"], "the names, the first segment, the new file");
    check_all_present(store, &blocking, last);
}

#[test]
fn batches_are_logged_during_roll_sync() {
    let blocking = BlockingVfs::new();
    let (store, _, next) = rolled(&blocking);
    let logged = |name: &'static str, writes| {
        let predicate = |n: &Recorded| is(n, name, Call::Write, &segment(2));
        blocking.calls.wait_for("a batch to be logged", writes, predicate);
    };
    let writers: Vec<_> = [
        // Its second write, which pre-zeroes the file, is part of its sync, so no other writer can join its group.
        ("first", Durability::Sync, 2),
        ("second", Durability::Buffered, 1),
        ("third", Durability::Sync, 1),
    ]
    .into_iter()
    .zip(next..)
    .map(|((name, durability, writes), number)| {
        let writer = spawn_named(name, &store, move |store, sender| {
            put(store, number, durability);
            sender.send(()).expect("sent");
        });
        logged(name, writes);
        writer
    })
    .collect();
    for (thread, receiver) in &writers {
        let name = thread.thread().name();
        assert!(receiver.try_recv().is_err(), "{name:?} must not return before the sync is done");
    }
    let from = blocking.calls.len();
    blocking.calls.block_syncs(false);
    for (thread, receiver) in writers {
        receiver.recv_timeout(TIMEOUT).expect("returns after the sync");
        thread.join().expect("no panic");
    }
    let calls = blocking.calls.since(from);
    let syncs =
        calls.iter().filter(|n| n.call == Call::Sync && n.name == segment(2) && n.done).count();
    assert!((1..=2).contains(&syncs), "the second and the third share one: {calls:#?}");
    check_all_present(store, &blocking, next + 3);
}
