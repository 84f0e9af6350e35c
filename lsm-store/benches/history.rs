//! Measures the cost of old versions for current and historical reads, in thread CPU time per read.
//!
//! `cargo bench -p lsm-store --bench history`. `KEYS` keys (50,000) with 256-byte values are written once, then
//! overwritten at random until they average the row's number of versions (1 to 100, or `VERSIONS`), all retained. The
//! store is then reopened and read at random positions: single keys, and ranges of a hundred. The second half of each
//! row reads at the midpoint of the history.

#![expect(clippy::print_stdout, reason = "prints its results")]

mod common;

use std::error::Error;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use common::{cpu_time, key};
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::RealVfs;
use lsm_store::{
    Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, SequenceNumber, Store,
    View,
};

const DATA: PartitionId = PartitionId(0);
const VERSIONS: [u64; 4] = [1, 3, 10, 100];
const RANGE_KEYS: u64 = 100;
const RANGES: u32 = 5_000;
const GETS: u32 = 200_000;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let keys = std::env::var("KEYS").ok().and_then(|k| k.parse().ok()).unwrap_or(50_000);
    println!(
        "versions   present: get   range of {RANGE_KEYS}   past: get   range of {RANGE_KEYS}   (µs)"
    );
    let only = std::env::var("VERSIONS").ok().and_then(|v| v.parse().ok());
    for versions in only.map_or(VERSIONS.to_vec(), |only| vec![only]) {
        let dir = tempfile::Builder::new().prefix("lsm-store-history-").tempdir()?;
        write(dir.path(), keys, versions)?;
        let store = open(dir.path())?;
        let now = store.view();
        let (get, range) = (gets(&now, keys)?, ranges(&now, keys)?);
        let half = store.last_sequence(DATA).0.div_ceil(2).max(keys);
        let past = store.view_at(DATA, SequenceNumber(half))?;
        let (past_get, past_range) = (gets(&past, keys)?, ranges(&past, keys)?);
        println!("{versions:>8} {get:>14.2} {range:>14.1} {past_get:>11.2} {past_range:>14.1}");
        store.close()?;
    }
    Ok(())
}

/// Opens the store with a server's settings.
fn open(dir: &Path) -> Outcome<Store> {
    let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
    let options =
        Options { memtable_bytes: 64 << 20, cache_bytes: 128 << 20, ..Options::new(1, partitions) };
    Ok(Store::open(Arc::new(RealVfs::new()), dir, options, Executor::Inline)?)
}

fn write(dir: &Path, keys: u64, versions: u64) -> Outcome<()> {
    let store = open(dir)?;
    let mut rng = SplitMix64::new(versions);
    for sequence in 1..=keys * versions {
        let key = key(if sequence <= keys { sequence - 1 } else { rng.below(keys) });
        let value = [sequence.to_le_bytes(); 32].concat();
        let mut run = store.begin_run(Position { index: sequence, term: 1, extra: vec![] })?;
        run.apply(DATA, SequenceNumber(sequence), &[Op::Put { key: &key, value: &value }])?;
        run.publish()?;
    }
    store.flush()?;
    Ok(store.close()?)
}

/// Returns the microseconds per read with a warm cache.
fn time_reads(times: u32, mut read: impl FnMut(&mut SplitMix64) -> Outcome<()>) -> Outcome<f64> {
    let mut rng = SplitMix64::new(7);
    for _ in 0..times {
        read(&mut rng)?;
    }
    let from = cpu_time();
    for _ in 0..times {
        read(&mut rng)?;
    }
    Ok((cpu_time() - from).as_secs_f64() * 1e6 / f64::from(times))
}

fn gets(view: &View, keys: u64) -> Outcome<f64> {
    time_reads(GETS, |rng| {
        let found = view.get(DATA, &key(rng.below(keys)))?.ok_or("a key is missing")?;
        if found.sequence > view.sequence(DATA) { Err("a newer version")? } else { Ok(()) }
    })
}

fn ranges(view: &View, keys: u64) -> Outcome<f64> {
    time_reads(RANGES, |rng| {
        let from = key(rng.below(keys - RANGE_KEYS));
        let mut iter = view.iter(DATA, Bound::Included(&from), Bound::Unbounded)?;
        for _ in 0..RANGE_KEYS {
            if !iter.next()? || iter.value_bytes().len() != 256 {
                Err("a key is missing")?;
            }
        }
        Ok(())
    })
}
