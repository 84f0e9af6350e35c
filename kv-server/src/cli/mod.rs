//! The programs: `kv-server run`, `dev`, `dev --demo`, `recover`, `check-config`.
//!
//! Everything that belongs to a process and not to a library is here and nowhere else: arguments, the
//! environment, signals, the logger, the panic hook, exit codes. [`main`] is the whole binary; the
//! integration tests call the same function from a binary of their own, so that they never start a
//! stale one.
//!
//! * `args`: the command line, derived from the table of settings
//! * `run`: one node, until it is told to stop
//! * `recover`: a new cluster of one node's data, when most of the others are lost
//! * `check_config`: reads a file, names every mistake
//! * `dev`: a whole cluster on this machine, as child processes
//! * [`scenario`]: the founding scenario in named steps, played by `dev --demo` and by the tests
//! * `reload`, `supervisor`: what a service does besides
//! * `logging`, `signals`, [`exit`]: what their names say
//!
//! Standard output is for what scripts read, standard error for people.

mod args;
mod check_config;
mod configure;
mod dev;
pub mod exit;
mod line_queue;
mod logging;
mod output;
pub mod probe;
mod recover;
mod reload;
mod run;
pub mod scenario;
mod signals;
mod supervisor;

use std::process::ExitCode;

/// Runs the program with the process's own arguments and environment.
///
/// Installs a logger and a panic hook and waits for signals, so it is called once per process.
#[must_use]
pub fn main() -> ExitCode {
    let matches = match args::command().try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            // Help and version are no errors; clap knows which of the two outputs each belongs to.
            let code = if error.use_stderr() { exit::USAGE } else { exit::DONE };
            return match error.print() {
                Ok(()) => code.into(),
                Err(_closed_output) => code.into(),
            };
        }
    };
    let code = match matches.subcommand() {
        Some(("run", matches)) => with_detached_output(|| run::run(matches)),
        Some(("dev", matches)) => with_detached_output(|| dev::run(matches)),
        Some(("recover", matches)) => recover::run(matches),
        Some(("check-config", matches)) => check_config::run(matches),
        Some(("man-pages", matches)) => write_man_pages(matches),
        Some(_) | None => exit::USAGE,
    };
    code.into()
}

/// Runs a long-lived command, which the reader of its output must not be able to block.
fn with_detached_output(command: impl FnOnce() -> exit::Code) -> exit::Code {
    if let Err(error) = output::detach() {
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
