//! Runs a few soak cycles: kill a process with a store under load, then check the store. The `soak` example runs them
//! for any duration.

#[path = "../../examples/soak/cycle.rs"]
mod cycle;

use std::path::Path;
use std::process::Command;

use cycle::{Soak, child};

/// The environment variables that pass the store's directory and a seed to the child process.
const DIR: &str = "LSM_STORE_SOAK_CHILD_DIR";
const SEED: &str = "LSM_STORE_SOAK_CHILD_SEED";

/// The entry point of the child process. Does nothing unless [`DIR`] is set.
#[test]
fn child_process() {
    let Some(dir) = std::env::var_os(DIR) else { return };
    let seed = std::env::var(SEED).expect("set with the directory").parse().expect("a number");
    child(Path::new(&dir), seed);
    unreachable!("ends by being killed");
}

#[test]
fn acknowledged_writes_survive_kills() {
    let dir = tempfile::tempdir().expect("a directory");
    let program = std::env::current_exe().expect("this test");
    let start = |dir: &Path, seed: u64| {
        let mut command = Command::new(&program);
        command.args(["--exact", "soak::child_process", "--nocapture"]);
        command.env(DIR, dir).env(SEED, seed.to_string());
        command
    };
    let mut soak = Soak::new(dir.path().to_owned(), 1);
    for _ in 0..5 {
        println!("{}", soak.cycle(&start));
    }
    println!("{}", soak.summary());
    assert!(soak.batches() > 100, "there was a load: {}", soak.batches());
}
