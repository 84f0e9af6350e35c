//! Prerequisites of this workspace's second tier of tests: external programs and privileges.
//!
//! Such a test is marked `#[ignore = "needs …"]`, and `tests/extended` runs it. It fails if a prerequisite is missing.

use std::{env, path::PathBuf};

/// Checks a prerequisite of the current test.
///
/// # Panics
/// Unless `is_met`.
#[track_caller]
pub fn that(is_met: bool, prerequisite: &str) {
    assert!(is_met, "this test requires {prerequisite}");
}

/// Looks up a required program in `PATH`. `package` is the Debian package that provides it.
///
/// # Panics
/// If it is not installed.
#[track_caller]
pub fn program(name: &str, package: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_file());
    that(found.is_some(), &format!("{name} (Debian: {package})"));
    found.unwrap_or_default()
}
