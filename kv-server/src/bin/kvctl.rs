//! The command-line client, a thin wrapper around [`kv_cli`].

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_cli::main()
}
