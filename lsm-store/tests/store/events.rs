//! Tests the events that listeners receive.

use std::assert_matches;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use lsm_store::events::{Event, EventSink, Listener};
use lsm_store::perf::measure;
use lsm_store::vfs::{Fault, FaultKind, FaultWhen, MemVfs, OpSet, Vfs};
use lsm_store::{
    Checkpoint, Durability, Executor, Keep, KeyRange, Mode, Op, Options, PartitionId,
    PartitionOptions, Position, SequenceNumber, Store, WriteBatch,
};
use parking_lot::Mutex;

/// Records every event.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<Event>>);

impl Listener for Recorder {
    fn on_event(&self, event: &Event) {
        self.0.lock().push(event.clone());
    }
}

fn open(vfs: &Arc<MemVfs>, listener: &Arc<Recorder>) -> Store {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let listener: Arc<dyn Listener> = Arc::<Recorder>::clone(listener);
    let options = Options { events: EventSink::new(listener), ..Options::new(7, partitions) };
    let vfs: Arc<dyn Vfs> = Arc::<MemVfs>::clone(vfs);
    Store::open(vfs, Path::new("/store"), options, Executor::Inline).expect("opens")
}

fn put(store: &Store, index: u64) {
    let mut run = store.begin_run(Position { index, ..Position::default() }).expect("begins");
    let op = Op::Put { key: b"secret", value: b"secret" };
    run.apply(PartitionId(0), SequenceNumber(index), &[op]).expect("applies");
    run.publish().expect("publishes");
}

/// Drops the last store handle on a flush event.
#[derive(Debug)]
struct DropOnFlush {
    store: Mutex<Option<Store>>,
    /// Disconnects once all other handles are gone.
    others: Mutex<Receiver<()>>,
    dropped: Sender<()>,
}

impl Listener for DropOnFlush {
    fn on_event(&self, event: &Event) {
        if matches!(event, Event::Flushed { .. })
            && let Some(store) = self.store.lock().take()
        {
            self.others.lock().recv().expect_err("disconnects");
            drop(store);
            self.dropped.send(()).expect("the test waits");
        }
    }
}

#[test]
fn listener_may_drop_the_last_handle() {
    let vfs: Arc<dyn Vfs> = Arc::new(MemVfs::new(1));
    let ((other, others), (dropped, end)) = (channel(), channel());
    let dropper =
        Arc::new(DropOnFlush { store: Mutex::default(), others: Mutex::new(others), dropped });
    let listener: Arc<dyn Listener> = Arc::<DropOnFlush>::clone(&dropper);
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options { events: EventSink::new(listener), ..Options::new(7, partitions) };
    let store = Store::open(vfs, Path::new("/store"), options, Executor::Threads).expect("opens");
    put(&store, 1);
    *dropper.store.lock() = Some(store.clone());
    store.start_flush().expect("begun");
    drop((store, other));
    end.recv_timeout(Duration::from_secs(60))
        .expect("the thread that flushes does not wait for itself");
}

/// Calls into the store on a `Poisoned` event.
#[derive(Debug)]
struct Reentrant {
    store: Mutex<Option<Store>>,
    returned: Sender<()>,
}

impl Listener for Reentrant {
    fn on_event(&self, event: &Event) {
        if matches!(event, Event::Poisoned { .. })
            && let Some(store) = &*self.store.lock()
        {
            // The result is irrelevant; the call takes the catalog lock.
            let _found = store.verify_quick().is_ok();
            self.returned.send(()).expect("the test waits");
        }
    }
}

/// Regression test: a manifest failure during file number allocation deadlocked, because the event was emitted with
/// the catalog lock held.
#[test]
fn listener_may_use_the_store_after_manifest_failure() {
    let vfs = Arc::new(MemVfs::new(1));
    let (returned, has_returned) = channel();
    let reentrant = Arc::new(Reentrant { store: Mutex::default(), returned });
    let listener: Arc<dyn Listener> = Arc::<Reentrant>::clone(&reentrant);
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options { events: EventSink::new(listener), ..Options::new(7, partitions) };
    let store =
        Store::open(Arc::<MemVfs>::clone(&vfs), Path::new("/store"), options, Executor::Inline)
            .expect("opens");
    *reentrant.store.lock() = Some(store.clone());
    vfs.add_fault(Fault {
        ops: OpSet::WRITES,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: "/store/MANIFEST".to_owned(),
    });
    // File numbers are reserved in batches. Each checkpoint uses one, until the next reservation writes the manifest.
    let checkpoints = std::thread::spawn(move || {
        (0..1000).find_map(|n| store.checkpoint(Path::new(&format!("/copy/{n}"))).err())
    });
    has_returned.recv_timeout(Duration::from_secs(60)).expect("no lock is held");
    checkpoints.join().expect("no panic").expect("the manifest has failed");
    drop(reentrant.store.lock().take());
}

