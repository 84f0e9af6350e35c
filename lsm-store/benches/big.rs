//! Benchmarks a store ten times larger than its memory limit: whether it loads and compacts within the limit, how close
//! random reads come to raw disk speed, and how long the slowest write takes.
//!
//! `cargo bench -p lsm-store --bench big [-- --rows N --value-bytes N --cache-mib N --limit-mib N --dir DIR]`
//!
//! * The work runs in a child process with a limited address space (`RLIMIT_AS`, as set by `ulimit -v`), which aborts
//!   if an allocation exceeds it. Stacks and reserved but unused memory count too, so this is stricter than a limit on
//!   resident memory, whose peak is also printed.
//! * Loading writes every key once, buffered and in random order. Meanwhile a probe thread appends and syncs 4 KiB in
//!   the same directory up to fifty times per second; its slowest sync measures the disk's own latency under this load.
//!   The slowest write may take 100 ms longer than that.
//! * Reading compares verified gets of random existing keys with raw 4 KiB reads at random aligned offsets in the same
//!   tables, the minimum cost of a block read. The two alternate, and the tables are evicted from the page cache before
//!   each round, so both hit the disk. The store has only its block cache of the given size.

#![expect(clippy::print_stdout, reason = "prints its results")]

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lsm_store::bench::{
    Durability, Engine as _, LsmStore, Outcome, Reader as _, Settings, Values, key, pause,
    peak_memory, rest,
};
use lsm_store::rng::SplitMix64;
use lsm_store::vfs::{Advice, RealVfs, Vfs as _};
use rustix::process::{Resource, Rlimit, setrlimit};

const MIB: u64 = 1 << 20;
/// The size of a raw read, which is also the block size.
const READ_BYTES: usize = 4096;
/// The reads per round, and the number of rounds.
const ROUND_READS: u64 = 1000;
const ROUNDS: u64 = 12;
/// The interval between the probe's syncs.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The targets: get throughput relative to raw reads, and the most that a write may exceed the slowest sync by.
const READ_SHARE_MIN: f64 = 0.7;
const PUT_OVER_SYNC_MAX: Duration = Duration::from_millis(100);

fn main() -> Outcome<()> {
    let args = Arguments::from_arguments(std::env::args().skip(1))?;
    if args.child {
        return work(&args);
    }
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let dir = tempfile::Builder::new().prefix("big-").tempdir_in(parent)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--child").args(args.to_arguments()).arg("--dir").arg(dir.path());
    // Use a single malloc arena: glibc reserves 64 MiB of address space for each additional one.
    command.env("MALLOC_ARENA_MAX", "1");
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("the limited process: {status}").into()) }
}

