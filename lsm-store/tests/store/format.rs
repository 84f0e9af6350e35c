//! On-disk format tests: this build opens `tests/fixtures/v1` to `v3`, and writes exactly the bytes in `tests/fixtures/written`.
//! See `versions.rs` for later format versions.
//!
//! A change that breaks these tests changes the format. It needs a new version number, a new fixture and an update to
//! `FORMAT.md`, and the old fixture must stay readable. Only a new LZ4 encoder may change what is written without that, since
//! it can choose other matches. `BLESS=overwrite` regenerates those files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::formats::Formats;
use lsm_store::journal::record::kind;
use lsm_store::journal::{Journal, JournalOptions};
use lsm_store::vfs::{MemVfs, Vfs};
use lsm_store::{
    Durability, Executor, Keep, Mode, Op, Options, PartitionId, PartitionOptions, Position,
    Separation, SequenceNumber, Store, WriteBatch,
};

const DATA: PartitionId = PartitionId(0);
const META: PartitionId = PartitionId(1);
const STORE_ID: u128 = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
const DIR: &str = "/db";

fn options() -> Options {
    let partition = |name: &str, keep| PartitionOptions { name: name.to_owned(), keep };
    let partitions = vec![partition("data", Keep::All), partition("meta", Keep::NewestOnly)];
    let mut options = Options::new(STORE_ID, partitions);
    options.block_bytes = 256;
    options.restart_interval = 4;
    options.index_partition_bytes = 96;
    options.l0_trigger = 2;
    options.uid_seed = 42;
    options
}

fn open(vfs: &Arc<MemVfs>) -> lsm_store::Result<Store> {
    let vfs: Arc<dyn Vfs> = Arc::<MemVfs>::clone(vfs);
    Store::open(vfs, Path::new(DIR), options(), Executor::Inline)
}

/// Builds a deterministic store with compressed tables in the last level, a run in level 0, several versions,
/// deletes, a key that is a prefix of another, an empty key, an empty value, a value above the block size.
/// From version 2 on, all but the shortest values are in blob files.
fn written(formats: Formats) -> Arc<MemVfs> {
    let vfs = Arc::new(MemVfs::new(1));
    let store = open(&vfs).expect("opens");
    store.set_formats(formats).expect("raises");
    if formats >= Formats::BLOBS {
        store.separate_values(SEPARATION).expect("separates");
    }
    let long = [b'x'; 600];
    for n in 1..=60_u64 {
        let mut run = store
            .begin_run(Position { index: n, term: n / 16, extra: vec![0xEE] })
            .expect("begins");
        let key = format!("fruit/{:02}/name", n % 20).into_bytes();
        let value = format!("value {n} value {n} value {n}").into_bytes();
        let op = match n {
            7 | 33 => Op::Delete { key: &key },
            8 => Op::Put { key: b"", value: b"empty key" },
            9 => Op::Put { key: b"fruit/01", value: b"" },
            10 => Op::Put { key: b"long", value: &long },
            _ => Op::Put { key: &key, value: &value },
        };
        run.apply(DATA, SequenceNumber(n), &[op]).expect("applies");
        run.apply(META, SequenceNumber(n), &[Op::Put { key: b"applied", value: &n.to_le_bytes() }])
            .expect("applies");
        run.publish().expect("publishes");
        if n % 20 == 0 {
            store.flush().expect("flushes");
        }
        if n == 50 {
            store.set_floor(DATA, SequenceNumber(12)).expect("raises");
        }
    }
    let metrics = store.metrics();
    assert!(metrics.compactions > 0 && metrics.partitions[0].l0_runs == 1, "{metrics:?}");
    store.close().expect("closes");
    vfs
}

const SEPARATION: Separation = Separation::new(24, 6);

