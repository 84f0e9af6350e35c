//! Blob files are deleted or collected once their values are discarded, and never before.

use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lsm_store::vfs::MemVfs;
use lsm_store::{Error, Executor, FillCache, Options, Store};

use super::{
    DATA, KEYS, SEPARATION, VALUE_BYTES, churn, content, crash_at_every_call, discard_history, key,
    open, open_at, options, separated, value, write,
};
use crate::survive::no_orphans;

/// The size of the live values with a quarter of overhead.
const LIVE_BYTES: u64 = KEYS * VALUE_BYTES as u64 * 5 / 4;

fn reclaim(store: &Store) {
    store.reclaim(1, || false).expect("reclaims");
    let blobs = store.metrics().blobs;
    assert!(blobs.garbage_bytes == 0 && blobs.bytes < LIVE_BYTES, "{blobs:?}");
}

#[test]
fn collection_survives_a_crash_at_every_call() {
    let vfs = MemVfs::new(1);
    let store = separated(&vfs);
    churn(&store);
    discard_history(&store);
    assert!(store.metrics().blobs.bytes > LIVE_BYTES, "history takes space");
    drop(store);
    assert!(crash_at_every_call(&vfs, reclaim) > 20, "several jobs");
}

#[test]
fn unreferenced_file_is_deleted_without_copying() {
    let vfs = MemVfs::new(1);
    let store = separated(&vfs);
    write(&store, 0..KEYS);
    write(&store, 0..KEYS);
    discard_history(&store);
    reclaim(&store);
    assert_eq!(store.metrics().blobs.bytes_relocated, 0, "no value was live");
    no_orphans(&vfs, &store, "reclaimed");
}

#[test]
fn background_work_bounds_the_garbage() {
    let vfs = MemVfs::new(1);
    let store = separated(&vfs);
    for round in 0..KEYS {
        // Each round leaves one key behind, which keeps its blob file referenced.
        write(&store, round..KEYS);
        discard_history(&store);
        let blobs = store.metrics().blobs;
        assert!(blobs.garbage_bytes <= blobs.bytes / 2, "round {round}: {blobs:?}");
    }
    let metrics = store.metrics();
    assert!((1..metrics.user_bytes / 2).contains(&metrics.blobs.bytes_relocated), "{metrics}");
    assert_eq!(content(&store).expect("reads").len() as u64, KEYS);
}

#[test]
fn small_files_are_merged() {
    let vfs = MemVfs::new(1);
    let store = open_at(&vfs, "/db", Options { table_bytes: 1 << 20, ..options() });
    store.separate_values(SEPARATION).expect("separates");
    for n in 0..150 {
        write(&store, [0, n]);
        assert!(store.metrics().blobs.files < 80, "{:?}", store.metrics().blobs);
    }
    assert_eq!(content(&store).expect("reads").len(), 150);
}

#[test]
fn readers_keep_collected_files() {
    let vfs = MemVfs::new(1);
    // With one descriptor, every read opens its file by name.
    let store = open_at(&vfs, "/db", Options { max_open_files: 1, ..options() });
    store.separate_values(SEPARATION).expect("separates");
    churn(&store);
    discard_history(&store);
    let mut iter = store.view().iter(DATA, Unbounded, Unbounded).expect("opens");
    let mut versions = store.view().versions(DATA, Unbounded, Unbounded).expect("opens");
    let lazy = store.view().get_lazy(DATA, &key(0)).expect("reads").expect("there");
    reclaim(&store);
    for _ in 0..KEYS {
        assert!(iter.next().expect("reads") && iter.value() == value(iter.sequence().0));
    }
    drop(iter);
    while versions.next().expect("reads") {
        assert_eq!(versions.value(), Some(&value(versions.sequence().0)[..]));
    }
    drop(versions);
    write(&store, [1]);
    assert_eq!(lazy.load(FillCache::Never).expect("reads"), value(1));
    drop(lazy);
    write(&store, [1]);
    no_orphans(&vfs, &store, "released");
}

#[test]
fn files_released_by_a_reader_are_deleted_without_another_job() {
    let store =
        Store::open(Arc::new(MemVfs::new(1)), Path::new("/db"), options(), Executor::Threads);
    let store = store.expect("opens");
    store.separate_values(SEPARATION).expect("separates");
    churn(&store);
    let iter = store.view().iter(DATA, Unbounded, Unbounded).expect("opens");
    discard_history(&store);
    store.compact_all().expect("compacts");
    drop(iter);
    let deadline = Instant::now() + Duration::from_secs(50);
    while store.metrics().obsolete_files > 0 {
        assert!(Instant::now() < deadline, "{}", store.metrics());
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

#[test]
fn view_keeps_its_values() {
    let store = separated(&MemVfs::new(1));
    write(&store, 0..KEYS);
    let view = store.view();
    write(&store, (0..KEYS).filter(|n| n % 3 != 0));
    discard_history(&store);
    store.compact_all().expect("compacts");
    for n in 0..KEYS {
        assert_eq!(view.get(DATA, &key(n)).expect("reads").expect("there").value, value(n + 1));
    }
    drop(view);
    store.compact_all().expect("compacts");
    assert!(store.metrics().blobs.bytes < LIVE_BYTES, "{}", store.metrics());
}

#[test]
fn collection_needs_room_for_one_file_and_one_table() {
    let good = MemVfs::new(1);
    let store = separated(&good);
    churn(&store);
    discard_history(&store);
    let expected = content(&store).expect("reads");
    drop(store);
    for room in (0..12_000).step_by(500) {
        let vfs = good.fork();
        let store = open(&vfs);
        vfs.set_capacity(Some(vfs.used() + room));
        match store.reclaim(1, || false) {
            Ok(()) => assert!(store.metrics().blobs.bytes < LIVE_BYTES, "{room} bytes free"),
            Err(error) => {
                let is_full = matches!(error, Error::NoSpace { .. }) || error.is_full_disk();
                assert!(is_full && room < 10_000, "{room} bytes free: {error}");
            }
        }
        assert_eq!(content(&store).expect("reads"), expected, "{room} bytes free");
        no_orphans(&vfs, &store, "after a full disk");
    }
}

#[test]
fn concurrent_jobs_and_readers_lose_no_value() {
    let vfs = MemVfs::new(1);
    let options = Options {
        compaction_threads: 3,
        l0_trigger: 2,
        table_bytes: 1500,
        max_open_files: 2,
        ..options()
    };
    let store = Store::open(Arc::new(vfs), Path::new("/db"), options, Executor::Threads);
    let (store, is_done) = (store.expect("opens"), AtomicBool::new(false));
    write(&store, 0..KEYS);
    store.separate_values(SEPARATION).expect("separates");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 1..60 {
                write(&store, (0..KEYS).filter(|n| (n * 7 + round) % 5 < 2));
                discard_history(&store);
            }
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                store.reclaim(10, || false).expect("reclaims");
                assert_eq!(content(&store).expect("reads").len() as u64, KEYS);
            }
        });
        let written = writer.join();
        is_done.store(true, Ordering::Relaxed);
        written.expect("writes");
    });
    store.verify().expect("verifies");
    let metrics = store.metrics();
    assert!(metrics.job_failures == 0 && metrics.blobs.bytes_relocated > 0, "{metrics}");
}
