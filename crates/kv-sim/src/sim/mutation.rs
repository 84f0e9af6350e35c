//! Mutation testing: runs the simulation with known bugs, and reports the seed that detects each.
//!
//! [`Sabotage::RELEASES`] has the upgrade bugs. The consensus bugs are in a patch, which `raft-core/tests/mutants/run`
//! applies to a copy of the sources. Built there, this program runs itself once per bug, with the bug's name in the
//! environment.
//!
//! Seeds are run until one fails that passes without the bug. Bugs that no seed detects are left to the core's own
//! tests.

use std::env;
use std::fmt;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::{Options, Sabotage, run};

/// The maximum number of seeds per bug.
pub const SEEDS_MAX: u64 = 1_000;

/// The test that detected a bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Killer {
    /// A seed of the simulation.
    Seed {
        /// The seed.
        seed: u64,
        /// The violation.
        what: String,
    },
    /// Tests of the core.
    Tests(Vec<String>),
    /// The bug was not detected.
    Survived,
}

impl fmt::Display for Killer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Seed { seed, what } => {
                let what = what.lines().next().unwrap_or_default();
                write!(f, "killed by seed {seed}, after {} seeds: {what:.100}", seed + 1)
            }
            Self::Tests(names) => {
                write!(
                    f,
                    "killed by {} tests of raft-core, after {SEEDS_MAX} seeds: ",
                    names.len()
                )?;
                f.write_str(&names[..names.len().min(3)].join(", "))
            }
            Self::Survived => {
                write!(f, "NOT killed, after {SEEDS_MAX} seeds and the tests of raft-core")
            }
        }
    }
}

/// Finds the seed or the tests that detect a consensus bug, on `jobs` threads.
///
/// # Panics
/// If this program or cargo cannot be started.
#[must_use]
pub fn hunt(mutant: &str, jobs: usize) -> Killer {
    if let Some(killer) = killing_seed(|from| failure_with(mutant, from, jobs)) {
        return killer;
    }
    let (mut names, failing_anyway) = (failing_tests(Some(mutant)), failing_tests(None));
    names.retain(|name| !failing_anyway.contains(name));
    if names.is_empty() { Killer::Survived } else { Killer::Tests(names) }
}

/// Finds the seed that detects an upgrade bug.
#[must_use]
pub fn hunt_sabotage(sabotage: Sabotage, jobs: usize) -> Killer {
    let options = Options { sabotage, ..Options::default() };
    killing_seed(|from| first_failure(&options, from, jobs)).unwrap_or(Killer::Survived)
}

/// Returns the first seed that fails only with the bug. `failure` finds the next failing seed from a given one.
fn killing_seed(failure: impl Fn(u64) -> Option<(u64, String)>) -> Option<Killer> {
    let mut from = 0;
    while let Some((seed, what)) = failure(from) {
        if run(seed, &Options::default()).is_ok() {
            return Some(Killer::Seed { seed, what });
        }
        from = seed + 1;
    }
    None
}

/// Finds a failing seed from `from` on, in a child process with `mutant` active.
fn failure_with(mutant: &str, from: u64, jobs: usize) -> Option<(u64, String)> {
    let program = env::current_exe().expect("a program has a path");
    let mut simulation = Command::new(program)
        .args(["--from", &from.to_string(), "--seeds", &(SEEDS_MAX - from).to_string()])
        .args(["--jobs", &jobs.to_string()])
        .env("MUTANT", mutant)
        .stdout(Stdio::piped())
        .spawn()
        .expect("this program starts once more");
    let lines = BufReader::new(simulation.stdout.take().expect("it is piped")).lines();
    let failure = lines.map_while(Result::ok).find_map(|line| {
        let (seed, what) = line.strip_prefix("seed ")?.split_once(" fails: ")?;
        Some((seed.parse().ok()?, what.to_owned()))
    });
    // One failure is enough; the child would go on to minimize it.
    simulation.kill().expect("it is this program's own");
    simulation.wait().expect("it has ended");
    failure
}

/// Returns the lowest failing seed from `from` on.
fn first_failure(options: &Options, from: u64, jobs: usize) -> Option<(u64, String)> {
    let (next, lowest) = (AtomicU64::new(from), AtomicU64::new(u64::MAX));
    let work = || {
        let mut first: Option<(u64, String)> = None;
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= SEEDS_MAX || seed > lowest.load(Ordering::Relaxed) {
                return first;
            }
            if let Err(failure) = run(seed, options) {
                lowest.fetch_min(seed, Ordering::Relaxed);
                if first.as_ref().is_none_or(|(found, _)| *found > seed) {
                    first = Some((seed, failure.what));
                }
            }
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let results = threads.into_iter().filter_map(|thread| thread.join().ok().flatten());
        results.min_by_key(|(seed, _)| *seed)
    })
}

/// Returns the core's tests that fail with `mutant` active.
fn failing_tests(mutant: Option<&str>) -> Vec<String> {
    let output = Command::new(env!("CARGO"))
        .args(["test", "-p", "raft-core", "--test", "rules"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .envs(mutant.map(|name| ("MUTANT", name)))
        .stderr(Stdio::null())
        .output()
        .expect("cargo starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let failed = text
        .lines()
        .filter_map(|line| line.strip_circumfix("test ", " ... FAILED").map(str::to_owned));
    failed.collect()
}
