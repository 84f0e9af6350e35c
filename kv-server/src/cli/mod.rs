//! The commands of `kv-server`: `run`, `etcd`, `migrate`, `dev`, `recover` and `check-config`.
//!
//! All process-wide concerns live here: arguments, the environment, signals, the logger, the panic hook and exit
//! codes. [`main`] is the entire binary. The integration tests call it from a binary of their own, so they never run
//! a stale build.
//!
//! * `args`: the command line, generated from the settings table
//! * `run`: runs one node until it is stopped
//! * `etcd`: runs one node from etcd's flags
//! * `recover`: creates a new cluster from one node's data after the majority is lost
//! * `check_config`: validates a configuration file
//! * `dev`: runs a local cluster as child processes
//! * `allocator`: returns free memory to the kernel
//! * [`scenario`]: the failover scenario that `dev --demo` and the tests run
//! * `reload`, `supervisor`: configuration reload and systemd notifications
//! * `platform`: what differs between operating systems
//! * `logging`, `signals`, [`exit`]: the logger, signal handling and exit codes
//!
//! Standard output is for scripts, and standard error is for people.

mod allocator;
mod args;
mod check_config;
mod dev;
mod etcd;
pub mod exit;
mod line_queue;
mod logging;
mod output;
mod platform;
pub mod probe;
mod recover;
mod reload;
mod run;
pub mod scenario;
mod signals;
mod supervisor;

use std::{io, process::ExitCode};

/// Runs the program with the arguments and environment of the process.
///
/// Call it at most once per process: it installs a logger, a panic hook and signal handlers.
pub fn main() -> ExitCode {
    // clap cannot parse Go's flag syntax.
    if let Some(arguments) = etcd::arguments() {
        return etcd::run(arguments).into();
    }
    let matches = match args::command().try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            // clap returns `--help` and `--version` as errors that print to standard output.
            let code = if error.use_stderr() { exit::USAGE } else { exit::DONE };
            return match error.print() {
                Ok(()) => code.into(),
                Err(_closed_output) => code.into(),
            };
        }
    };
    let code = match matches.subcommand() {
        Some(("run", matches)) => with_detached_output(io::stderr(), || run::run(matches)),
        Some(("dev", matches)) => with_detached_output(io::stderr(), || dev::run(matches)),
        Some(("recover", matches)) => recover::run(matches),
        Some(("migrate", matches)) if etcd_compat::migrate::run(matches) => exit::DONE,
        Some(("migrate", _)) => exit::REFUSED,
        Some(("check-config", matches)) => check_config::run(matches),
        Some(("man-pages", matches)) => write_man_pages(matches),
        Some(_) | None => exit::USAGE,
    };
    code.into()
}

/// Runs a long-lived command, which the reader of its output must not be able to block. Messages and the log go to `log`.
fn with_detached_output(
    log: impl io::Write + Send + 'static,
    command: impl FnOnce() -> exit::Code,
) -> exit::Code {
    if let Err(error) = output::detach(log).and_then(|()| allocator::start_purging()) {
        output::narrate(&format!("error: cannot start a thread: {error}"));
        return exit::REFUSED;
    }
    let code = command();
    output::flush();
    code
}

/// Writes a manual page for each command, for packages.
fn write_man_pages(matches: &clap::ArgMatches) -> exit::Code {
    let Some(dir) = matches.get_one::<std::path::PathBuf>("dir") else { return exit::USAGE };
    match clap_mangen::generate_to(args::command(), dir) {
        Ok(()) => exit::DONE,
        Err(error) => {
            output::narrate(&format!("error: cannot write to {}: {error}", dir.display()));
            exit::REFUSED
        }
    }
}
