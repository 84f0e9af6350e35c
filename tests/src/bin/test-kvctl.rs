//! `kvctl` for the integration tests. It has the real binary's entry point, and is built with the tests so that it is
//! never stale.

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_cli::main()
}
