//! Point reads: memory use, block sharing, and behaviour under corruption.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::vfs::{MemVfs, RealVfs, Vfs};
use lsm_store::{
    Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, Result, SequenceNumber,
    Store,
};

const DATA: PartitionId = PartitionId(0);

fn options() -> Options {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::NewestOnly }];
    let defaults = Options::new(5, partitions);
    Options {
        block_bytes: 256,
        index_partition_bytes: 256,
        table_bytes: 64 * 1024,
        memtable_bytes: 1 << 30,
        ..defaults
    }
}

fn open(vfs: &MemVfs, options: Options) -> Result<Store> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    Store::open(vfs, Path::new("/db"), options, Executor::Inline)
}

fn key(n: u64) -> Vec<u8> {
    format!("key/{n:06}").into_bytes()
}

fn value(n: u64, round: u64) -> Vec<u8> {
    [n.to_le_bytes(), round.to_le_bytes()].concat()
}

/// Puts the keys `0..keys` as one run and flushes.
fn fill(store: &Store, keys: u64, round: u64) {
    let index = store.visible_position().index + 1;
    let mut run = store.begin_run(Position { index, term: 1, extra: vec![] }).expect("begins");
    let pairs: Vec<_> = (0..keys).map(|n| (key(n), value(n, round))).collect();
    let ops: Vec<_> = pairs.iter().map(|(key, value)| Op::Put { key, value }).collect();
    run.apply(DATA, SequenceNumber(round), &ops).expect("applies");
    run.publish().expect("publishes");
    store.flush().expect("flushes");
}

fn check(store: &Store, keys: u64, round: u64) {
    for n in 0..keys {
        let found = store.get(DATA, &key(n)).expect("reads").expect("there");
        assert_eq!(found.value, value(n, round), "key {n}");
    }
}

#[test]
fn read_memory_stays_within_the_cache_size() {
    const KEYS: u64 = 20_000;
    let cache_bytes = 48 * 1024;
    let vfs = MemVfs::new(1);
    let store = open(&vfs, Options { cache_bytes, ..options() }).expect("opens");
    fill(&store, KEYS, 1);
    let within = |when: &str| {
        let cache = store.metrics().cache;
        assert!(cache.held_bytes <= cache_bytes as u64 / 2, "{when}: {cache:?}");
        // Each cache shard rounds its share up.
        assert!(cache.bytes() <= cache_bytes as u64 + 64, "{when}: {cache:?}");
        cache
    };
    check(&store, KEYS, 1);
    let cache = within("everything read once");
    // The filters for 20,000 keys alone take 25,000 bytes, and the indexes more.
    assert!(cache.held_bytes > cache_bytes as u64 / 4, "tables pin up to their budget: {cache:?}");
    assert!(cache.index.misses + cache.filter.misses > 100, "the rest is cached: {cache:?}");
    check(&store, KEYS, 1);
    let again = within("and again");
    let missed =
        again.index.misses + again.filter.misses - cache.index.misses - cache.filter.misses;
    assert!(missed > 100, "pinning is limited: {missed} misses");
    // Replacing all tables releases the memory that they held.
    for round in 2..=options().l0_trigger as u64 + 1 {
        fill(&store, KEYS, round);
    }
    store.compact_all().expect("compacts");
    assert!(store.metrics().compactions >= 1, "everything was compacted");
    assert_eq!(within("tables replaced").held_bytes, 0, "new tables hold nothing before a read");
    check(&store, KEYS, options().l0_trigger as u64 + 1);
    assert!(within("read").held_bytes > cache_bytes as u64 / 4, "new tables hold their own");
}

#[test]
fn table_pins_its_index_and_filter() {
    let store = open(&MemVfs::new(1), options()).expect("opens");
    fill(&store, 1000, 1);
    check(&store, 1000, 1);
    let before = store.metrics().cache;
    check(&store, 1000, 1);
    let after = store.metrics().cache;
    assert_eq!((after.index, after.filter), (before.index, before.filter), "held by the table");
    assert_eq!(after.data.hits, before.data.hits + 1000, "every read counted");
    assert_eq!(after.data.misses, before.data.misses, "everything cached");
}

#[test]
fn hot_block_stays_cached() {
    const KEYS: u64 = 20_000;
    let store = open(&MemVfs::new(1), Options { cache_bytes: 64 * 1024, ..options() });
    let store = store.expect("opens");
    fill(&store, KEYS, 1);
    let blocks_read = |n: u64| {
        let (found, counts) = lsm_store::perf::measure(|| store.get(DATA, &key(n)));
        assert_eq!(found.expect("reads").expect("there").value, value(n, 1), "key {n}");
        counts.blocks_read
    };
    let in_use = KEYS / 2;
    for _ in 0..3 {
        blocks_read(in_use);
    }
    let (mut again, mut others) = (0, 0);
    // Read far more data than the cache holds.
    for n in (0..10).flat_map(|pass| (pass..KEYS).step_by(10)) {
        others += blocks_read(n);
        again += blocks_read(in_use);
    }
    assert!(others > 10_000, "the cache turned over: {others} blocks read");
    assert_eq!(again, 0, "blocks read again for a key that is looked up all the time");
}