fn fixtures(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// Returns the name and content of every file except the lock, whose content varies.
fn content(vfs: &MemVfs) -> Vec<(PathBuf, Vec<u8>)> {
    let files = vfs.files().into_iter().filter(|p| !p.ends_with("LOCK"));
    files
        .map(|path| {
            let bytes = vfs.content(&path).expect("there");
            (path.strip_prefix(DIR).expect("inside").to_path_buf(), bytes)
        })
        .collect()
}

fn fixture_vfs(name: &str) -> Arc<MemVfs> {
    read_fixture(&fixtures(name), &["sst"])
}

fn read_fixture(root: &Path, dirs: &[&str]) -> Arc<MemVfs> {
    let vfs = MemVfs::new(1);
    let mut names = vec![root.to_owned()];
    for dir in dirs {
        vfs.create_dir_all(&Path::new(DIR).join(dir)).expect("creates");
        names.push(root.join(dir));
    }
    while let Some(dir) = names.pop() {
        for entry in std::fs::read_dir(dir).expect("fixture is there") {
            let path = entry.expect("reads").path();
            if path.is_file() {
                let inside = path.strip_prefix(root).expect("inside");
                let file = vfs.create_new(&Path::new(DIR).join(inside)).expect("creates");
                file.write_all_at(&std::fs::read(&path).expect("reads"), 0).expect("writes");
            }
        }
    }
    Arc::new(vfs)
}

fn updating() -> bool {
    std::env::var_os("BLESS").is_some()
}

fn write_fixture(root: &Path, files: &[(PathBuf, Vec<u8>)]) {
    for (path, bytes) in files {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().expect("inside")).expect("creates");
        std::fs::write(path, bytes).expect("writes");
    }
}

#[test]
fn output_matches_v1_fixture() {
    compare_with_fixture("v1", Formats::OLDEST);
}

#[test]
fn output_matches_v2_fixture() {
    compare_with_fixture("v2", Formats::BLOBS);
}

#[test]
fn output_matches_v3_fixture() {
    compare_with_fixture("v3", Formats::KEY_BLOCKS);
}

fn compare_with_fixture(version: &str, formats: Formats) {
    let name = &format!("written/{version}");
    let written = content(&written(formats));
    if updating() {
        write_fixture(&fixtures(name), &written);
    }
    let fixture = content(&fixture_vfs(name));
    let names =
        |files: &[(PathBuf, Vec<u8>)]| files.iter().map(|f| f.0.clone()).collect::<Vec<_>>();
    assert_eq!(names(&written), names(&fixture), "the same files");
    for ((path, ours), (_, theirs)) in written.iter().zip(&fixture) {
        let differs = ours.iter().zip(theirs).position(|(a, b)| a != b);
        assert_eq!(differs, None, "{} differs at this byte", path.display());
        assert_eq!(ours.len(), theirs.len(), "length of {}", path.display());
    }
}

#[test]
fn v1_fixture_opens() {
    let store = open(&fixture_vfs("v1")).expect("opens");
    check_fixture(&store);
    store.separate_values(SEPARATION).expect("separates");
    store.flush().expect("converts");
    let blobs = store.metrics().blobs;
    assert!(blobs.files > 0 && blobs.tables_to_convert == 0, "{blobs:?}");
    check_fixture(&store);
}

#[test]
fn v2_fixture_opens() {
    let store = open(&fixture_vfs("v2")).expect("opens");
    assert_eq!((store.separation(), store.metrics().blobs.files), (Some(SEPARATION), 3));
    check_fixture(&store);
    store.set_formats(Formats::KEY_BLOCKS).expect("raises");
    store.flush().expect("converts");
    check_fixture(&store);
}

#[test]
fn v3_fixture_opens() {
    check_fixture(&open(&fixture_vfs("v3")).expect("opens"));
}

fn check_fixture(store: &Store) {
    assert_eq!(
        store.durable_position(),
        Position { index: 60, term: 3, extra: vec![0xEE] },
        "position"
    );
    assert_eq!(store.floor(DATA), SequenceNumber(12), "floor");
    store.verify().expect("verifies");
    let get =
        |key: &[u8]| store.get(DATA, key).expect("reads").map(|f| (f.value.to_vec(), f.sequence.0));
    assert_eq!(get(b""), Some((b"empty key".to_vec(), 8)), "empty key");
    assert_eq!(get(b"fruit/01"), Some((vec![], 9)), "empty value");
    assert_eq!(get(b"long"), Some((vec![b'x'; 600], 10)), "long value");
    assert_eq!(get(b"fruit/13/name").map(|f| f.1), Some(53), "overwritten");
    let then = store.view_at(DATA, SequenceNumber(34)).expect("history");
    assert_eq!(then.get(DATA, b"fruit/13/name").expect("reads"), None, "deleted at 33");
    let meta = store.get(META, b"applied").expect("reads").expect("there");
    assert_eq!(meta.value, 60_u64.to_le_bytes().as_slice(), "the other partition");
}

