//! Runs the cluster simulation for many seeds, or replays one.
//!
//! `simulate --seeds 1000` runs the seeds 0 to 999 on all cores, prints their coverage, and ends with the line `seeds=…
//! violations=… seeds_per_s=…`. A failing seed is minimized, then printed with its violation, the end of its trace and
//! the command that replays it; the exit code is then 1. It is also 1 if many seeds leave a gap in the coverage.
//! `simulate --seed 42 --trace` prints every event of one run.
//!
//! Build it with `--profile simulate`: in the release profile, a panic aborts the program before it can print the seed.

use std::env;
use std::io::{self, Write};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use kv_sim::sim::{
    self, Failure, Options, Report, Sabotage,
    coverage::Coverage,
    decisions::Withheld,
    mutation::{Killer, hunt, hunt_sabotage},
    reduce::reduce,
};

/// How often progress is printed.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The number of seeds from which full coverage is required.
const COVERED_FROM: u64 = 1_000;

/// Runs the seeded simulation of the whole cluster.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1, conflicts_with = "seed")]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    from: u64,
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Withhold these decisions of the seed, as listed in a failure report
    #[arg(long, requires = "seed", default_value_t = Withheld::default())]
    without: Withheld,
    /// Print every event
    #[arg(long, requires = "seed")]
    trace: bool,
    /// List every failing seed, instead of minimizing the first
    #[arg(long)]
    keep_going: bool,
    /// Inject each known bug into the consensus core, and report the seed that detects it
    #[arg(long, conflicts_with_all = ["seed", "seeds", "from"])]
    mutants: bool,
    /// Number of threads; defaults to the number of cores
    #[arg(long)]
    jobs: Option<usize>,
}

type Outcome = (u64, Result<Report, Box<Failure>>);

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic is reported with its seed, unless the build aborts on panic.
    if cfg!(panic = "unwind") {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let done = if arguments.mutants { mutants(&arguments) } else { simulate(&arguments) };
    match done {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        // Stdout is closed, which is not a failure of a seed and cannot be reported.
        Err(_closed) => ExitCode::from(2),
    }
}

/// Returns the number of threads.
fn jobs(arguments: &Arguments) -> usize {
    let cores = || thread::available_parallelism().map_or(1, usize::from);
    arguments.jobs.unwrap_or_else(cores).max(1)
}

/// Tests all known bugs. Returns the number that were not detected.
fn mutants(arguments: &Arguments) -> io::Result<u64> {
    let jobs = jobs(arguments);
    match env::var("MUTANTS") {
        Ok(mutants) => hunt_all(&mutants, jobs),
        Err(_) => start_with_mutants(jobs),
    }
}

/// Builds and runs this program from a copy of the sources with the bugs, which `MUTANTS` lists there.
fn start_with_mutants(jobs: usize) -> io::Result<u64> {
    let run = concat!(env!("CARGO_MANIFEST_DIR"), "/../../raft-core/tests/mutants/run");
    let status = Command::new(run)
        .args([env!("CARGO"), "run", "--profile", "simulate", "-p", "kv-sim"])
        .args(["--", "--mutants", "--jobs", &jobs.to_string()])
        .status()?;
    Ok(u64::from(!status.success()))
}

fn hunt_all(mutants: &str, jobs: usize) -> io::Result<u64> {
    let mutants: Vec<&str> = mutants.split_whitespace().collect();
    let out = &mut io::stdout();
    let mut alive = 0;
    let mut print_result = |name: &str, killer: Killer| {
        alive += u64::from(killer == Killer::Survived);
        writeln!(out, "{name:<30}{killer}")
    };
    for sabotage in Sabotage::RELEASES {
        print_result(&format!("{sabotage:?}"), hunt_sabotage(sabotage, jobs))?;
    }
    for mutant in &mutants {
        print_result(mutant, hunt(mutant, jobs))?;
    }
    let all = mutants.len() + Sabotage::RELEASES.len();
    writeln!(out, "mutants={all} alive={alive}")?;
    Ok(alive)
}

/// Runs the requested seeds. Returns the number of failed seeds, or of coverage gaps.
fn simulate(arguments: &Arguments) -> io::Result<u64> {
    let (first, count) = match arguments.seed {
        Some(seed) => (seed, 1),
        None => (arguments.from, arguments.seeds),
    };
    let options = Options {
        withheld: arguments.without.clone(),
        lines: arguments.trace,
        print: arguments.trace,
        ..Options::default()
    };
    let jobs = jobs(arguments);
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    let end = first.saturating_add(count);
    // One slot per thread, so that a slow reader applies backpressure.
    let (results, received) = mpsc::sync_channel::<Outcome>(jobs);
    thread::scope(|scope| {
        for _ in 0..jobs {
            let results = results.clone();
            scope.spawn(|| work(&next, end, &stop, &options, results));
        }
        drop(results);
        let violations = collect(arguments, count, &options, &received);
        stop.store(true, Ordering::Relaxed);
        // Unblock the threads that are still sending a result.
        drop(received);
        violations
    })
}

fn work(
    next: &AtomicU64,
    end: u64,
    stop: &AtomicBool,
    options: &Options,
    results: mpsc::SyncSender<Outcome>,
) {
    while !stop.load(Ordering::Relaxed) {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end || results.send((seed, sim::run(seed, options))).is_err() {
            break;
        }
    }
}

/// Collects and prints the results of all runs. Returns the number of failures.
fn collect(
    arguments: &Arguments,
    count: u64,
    options: &Options,
    received: &mpsc::Receiver<Outcome>,
) -> io::Result<u64> {
    let out = &mut io::stdout();
    let begin = Instant::now();
    let mut printed = begin;
    let (mut coverage, mut violations) = (Coverage::default(), 0);
    let mut running = Duration::ZERO;
    for (seed, result) in received {
        match result {
            Ok(report) => {
                coverage.add(seed, &report);
                if count == 1 {
                    writeln!(out, "seed {seed}: trace hash {:016x}", report.trace_hash)?;
                }
            }
            Err(failure) => {
                violations += 1;
                running = begin.elapsed();
                print_failure(out, &failure, options, !arguments.keep_going && !arguments.trace)?;
                if !arguments.keep_going {
                    break;
                }
            }
        }
        running = begin.elapsed().max(running);
        if printed.elapsed() >= PROGRESS_EVERY {
            printed = Instant::now();
            let done = coverage.passed + violations;
            writeln!(out, "{done} of {count} seeds, {violations} violations, {running:.0?}")?;
        }
    }
    write!(out, "{coverage}")?;
    let done = coverage.passed + violations;
    let per_second = done as f64 / running.as_secs_f64().max(0.001);
    let gaps = if coverage.passed >= COVERED_FROM { coverage.gaps() } else { Vec::new() };
    for gap in &gaps {
        writeln!(out, "too little happened to prove anything: {gap}")?;
    }
    writeln!(out, "seeds={done} violations={violations} seeds_per_s={per_second:.1}")?;
    Ok(violations + gaps.len() as u64)
}

fn print_failure(
    out: &mut impl Write,
    failure: &Failure,
    options: &Options,
    minimizes: bool,
) -> io::Result<()> {
    if !minimizes {
        return writeln!(out, "seed {} fails: {}\n", failure.seed, failure.what);
    }
    writeln!(out, "seed {} fails: {}; minimizing it", failure.seed, failure.what)?;
    let reduced = reduce(failure, options);
    let [faults, operations, features] = reduced.left;
    writeln!(
        out,
        "after {} runs it needs {faults} faults and tasks, {operations} operations and {features} features\n{}\n",
        reduced.runs, reduced.failure
    )
}