#[test]
fn multi_get_matches_get_and_shares_blocks() {
    const KEYS: u64 = 500;
    let store = open(&MemVfs::new(1), options()).expect("opens");
    fill(&store, KEYS, 1);
    // Add newer versions and deletes in the memtable.
    let mut run = store.begin_run(Position { index: 2, term: 1, extra: vec![] }).expect("begins");
    for n in (0..KEYS).step_by(7) {
        let (key, value) = (key(n), value(n, 2));
        let op = if n % 2 == 0 {
            Op::Delete { key: &key }
        } else {
            Op::Put { key: &key, value: &value }
        };
        run.apply(DATA, SequenceNumber(n + 2), &[op]).expect("applies");
    }
    run.publish().expect("publishes");
    let view = store.view();
    // Unordered, with missing and duplicate keys.
    let keys: Vec<Vec<u8>> = (0..2 * KEYS).map(|n| key(n * 367 % (KEYS + 50))).collect();
    let slices: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let alone: Vec<_> = slices.iter().map(|key| view.get(DATA, key).expect("reads")).collect();
    let before = store.metrics().cache.data;
    let together = view.multi_get(DATA, &slices).expect("reads");
    assert_eq!(together, alone, "one by one, and together");
    assert!(together.iter().any(Option::is_none) && together.iter().any(Option::is_some), "both");
    let after = store.metrics().cache.data;
    let lookups = after.hits + after.misses - before.hits - before.misses;
    // A 256-byte block holds more than four of these entries.
    assert!(lookups < KEYS / 4, "{lookups} blocks looked up for {} keys", slices.len());
}

#[test]
fn multi_get_prefetches_only_after_a_miss() {
    const KEYS: u64 = 2000;
    let vfs = MemVfs::new(1);
    let store = open(&vfs, options()).expect("opens");
    fill(&store, KEYS, 1);
    // Each key is in a different block, and the first half is also in the memtable.
    let keys: Vec<Vec<u8>> = (0..KEYS).step_by(20).map(key).collect();
    let slices: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let mut run = store.begin_run(Position { index: 2, term: 1, extra: vec![] }).expect("begins");
    let deletes: Vec<_> = keys.iter().take(keys.len() / 2).map(|key| Op::Delete { key }).collect();
    run.apply(DATA, SequenceNumber(2), &deletes).expect("applies");
    run.publish().expect("publishes");
    let announced = || {
        let before = vfs.announced_reads();
        let found = store.view().multi_get(DATA, &slices).expect("reads");
        assert_eq!(found.iter().flatten().count(), keys.len() / 2, "those that are there");
        vfs.announced_reads() - before
    };
    let first = announced();
    assert!((40..=50).contains(&first), "one waits, all others are announced once: {first}");
    assert_eq!(announced(), 0, "all of it is in memory");
}

#[test]
fn multi_get_does_not_prefetch_from_the_page_cache() {
    const KEYS: u64 = 2000;
    let dir = tempfile::tempdir().expect("a directory");
    let store =
        Store::open(Arc::new(RealVfs), dir.path(), options(), Executor::Inline).expect("opens");
    fill(&store, KEYS, 1);
    let tables = RealVfs.list(&dir.path().join("sst")).expect("lists");
    let [table] = tables.as_slice() else { panic!("one table: {tables:?}") };
    std::fs::read(table).expect("fills the page cache");
    // tmpfs and macOS cannot tell whether a read would wait.
    let can_tell = RealVfs.open_read(table).expect("opens").read_cached_at(&mut [0], 0).is_ok();

    let keys: Vec<Vec<u8>> = (0..KEYS).step_by(20).map(key).collect();
    let slices: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let (found, cost) = lsm_store::perf::measure(|| store.view().multi_get(DATA, &slices));
    assert_eq!(found.expect("reads").iter().flatten().count(), keys.len());
    assert!(cost.blocks_read >= keys.len() as u64, "no block was in the block cache: {cost:?}");
    // A prefetch searches the table a second time.
    assert_eq!(cost.filters == keys.len() as u64, can_tell, "{cost:?}");
}

#[test]
fn bit_flip_never_yields_a_wrong_lookup() {
    const KEYS: u64 = 30;
    let good = MemVfs::new(1);
    let small = Options { index_partition_bytes: 32, ..options() };
    let store = open(&good, small.clone()).expect("opens");
    fill(&store, KEYS, 1);
    store.close().expect("closes");
    let tables: Vec<PathBuf> = good.list(Path::new("/db/sst")).expect("lists");
    let [table] = tables.as_slice() else { panic!("one table: {tables:?}") };
    let len = good.content(table).expect("there").len() as u64;
    for cache_bytes in [0, 1 << 20] {
        // Flip a different bit in each byte.
        for bit in (0..len).map(|byte| byte * 8 + byte % 8) {
            let vfs = good.fork();
            vfs.flip(table, bit / 8, 1 << (bit % 8)).expect("flips");
            let context = format!("bit {bit} of {len} bytes, cache of {cache_bytes} bytes");
            let options = Options { cache_bytes, ..small.clone() };
            let store = open(&vfs, options).expect("opens, if need be without the table");
            let mut errors = 0;
            // The second pass reads from memory.
            for n in (0..KEYS).chain(0..KEYS) {
                match store.get(DATA, &key(n)) {
                    Ok(found) => {
                        let found = found.map(|f| f.value.to_vec());
                        assert_eq!(found, Some(value(n, 1)), "{context}: key {n}");
                    }
                    Err(_) => errors += 1,
                }
            }
            assert!(errors > 0, "{context}: every byte is read by some lookup");
        }
    }
}
