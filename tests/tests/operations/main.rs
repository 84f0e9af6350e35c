//! The operations test: random sequences of operator actions and faults, on real processes under write load.
//!
//! A run is a [`script`] of [`actions`], drawn from a seed or read from a file. Each action changes the [`world`] and the
//! [`model`], which predicts what the cluster can do next. The [`checks`] compare the two after every step. At the end,
//! the faults are lifted, and the manual's [`procedures`] repair whatever the cluster cannot repair by itself.
//!
//! | variable | meaning |
//! |---|---|
//! | `OPERATIONS_SEEDS` | the seeds to run: `100` for the first hundred, or a range such as `42..43` |
//! | `OPERATIONS_SCRIPT` | a script to run instead |
//! | `OPERATIONS_JOBS` | the number of concurrent runs; two per core by default |
//! | `OPERATIONS_OLD`, `OPERATIONS_NEW` | directories with `kv-server` and `kvctl`, instead of the last release and this build |

mod actions;
mod advice;
mod bucket;
mod checks;
mod deployment;
mod disk;
mod history;
mod leases;
mod ledger;
mod load;
mod machine;
mod model;
mod outcome;
mod procedures;
mod promise;
mod run;
mod script;
mod security;
mod world;

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write as _},
    ops::Range,
    path::Path,
    thread,
};

use parking_lot::Mutex;

use crate::{
    run::{Environment, Report},
    script::Script,
};

/// The seeds that run by default, along with the scripts of earlier bugs in `scripts/`.
const DEFAULT_SEEDS: [u64; 4] = [0, 4, 8, 14];
/// The number of seeds from which every action must have run.
const COVERED_FROM: usize = 100;

#[test]
#[ignore = "needs release 0.7.0, etcd, MinIO, a C compiler, libfaketime and permission to mount"]
fn cluster_survives_random_operations() {
    let environment = Environment::detect();
    let reports = run_all(&environment, scripts());
    let mut counts: BTreeMap<&str, usize> =
        actions::ACTIONS.iter().map(|it| (it.name, 0)).collect();
    for line in reports.iter().flat_map(|report| &report.script) {
        let name = line.split(' ').next().unwrap_or_default();
        *counts.entry(name).or_default() += 1;
    }
    let failed: Vec<&str> =
        reports.iter().filter(|it| it.failure.is_some()).map(|it| it.name.as_str()).collect();
    let slowest = reports.iter().map(|it| it.slowest).max().unwrap_or_default();
    print(&format!("steps: {counts:?}"));
    print(&format!("runs={} failed={} slowest={slowest:.1?}", reports.len(), failed.len()));
    assert!(failed.is_empty(), "failed: {failed:?}");
    counts.retain(|_, count| *count == 0);
    assert!(reports.len() < COVERED_FROM || counts.is_empty(), "never ran: {counts:?}");
}

/// Returns the scripts that the variables select, with their names.
fn scripts() -> Vec<(String, Script)> {
    let random = |seed| (format!("seed-{seed}"), Script::random(seed));
    if let Some(path) = env::var_os("OPERATIONS_SCRIPT") {
        return vec![read_script(path.as_ref())];
    }
    let Ok(text) = env::var("OPERATIONS_SEEDS") else {
        let saved = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operations/scripts");
        let saved = fs::read_dir(saved).unwrap().map(|entry| read_script(&entry.unwrap().path()));
        return DEFAULT_SEEDS.into_iter().map(random).chain(saved).collect();
    };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    let number = |it: &str| it.parse().expect("OPERATIONS_SEEDS is COUNT or FIRST..END");
    let seeds: Range<u64> = number(first)..number(end);
    assert!(!seeds.is_empty(), "OPERATIONS_SEEDS selects no seed");
    seeds.map(random).collect()
}

fn read_script(path: &Path) -> (String, Script) {
    let text = fs::read_to_string(path).unwrap_or_else(|it| panic!("{}: {it}", path.display()));
    (path.file_name().unwrap().to_string_lossy().into_owned(), Script::parse(&text))
}

fn run_all(environment: &Environment, scripts: Vec<(String, Script)>) -> Vec<Report> {
    // A run mostly waits, but with more, slow cores miss the timeouts between nodes.
    let jobs = env::var("OPERATIONS_JOBS").map_or_else(
        |_| 2 * thread::available_parallelism().map_or(1, usize::from),
        |jobs| jobs.parse().expect("OPERATIONS_JOBS is a number"),
    );
    let (queue, reports) = (Mutex::new(scripts.into_iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().next();
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some((name, script)) = next() {
                    let report = run::run(environment, name, script);
                    print(&report.to_string());
                    reports.lock().push(report);
                }
            });
        }
    });
    reports.into_inner()
}

/// Prints a line at once. The test harness would hold back `eprintln!` until the last seed has finished.
fn print(line: &str) {
    drop(io::stderr().write_all(format!("{line}\n").as_bytes()));
}
