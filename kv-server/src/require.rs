//! Prerequisites of this workspace's tests: external programs and privileges. Not part of the public API.
//!
//! A test whose prerequisite is missing fails if the variable `CI` is set. Otherwise it is skipped, with a message.

use std::{
    env,
    io::{self, Write as _},
    path::PathBuf,
    thread,
};

/// Returns `is_met`. If it is false, reports that the current test is skipped for lack of `prerequisite`.
///
/// # Panics
/// Instead of returning false, if `CI` is set.
#[must_use]
#[track_caller]
pub fn that(is_met: bool, prerequisite: &str) -> bool {
    if !is_met {
        assert!(env::var_os("CI").is_none(), "CI is set, and this test requires {prerequisite}");
        let test = thread::current();
        let line =
            format!("SKIPPED {}: requires {prerequisite}\n", test.name().unwrap_or("a test"));
        // The test harness would capture `eprintln!`, and discard it because the test passes.
        drop(io::stderr().write_all(line.as_bytes()));
    }
    is_met
}

/// Looks up a required program in `PATH`. `package` is the Debian package that provides it.
///
/// # Panics
/// Instead of returning `None`, if `CI` is set.
#[must_use]
#[track_caller]
pub fn program(name: &str, package: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_file());
    if that(found.is_some(), &format!("{name} (Debian: {package})")) { found } else { None }
}