/// Runs the benchmark in the memory-limited child process.
fn work(args: &Arguments) -> Outcome<()> {
    let limit = args.limit_mib * MIB;
    setrlimit(Resource::As, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    let dir = args.dir.clone().ok_or("the child needs --dir")?;
    let values = Values::new(args.value_bytes, 1);
    let settings = Settings {
        cache_bytes: usize::try_from(args.cache_mib * MIB)?,
        memtable_bytes: usize::try_from(args.memtable_mib * MIB)?,
        ..Settings::default()
    };
    let store_dir = dir.join("store");
    fs::create_dir_all(&store_dir)?;
    let mut store = LsmStore::open(&store_dir, &settings)?;

    let (longest_put, worst_sync, took) = load(&store, &values, args.rows, &dir)?;
    println!(
        "loaded     {} rows of {} bytes in {:.1} s, {:.0} rows/s",
        args.rows,
        args.value_bytes,
        took.as_secs_f64(),
        args.rows as f64 / took.as_secs_f64()
    );
    let spare = longest_put.saturating_sub(worst_sync);
    println!(
        "writes     longest put {:.1} ms, the disk's worst sync {:.1} ms: {}",
        longest_put.as_secs_f64() * 1e3,
        worst_sync.as_secs_f64() * 1e3,
        verdict(spare <= PUT_OVER_SYNC_MAX)
    );
    let started = Instant::now();
    store.compact()?;
    rest();
    let took = started.elapsed();
    // Closing the store deletes the files of replaced tables.
    store.close()?;
    let store = LsmStore::open(&store_dir, &settings)?;
    let tables = tables(&store_dir)?;
    let bytes: u64 = tables.iter().map(|(_, len)| len).sum();
    println!(
        "compacted  in {:.1} s: {} tables, {} MiB, {:.1} times the limit of {} MiB and {:.1} times the cache",
        took.as_secs_f64(),
        tables.len(),
        bytes / MIB,
        bytes as f64 / limit as f64,
        args.limit_mib,
        bytes as f64 / (args.cache_mib * MIB) as f64
    );
    let (gets, preads) = compare_reads(&store, &values, args.rows, &tables)?;
    println!(
        "reads      {gets:.0} gets/s, {preads:.0} plain reads/s: {:.0} % of the disk: {}",
        gets / preads * 100.0,
        verdict(gets / preads >= READ_SHARE_MIN)
    );
    let cache = store.store().metrics().cache;
    println!(
        "           {} blocks, {} indexes and {} filters read for {} gets; tables hold {} KiB of indexes and filters",
        cache.data.misses,
        cache.index.misses,
        cache.filter.misses,
        (ROUNDS + 1) * ROUND_READS,
        cache.held_bytes / 1024
    );
    store.close()?;
    println!(
        "memory     peak resident {} MiB of {} MiB allowed: {}",
        peak_memory() / MIB,
        args.limit_mib,
        verdict(peak_memory() <= limit)
    );
    Ok(())
}

fn verdict(good: bool) -> &'static str {
    if good { "reached" } else { "NOT reached" }
}

/// Writes every key once. Returns the slowest write, the slowest concurrent sync, and the total time.
fn load(
    store: &LsmStore,
    values: &Values,
    rows: u64,
    dir: &Path,
) -> Outcome<(Duration, Duration, Duration)> {
    let ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| worst_sync(dir, &ended));
        let mut rng = SplitMix64::new(1);
        let mut value = Vec::with_capacity(values.value_bytes());
        let mut longest = Duration::ZERO;
        let started = Instant::now();
        let mut write = || -> Outcome<()> {
            for place in 0..rows {
                let number = scattered(place, rows);
                value.clear();
                values.append(number, &mut rng, &mut value);
                let before = Instant::now();
                store.put(&key(number), &value, Durability::Buffered)?;
                longest = longest.max(before.elapsed());
            }
            Ok(())
        };
        let written = write();
        let took = started.elapsed();
        ended.store(true, Ordering::Relaxed);
        let worst = probe.join().unwrap_or_else(|_| Err("the probe panicked".into()))?;
        written.map(|()| (longest, worst, took))
    })
}

/// Maps `place` through a pseudorandom permutation of the numbers below `rows`, without the memory of a shuffled list:
/// a Feistel network over the next power of four, with cycle walking.
fn scattered(place: u64, rows: u64) -> u64 {
    let half_bits = (64 - rows.saturating_sub(1).leading_zeros()).div_ceil(2).max(1);
    let mask = (1_u64 << half_bits) - 1;
    let mut number = place;
    loop {
        let (mut left, mut right) = (number >> half_bits, number & mask);
        for round in 0..4 {
            let mixed = SplitMix64::new(right ^ (round << 40)).next_u64() & mask;
            (left, right) = (right, left ^ mixed);
        }
        number = left << half_bits | right;
        if number < rows {
            return number;
        }
    }
}

/// Appends and syncs until `ended` is set, and returns the slowest sync.
fn worst_sync(dir: &Path, ended: &AtomicBool) -> Outcome<Duration> {
    let mut file = OpenOptions::new().create(true).append(true).open(dir.join("probe"))?;
    let mut worst = Duration::ZERO;
    while !ended.load(Ordering::Relaxed) {
        file.write_all(&[7; READ_BYTES])?;
        let before = Instant::now();
        file.sync_data()?;
        worst = worst.max(before.elapsed());
        pause(PROBE_INTERVAL);
    }
    Ok(worst)
}