/// The number of batches in the WAL fixture. The first half is flushed; the rest is only in the log.
const LOGGED: u64 = 30;

fn open_logged(vfs: &Arc<MemVfs>) -> lsm_store::Result<Store> {
    let vfs: Arc<dyn Vfs> = Arc::<MemVfs>::clone(vfs);
    let options = Options { mode: Mode::Wal, wal_segment_bytes: 4096, ..options() };
    Store::open(vfs, Path::new(DIR), options, Executor::Inline)
}

fn logged_row(n: u64) -> (Vec<u8>, Vec<u8>) {
    (format!("key/{:02}", n % 12).into_bytes(), vec![n.to_le_bytes()[0]; 150])
}

/// The first version with a WAL wrote this fixture. The framing of new logs may change, but it must stay readable.
#[test]
fn v1_wal_fixture_opens() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v1-log");
    if updating() {
        let vfs = Arc::new(MemVfs::new(1));
        let store = open_logged(&vfs).expect("opens");
        for n in 1..=LOGGED {
            let mut batch = WriteBatch::new();
            let (key, value) = logged_row(n);
            if n % 10 == 7 {
                batch.delete(DATA, &key).expect("fits");
            } else {
                batch.put(DATA, &key, &value).expect("fits");
            }
            batch.put(META, b"n", &n.to_le_bytes()).expect("fits");
            let durability = if n % 4 == 0 { Durability::Sync } else { Durability::Buffered };
            store.write(batch, durability).expect("writes");
            if n == LOGGED / 2 {
                store.flush().expect("flushes");
            }
        }
        // Kill instead of closing, so that the log has no clean ending.
        vfs.kill();
        write_fixture(&root, &content(&vfs));
    }
    let vfs = read_fixture(&root, &["sst", "wal"]);
    let store = open_logged(&vfs).expect("opens");
    assert_eq!(store.visible_position().index, LOGGED, "batches");
    assert_eq!(store.last_sequence(DATA), SequenceNumber(LOGGED), "numbers");
    let newest = |k: u64, at: u64| (1..=at).rev().find(|n| n % 12 == k);
    for at in [1, LOGGED / 2, LOGGED] {
        let view = store.view_at(DATA, SequenceNumber(at)).expect("history");
        for k in 0..12 {
            let expected = newest(k, at).filter(|n| n % 10 != 7).map(|n| (logged_row(n).1, n));
            let found = view.get(DATA, format!("key/{k:02}").as_bytes()).expect("reads");
            let found = found.map(|found| (found.value.to_vec(), found.sequence.0));
            assert_eq!(found, expected, "key {k} at {at}");
        }
    }
    let meta = store.get(META, b"n").expect("reads").expect("there");
    assert_eq!(meta.value, LOGGED.to_le_bytes().as_slice(), "the other partition");
    store.verify().expect("verifies");
}

/// Covers a segment that was prepared before its predecessor ended. Both header copies flag this, and the first record,
/// the link record, holds the predecessor's end offset and last checksum.
#[test]
fn prepared_segment_matches_golden_file() {
    let vfs: Arc<dyn Vfs> = Arc::new(MemVfs::new(1));
    let dir = Path::new("/log");
    let options = JournalOptions {
        segment_bytes: 4096,
        preallocate: false,
        ..JournalOptions::new(STORE_ID, 99)
    };
    let (mut journal, recovery) = Journal::open(Arc::clone(&vfs), dir, options).expect("opens");
    assert_eq!(recovery.count(), 0, "a new log");
    for number in 1..=2 {
        let payload: &[u8] = if number == 1 { &[0x5a; 2500] } else { b"second" };
        journal
            .append(kind::BATCH, number, &[payload], &mut |head| head.extend_from_slice(b"head"))
            .expect("appended");
        journal.end_segment();
    }
    journal.write_out().expect("written");
    let path = dir.join("0000000000000002.wal");
    let file = vfs.open_read(&path).expect("the second segment");
    let mut bytes = vec![0; usize::try_from(file.len().expect("a length")).expect("small")];
    file.read_exact_at(&mut bytes, 0).expect("readable");
    let line =
        |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    let hex: String = bytes.chunks(32).map(line).collect();
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/journal-prepared-segment-v1.hex");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&golden, &hex).expect("written");
    }
    let golden = std::fs::read_to_string(&golden).expect("there");
    assert_eq!(hex, golden, "the format changed: that needs a new version");
}
