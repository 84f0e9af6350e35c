//! Measures the cost of many tables for opening a store, editing its manifest, and the first read after an edit.
//!
//! `cargo bench -p lsm-store --bench tables`. Creates `TABLES` tables (10,000) of a few rows each in the temporary
//! directory. All times except opening are thread CPU time. A run with ten tables provides the baseline.

#![expect(clippy::print_stdout, reason = "prints its results")]

mod common;

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::{cpu_time, key};
use lsm_store::vfs::RealVfs;
use lsm_store::{
    Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, SequenceNumber, Store,
};

const DATA: PartitionId = PartitionId(0);
/// The number of rows that fit in a 4 KiB table.
const ROWS_PER_TABLE: u64 = 71;
const EDITS: u32 = 50;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let tables = std::env::var("TABLES").ok().and_then(|k| k.parse().ok()).unwrap_or(10_000);
    for tables in [10, tables] {
        let dir = std::env::temp_dir().join(format!("lsm-store-tables-{}", std::process::id()));
        let measured = measure(&dir, tables);
        std::fs::remove_dir_all(&dir)?;
        measured?;
    }
    Ok(())
}

fn open(dir: &Path, executor: Executor) -> lsm_store::Result<Store> {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::NewestOnly }];
    let options = Options {
        memtable_bytes: 1 << 30,
        table_bytes: 4096,
        // Nothing is compacted while edits are measured.
        l0_trigger: 1000,
        l0_stop: 2000,
        ..Options::new(1, partitions)
    };
    Store::open(Arc::new(RealVfs::new()), dir, options, executor)
}

fn measure(dir: &Path, tables: u64) -> Outcome<()> {
    let store = open(dir, Executor::Inline)?;
    let rows = tables * ROWS_PER_TABLE;
    for n in 0..rows {
        put(&store, n)?;
    }
    let from = cpu_time();
    store.flush()?;
    let flushed = cpu_time();
    store.compact_all()?;
    let (flush, compact) = (flushed - from, cpu_time() - flushed);
    let found: usize =
        store.metrics().partitions.iter().flat_map(|p| &p.levels).map(|l| l.tables).sum();
    store.close()?;
    println!("{found} tables");
    println!("  made       {flush:>10.1?}, moved down in {compact:.1?}");

    for executor in [Executor::Threads, Executor::Inline] {
        let from = Instant::now();
        let store = open(dir, executor)?;
        println!("  open       {:>10.1?} ({executor:?})", from.elapsed());
        store.close()?;
    }
    let store = open(dir, Executor::Inline)?;

    let [mut edit, mut first, mut second] = [Duration::ZERO; 3];
    for n in 0..EDITS {
        let at = rows / u64::from(EDITS) * u64::from(n);
        put(&store, at)?;
        let start = cpu_time();
        store.flush()?;
        let flushed = cpu_time();
        assert!(store.get(DATA, &key(rows - 1 - at))?.is_some(), "a row of an older table");
        let read = cpu_time();
        assert!(store.get(DATA, &key(rows - 1 - at))?.is_some(), "again");
        edit += flushed - start;
        first += read - flushed;
        second += cpu_time() - read;
    }
    println!("  flush of a row {:>10.1?}", edit / EDITS);
    println!("  read after it  {:>10.1?}, again {:.1?}", first / EDITS, second / EDITS);

    let start = cpu_time();
    store.compact(DATA, std::ops::Bound::Unbounded, std::ops::Bound::Excluded(&key(10)))?;
    println!("  a small merge  {:>10.1?}", cpu_time() - start);
    store.close()?;
    Ok(())
}

fn put(store: &Store, n: u64) -> Outcome<()> {
    let index = store.visible_position().index + 1;
    let mut run = store.begin_run(Position { index, term: 1, extra: vec![] })?;
    run.apply(DATA, SequenceNumber(index), &[Op::Put { key: &key(n), value: &[b'v'; 90] }])?;
    run.publish()?;
    Ok(())
}
