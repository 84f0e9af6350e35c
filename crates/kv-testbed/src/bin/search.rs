//! Runs the search over whole nodes for many seeds, or replays one. Exits with code 1 if a seed fails.
//!
//! Build it with `--profile simulate`: in the release profile, the first failure aborts the program.

use std::{
    collections::BTreeMap,
    process::ExitCode,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use clap::Parser;
use kv_testbed::search::{self, Plan, Report};
use parking_lot::Mutex;

/// A seed normally takes a second. In a loop that never waits, virtual time stands still, so no timeout ends it.
const SLOW: Duration = Duration::from_secs(120);

/// Searches for bugs in whole nodes. `KV_LOG=info` prints their logs.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// First seed
    #[arg(long, visible_alias = "seed", default_value_t = 0)]
    from: u64,
    /// Run each seed twice, and require the same history
    #[arg(long)]
    twice: bool,
    /// Number of threads; defaults to the number of cores
    #[arg(long)]
    jobs: Option<usize>,
}

fn main() -> ExitCode {
    let Arguments { seeds, from, twice, jobs } = Arguments::parse();
    if seeds == 1 {
        println!("{:?}", Plan::draw(from));
    }
    let (queue, counts) = (
        Mutex::new((0..seeds).map(|it| from.wrapping_add(it))),
        Mutex::new(BTreeMap::<_, u64>::new()),
    );
    let (next, failed) = (|| queue.lock().next(), Mutex::new(Vec::new()));
    let work = || {
        while let Some(seed) = next() {
            match run(seed, twice) {
                Some(report) => report
                    .counts
                    .into_iter()
                    .for_each(|(event, count)| *counts.lock().entry(event).or_default() += count),
                None => failed.lock().push(seed),
            }
        }
    };
    let jobs = jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    thread::scope(|scope| (0..jobs.max(1)).for_each(|_| drop(scope.spawn(work))));
    counts.lock().iter().for_each(|(event, count)| println!("{count:>9} {event}"));
    let failed = failed.into_inner();
    println!("seeds={seeds} violations={} {failed:?}", failed.len());
    ExitCode::from(u8::from(!failed.is_empty()))
}

/// Runs a seed on a thread of its own, whose name appears in the message of a panic.
fn run(seed: u64, twice: bool) -> Option<Report> {
    let (running, ended) = mpsc::sync_channel::<()>(0);
    let thread = thread::Builder::new().name(format!("seed {seed}")).spawn(move || {
        let _running = running;
        let report = search::run(seed);
        assert!(!twice || report == search::run(seed), "the second run has another history");
        report
    });
    if ended.recv_timeout(SLOW) == Err(RecvTimeoutError::Timeout) {
        eprintln!("seed {seed} has run for {SLOW:?}, and may be in a livelock");
    }
    thread.expect("a thread starts").join().ok()
}
