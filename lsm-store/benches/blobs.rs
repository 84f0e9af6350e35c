//! Compares values in tables with values in blob files, on a workload like that of Kubernetes. Times are thread CPU time.
//!
//! `cargo bench -p lsm-store --bench blobs`. `KEYS` objects (30,000) of `BYTES` bytes (4096) of compressible text are
//! written once and updated three times on average. Then follow 120,000 writes of 500 bytes to 1,000 other keys and a few
//! more updates, so that the reads also meet memtables. Finally the history of the objects is discarded.

#![expect(clippy::print_stdout, reason = "prints its results")]

mod common;

use std::error::Error;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use common::{cpu_time, key};
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::RealVfs;
use lsm_store::{
    Executor, FillCache, IterOptions, Keep, Op, Options, PartitionId, PartitionOptions, Position,
    Separation, SequenceNumber, Store,
};

const DATA: PartitionId = PartitionId(0);
const OBJECTS: &[u8] = b"/registry/pods/";
const AFTER_OBJECTS: &[u8] = b"/registry/pods0";
const HEARTBEATS: &[u8] = b"/registry/leases/";

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let setting =
        |name, default| std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default);
    let (keys, bytes) = (setting("KEYS", 30_000_u64), usize::try_from(setting("BYTES", 4096))?);
    for separation in [None, Some(Separation::new(1024, 41))] {
        println!("{separation:?}");
        let dir = tempfile::Builder::new().prefix("lsm-store-blobs-").tempdir()?;
        let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
        let (vfs, options) = (Arc::new(RealVfs::new()), Options::new(1, partitions));
        let store = Store::open(vfs, dir.path(), options, Executor::Inline)?;
        separation.map_or(Ok(()), |separation| store.separate_values(separation))?;
        measure(&store, keys, bytes)?;
        store.close()?;
    }
    Ok(())
}

fn measure(store: &Store, keys: u64, bytes: usize) -> Outcome<()> {
    let mut rng = SplitMix64::new(1);
    let objects: Vec<Vec<u8>> = (0..2000).map(|_| object(&mut rng, bytes)).collect();
    let mut write = |prefix: &[u8], n: Option<u64>, among: u64, len: usize| -> Outcome<()> {
        let n = n.unwrap_or_else(|| rng.below(among));
        let index = store.visible_position().index + 1;
        let object = &objects[usize::try_from(rng.below(2000))?];
        let put = Op::Put { key: &name(prefix, n), value: object.get(..len).unwrap_or(object) };
        let mut run = store.begin_run(Position { index, ..Position::default() })?;
        run.apply(DATA, SequenceNumber(index), &[put])?;
        Ok(run.publish()?)
    };
    timed("write", 1, || {
        (0..4 * keys).try_for_each(|n| write(OBJECTS, (n < keys).then_some(n), keys, bytes))?;
        (0..120_000).try_for_each(|_| write(HEARTBEATS, None, 1000, 500))?;
        (0..keys / 4).try_for_each(|_| write(OBJECTS, None, keys, bytes))
    })?;
    sizes(store);
    timed("count, first", 1, || scan(store, keys, FillCache::WhileRoom, false))?;
    timed("count", 10, || scan(store, keys, FillCache::WhileRoom, false))?;
    timed("list, uncached", 3, || scan(store, keys, FillCache::Never, true))?;
    timed("list, first", 1, || scan(store, keys, FillCache::WhileRoom, true))?;
    timed("list", 3, || scan(store, keys, FillCache::WhileRoom, true))?;
    timed("get each", 3, || {
        (0..keys).try_for_each(|n| Ok(store.get(DATA, &name(OBJECTS, n)).map(drop)?))
    })?;
    timed("reclaim", 1, || {
        store.set_floor(DATA, SequenceNumber(4 * keys))?;
        store.flush()?;
        Ok(store.reclaim(33, || false)?)
    })?;
    sizes(store);
    Ok(())
}

fn name(prefix: &[u8], n: u64) -> Vec<u8> {
    [prefix, &key(n.wrapping_mul(2_654_435_761) % (1 << 32))].concat()
}

/// Returns repeated field names between unique ids.
fn object(rng: &mut SplitMix64, bytes: usize) -> Vec<u8> {
    const FIELDS: [&str; 5] = [
        "containerStatuses",
        "terminationMessagePolicy",
        "lastTransitionTime",
        "ownerReferences",
        "volumeMounts",
    ];
    let record = || {
        let [outer, inner] = [(); 2].map(|()| FIELDS[usize::try_from(rng.below(5)).unwrap_or(0)]);
        format!(r#""f:{outer}":{{".":{{}},"f:{inner}":{{}},"uid":"{:016x}"}},"#, rng.next_u64())
    };
    std::iter::repeat_with(record).flat_map(String::into_bytes).take(bytes).collect()
}

fn scan(store: &Store, keys: u64, fill: FillCache, with_values: bool) -> Outcome<()> {
    let options = IterOptions::default().fill_cache(fill);
    let iter = store.view().iter_with(DATA, Included(OBJECTS), Excluded(AFTER_OBJECTS), options)?;
    let (mut iter, mut count) = (iter.lazy(), 0);
    while iter.next()? {
        count += 1;
        if with_values {
            std::hint::black_box(iter.load()?);
        }
    }
    if count == keys { Ok(()) } else { Err(format!("{count} of {keys} keys").into()) }
}

fn timed(what: &str, times: u32, mut work: impl FnMut() -> Outcome<()>) -> Outcome<()> {
    let start = cpu_time();
    (0..times).try_for_each(|_| work())?;
    println!("  {what:<16}{:>9.1} ms", ((cpu_time() - start) / times).as_secs_f64() * 1e3);
    Ok(())
}

fn sizes(store: &Store) {
    let (metrics, size) = (store.metrics(), store.size());
    let written = (metrics.flush_bytes + metrics.compaction_bytes_written) / 1_000_000;
    let (on_disk, in_blobs) = (size.tables / 1_000_000, metrics.blobs.bytes / 1_000_000);
    println!(
        "  {written} MB written so far, {on_disk} MB on disk, of which {in_blobs} MB in blob files"
    );
}