/// Returns the path and size of every table.
fn tables(dir: &Path) -> Outcome<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let meta = entry.metadata()?;
        if meta.is_dir() {
            found.extend(tables(&entry.path())?);
        } else if entry.path().extension().is_some_and(|ending| ending == "sst") {
            found.push((entry.path(), meta.len()));
        }
    }
    Ok(found)
}

/// Returns the gets per second from the store and the raw block reads per second from its tables.
fn compare_reads(
    store: &LsmStore,
    values: &Values,
    rows: u64,
    tables: &[(PathBuf, u64)],
) -> Outcome<(f64, f64)> {
    let open = |(path, len): &(PathBuf, u64)| Ok((RealVfs.open_read(path)?, *len));
    let files: Vec<_> = tables.iter().map(open).collect::<Outcome<_>>()?;
    let advise = |advice| files.iter().for_each(|(file, len)| file.advise(0, *len, advice));
    // Disable read-ahead, as the store does.
    advise(Advice::Random);
    let blocks: u64 = files.iter().map(|(_, len)| len / READ_BYTES as u64).sum();
    let mut rng = SplitMix64::new(2);
    let mut block = [0; READ_BYTES];
    let (mut getting, mut plain) = (Duration::ZERO, Duration::ZERO);
    // The first round only warms the store's cache with indexes and filters.
    for round in 0..=ROUNDS {
        advise(Advice::DontNeed);
        let mut reader = store.reader(false)?;
        let started = Instant::now();
        for _ in 0..ROUND_READS {
            let number = rng.below(rows);
            let mut read = None;
            reader.get(&key(number), |value| read = values.verified(value))?;
            if read != Some(number) {
                return Err(format!("row {number} is not what was written").into());
            }
        }
        if round > 0 {
            getting += started.elapsed();
        }
        advise(Advice::DontNeed);
        let started = Instant::now();
        for _ in 0..ROUND_READS {
            let mut place = rng.below(blocks);
            for (file, len) in &files {
                let here = len / READ_BYTES as u64;
                if place < here {
                    file.read_exact_at(&mut block, place * READ_BYTES as u64)?;
                    break;
                }
                place -= here;
            }
        }
        if round > 0 {
            plain += started.elapsed();
        }
    }
    let all = (ROUNDS * ROUND_READS) as f64;
    Ok((all / getting.as_secs_f64(), all / plain.as_secs_f64()))
}

/// The command-line arguments.
struct Arguments {
    rows: u64,
    value_bytes: usize,
    cache_mib: u64,
    memtable_mib: u64,
    limit_mib: u64,
    dir: Option<PathBuf>,
    child: bool,
}

impl Arguments {
    fn from_arguments(mut arguments: impl Iterator<Item = String>) -> Outcome<Self> {
        let mut args = Self {
            rows: 3_000_000,
            value_bytes: 1000,
            cache_mib: 48,
            memtable_mib: 16,
            limit_mib: 256,
            dir: None,
            child: false,
        };
        while let Some(argument) = arguments.next() {
            let mut value =
                || arguments.next().ok_or_else(|| format!("{argument} needs a value after it"));
            match argument.as_str() {
                "--rows" => args.rows = value()?.parse()?,
                "--value-bytes" => args.value_bytes = value()?.parse()?,
                "--cache-mib" => args.cache_mib = value()?.parse()?,
                "--memtable-mib" => args.memtable_mib = value()?.parse()?,
                "--limit-mib" => args.limit_mib = value()?.parse()?,
                "--dir" => args.dir = Some(value()?.into()),
                "--child" => args.child = true,
                // Passed by Cargo.
                "--bench" => {}
                other => return Err(format!("{other:?} is no option of this bench").into()),
            }
        }
        Ok(args)
    }

    fn to_arguments(&self) -> Vec<String> {
        let numbers = [
            ("--rows", self.rows),
            ("--value-bytes", self.value_bytes as u64),
            ("--cache-mib", self.cache_mib),
            ("--memtable-mib", self.memtable_mib),
            ("--limit-mib", self.limit_mib),
        ];
        numbers.iter().flat_map(|(name, number)| [(*name).to_owned(), number.to_string()]).collect()
    }
}
