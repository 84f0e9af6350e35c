//! Runs a test that limits or measures its process in isolation, by re-executing the test binary for that test alone.

use std::env;
use std::process::Command;

/// The environment variable that marks the isolated process.
const ALONE: &str = "TEST_ALONE";

/// Runs `body` in a separate process. `test` must be the full name of the calling test.
pub(crate) fn alone(test: &str, body: impl FnOnce()) {
    if env::var_os(ALONE).is_some() {
        return body();
    }
    let program = env::current_exe().expect("a test program has a path");
    let run =
        Command::new(program).args(["--include-ignored", "--exact", test]).env(ALONE, "1").output();
    let run = run.expect("this program starts once more");
    let [out, err] =
        [run.stdout, run.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    // A wrong name would run no test and still succeed.
    assert!(
        run.status.success() && out.contains(" 1 passed;"),
        "{test}: {}\n{out}{err}",
        run.status
    );
}