#[test]
fn job_failure_and_poisoning_emit_one_event_each() {
    let vfs = Arc::new(MemVfs::new(1));
    let listener = Arc::new(Recorder::default());
    let store = open(&vfs, &listener);
    put(&store, 1);
    let created = std::mem::take(&mut *listener.0.lock());
    assert_matches!(&created[..], [Event::ManifestRolled { .. }], "{created:?}");
    vfs.add_fault(Fault {
        ops: OpSet::WRITES,
        when: FaultWhen::Always,
        kind: FaultKind::NoSpace,
        path_contains: "sst".to_owned(),
    });
    assert!(store.flush().is_err(), "no space for the table");
    vfs.clear_faults();
    let seen = std::mem::take(&mut *listener.0.lock());
    assert_matches!(&seen[..], [Event::JobFailed { job: "flush", error }] if error.contains(".sst"), "{seen:?}");
    store.flush().expect("space is back");
    let seen = std::mem::take(&mut *listener.0.lock());
    let flushed = |e: &Event| matches!(e, Event::Flushed { position: 1, entries: 1, tables: 1, bytes, took: None } if *bytes > 0);
    assert!(seen.iter().filter(|e| flushed(e)).count() == 1, "{seen:?}");
    store.compact_all().expect("compacts");
    let seen = std::mem::take(&mut *listener.0.lock());
    let rewritten = |e: &Event| {
        matches!(e, Event::Compacted { from: 0, to: 6, tables_in: 1, tables_out: 1, .. })
    };
    assert_matches!(&seen[..], [e] if rewritten(e), "{seen:?}");
    drop(store.begin_run(Position { index: 2, ..Position::default() }).expect("begins"));
    assert!(store.flush().is_err(), "refused, and no second event");
    let seen = std::mem::take(&mut *listener.0.lock());
    let poisoned: Vec<_> = seen.iter().filter(|e| matches!(e, Event::Poisoned { .. })).collect();
    assert_matches!(&poisoned[..], [Event::Poisoned { reason }] if reason.contains("position 2"), "{seen:?}");
    assert!(!format!("{seen:?}").contains("secret"), "no keys or values: {seen:?}");
}

#[test]
fn perf_counters_describe_a_call() {
    let vfs = Arc::new(MemVfs::new(1));
    let store = open(&vfs, &Arc::new(Recorder::default()));
    put(&store, 1);
    let get = || measure(|| store.get(PartitionId(0), b"secret").expect("reads").is_some());
    let (found, counts) = get();
    assert!(found, "in memory");
    assert_eq!((counts.memtables, counts.tables, counts.blocks_read), (1, 0, 0), "{counts:?}");
    let ((), flush) = measure(|| store.flush().map(drop).expect("flushes"));
    assert!(flush.sync_nanos > 0 && flush.wait_nanos == 0, "{flush:?}");
    let (found, cold) = get();
    assert!(found, "in a table");
    assert_eq!((cold.memtables, cold.tables, cold.filters), (0, 1, 1), "{cold:?}");
    assert_eq!((cold.blocks_read, cold.cache_hits), (3, 0), "filter, index and data: {cold:?}");
    assert!(cold.bytes_read > 0 && cold.read_nanos > 0, "{cold:?}");
    let (_, warm) = get();
    assert_eq!((warm.blocks_read, warm.cache_hits), (0, 3), "all in memory now: {warm:?}");
    assert_eq!((warm.read_nanos, warm.sync_nanos), (0, 0), "{warm:?}");
    let missing = || store.get(PartitionId(0), b"secrets").expect("reads").is_some();
    assert_eq!(measure(missing), (false, Default::default()), "outside of all key ranges");

    for index in 2..7 {
        put(&store, index);
    }
    let view = store.view_at(PartitionId(0), SequenceNumber(2)).expect("in history");
    let mut iter = view.iter(PartitionId(0), Unbounded, Unbounded).expect("iterates");
    let (found, counts) = measure(|| iter.seek_to_first().expect("seeks"));
    assert!(found, "the second version");
    assert_eq!((counts.seeks, counts.versions_skipped), (2, 4), "{counts:?}");
}

