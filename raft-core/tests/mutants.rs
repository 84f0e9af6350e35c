//! Mutation testing: for each known bug in `mutants/mutants.patch`, at least one test must fail.
//!
//! `mutants/run` applies the patch to a copy of the sources and runs the tests there.

use std::{
    env,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
};

/// The environment variable that names the active mutant.
const ACTIVE: &str = "MUTANT";

/// The environment variable that lists all mutants. Set only when the patch is applied.
const ALL: &str = "MUTANTS";

#[test]
#[ignore = "needs git"]
fn mutants_patch_applies() {
    if env::var_os(ALL).is_some() {
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let checked = Command::new("git")
        .args(["apply", "--check", "raft-core/tests/mutants/mutants.patch"])
        .arg("crates/kv-testbed/mutants.patch")
        .current_dir(root)
        // Inside another repository, git would look for the files there.
        .env("GIT_CEILING_DIRECTORIES", root.parent().unwrap_or(root))
        .output()
        .expect("git is installed");
    let errors = String::from_utf8_lossy(&checked.stderr);
    assert!(
        checked.status.success(),
        "{errors}raft-core/tests/mutants/run explains how to regenerate the patch"
    );
}

/// Runs all tests with `mutant` active, if any, and returns the first that fails.
fn first_failure(mutant: Option<&str>) -> Option<String> {
    let program = env::current_exe().expect("a test program has a path");
    let mut run = Command::new(program)
        .envs(mutant.map(|name| (ACTIVE, name)))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the test program starts");
    let lines = BufReader::new(run.stdout.take().expect("stdout is piped")).lines();
    let failed = lines
        .map_while(Result::ok)
        .find_map(|line| line.strip_circumfix("test ", " ... FAILED").map(str::to_owned));
    // Other tests may still be running, and the mutant may make them hang.
    run.kill().expect("the child can be killed");
    run.wait().expect("the child has exited");
    failed
}

#[test]
#[ignore = "needs the mutants patch: run it with tests/mutants/run"]
fn every_mutant_is_killed() {
    let mutants = env::var(ALL).expect("tests/mutants/run lists the mutants");
    assert_eq!(first_failure(None), None, "all tests pass without a mutant");
    let mut survivors = Vec::new();
    for mutant in mutants.split_whitespace() {
        match first_failure(Some(mutant)) {
            Some(test) => println!("{mutant} is killed by {test}"),
            None => survivors.push(mutant),
        }
    }
    assert!(!mutants.is_empty() && survivors.is_empty(), "no test kills {survivors:?}");
}