#[test]
fn manifest_and_copy_events_are_emitted() {
    let vfs = Arc::new(MemVfs::new(1));
    let listener = Arc::new(Recorder::default());
    let taken = || std::mem::take(&mut *listener.0.lock());
    let manifests = |seen: &[Event]| -> Vec<u64> {
        let file = |event: &Event| {
            if let Event::ManifestRolled { file } = event { Some(*file) } else { None }
        };
        seen.iter().filter_map(file).collect()
    };
    let store = open(&vfs, &listener);
    put(&store, 1);
    store.flush().expect("flushes");
    taken();
    let copy = store.checkpoint(Path::new("/copy")).expect("copied");
    let bytes = copy.tables().iter().map(|table| table.len).sum();
    let dir = Path::new("/copy").to_path_buf();
    let made = Event::CheckpointMade { dir, position: 1, tables: 1, bytes, took: None };
    assert_eq!(taken(), [made]);
    assert!(store.checkpoint(Path::new("/copy")).is_err(), "it is there already");
    assert_eq!(taken(), [], "none was made");

    let range = KeyRange { partition: PartitionId(0), start: Vec::new(), end: None };
    let export = store.export_range(&range, SequenceNumber(1), Path::new("/export"));
    let receive = |from: Checkpoint| {
        let mut incoming = store.receive(from.description()).expect("begins");
        for wanted in incoming.wanted() {
            let mut bytes = vec![0; usize::try_from(wanted.len).expect("small")];
            from.read(wanted.uid, 0, &mut bytes).expect("reads");
            incoming.write(wanted.uid, 0, &bytes).expect("writes");
        }
        incoming.finish().expect("complete")
    };
    let staged = receive(export.expect("exports"));
    taken();
    let replaced = store.excise_and_ingest(&staged).expect("replaced");
    let partition = PartitionId(0);
    assert_eq!(taken(), [Event::RangeReplaced { partition, replaced, took: None }]);
    let staged = receive(copy);
    let store = store.adopt(staged).expect("adopted");
    let seen = taken();
    assert!(seen.contains(&Event::Adopted { position: 1, tables: 1 }), "{seen:?}");

    put(&store, 2);
    let floor = || store.set_floor(PartitionId(0), SequenceNumber(2)).expect("raised");
    let ((), counts) = measure(floor);
    assert!(counts.sync_nanos > 0, "an edit is synced: {counts:?}");
    // Each floor change is an edit, so the manifest eventually rolls.
    let mut rolled = Vec::new();
    for index in 3..60_000 {
        put(&store, index);
        store.set_floor(PartitionId(0), SequenceNumber(index)).expect("raised");
        rolled = manifests(&taken());
        if !rolled.is_empty() {
            break;
        }
    }
    assert_eq!(rolled.len(), 1, "exactly one event");
    store.close().expect("closes");
    let manifest = format!("MANIFEST-{:016x}", rolled[0]);
    let there = vfs.files().iter().any(|path| path.ends_with(&manifest));
    assert!(there, "{manifest} is not among {:?}", vfs.files());
}

#[test]
fn log_roll_events_are_emitted() {
    let vfs: Arc<dyn Vfs> = Arc::new(MemVfs::new(1));
    let listener = Arc::new(Recorder::default());
    let seen: Arc<dyn Listener> = Arc::<Recorder>::clone(&listener);
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options = Options {
        mode: Mode::Wal,
        wal_segment_bytes: 4096,
        events: EventSink::new(seen),
        ..Options::new(7, partitions)
    };
    let store = Store::open(vfs, Path::new("/store"), options, Executor::Inline).expect("opens");
    let before = store.metrics().log.expect("has a log").segments;
    for _ in 0..20 {
        let mut batch = WriteBatch::new();
        batch.put(PartitionId(0), b"secret", &[7; 1000]).expect("small");
        store.write(batch, Durability::Buffered).expect("writes");
    }
    let synced = || store.write(WriteBatch::new(), Durability::Sync).map(drop);
    let (written, counts) = measure(synced);
    written.expect("syncs");
    assert!(counts.sync_nanos > 0 && counts.wait_nanos == 0, "{counts:?}");
    let begun = store.metrics().log.expect("has a log").segments - before;
    let seen = std::mem::take(&mut *listener.0.lock());
    let segment = |event: &Event| {
        if let Event::LogRolled { segment } = event { Some(*segment) } else { None }
    };
    let segments: Vec<u64> = seen.iter().filter_map(segment).collect();
    assert!(begun > 3 && segments.len() as u64 == begun, "{begun} were begun: {seen:?}");
    assert!(segments.windows(2).all(|two| two[0] + 1 == two[1]), "{segments:?}");
}

/// Sends the time of each failure of a background job.
#[derive(Debug)]
struct Failures(Sender<Instant>);

impl Listener for Failures {
    fn on_event(&self, event: &Event) {
        if matches!(event, Event::JobFailed { .. }) {
            let _test_has_ended = self.0.send(Instant::now());
        }
    }
}

#[test]
fn failing_compaction_pauses_between_attempts() {
    let (vfs, (sender, failures)) = (Arc::new(MemVfs::new(1)), channel());
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let events = EventSink::new(Arc::new(Failures(sender)));
    let options = Options { events, l0_trigger: 100, l0_stop: 101, ..Options::new(7, partitions) };
    let open = |options| {
        Store::open(Arc::<MemVfs>::clone(&vfs), Path::new("/store"), options, Executor::Threads)
    };
    let store = open(options.clone()).expect("opens");
    for index in 1..=4 {
        put(&store, index);
        store.flush().expect("flushes");
    }
    drop(store);
    let (when, kind, path_contains) = (FaultWhen::Always, FaultKind::Io, ".sst".to_owned());
    vfs.add_fault(Fault { ops: OpSet::WRITES, when, kind, path_contains });
    let _store = open(Options { l0_trigger: 2, ..options }).expect("opens");
    let next = |_| failures.recv_timeout(Duration::from_secs(60)).expect("it is attempted again");
    let [first, .., last]: [Instant; 6] = std::array::from_fn(next);
    assert!(last - first >= Duration::from_millis(100), "{:?}", last - first);
}
