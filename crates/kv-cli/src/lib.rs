//! `kvctl`: the command-line client.
//!
//! `args` parses the command line, `commands` runs it through the `kv-client` library, `output` prints
//! results, and `failure` defines the exit codes. This module sets up the runtime and
//! handles signals.
//!
//! The runtime is single-threaded: a connection's task runs only after all callers have queued their requests, so
//! batches form without cross-thread wake-ups. Blocking work (standard input, files, a slow reader of standard output)
//! runs on separate threads.
//!
//! This crate is internal, and its API may change in any release. `kv-client` has the binary, which only calls [`main`].

mod args;
mod ask;
mod change_table;
mod changes;
mod commands;
mod endpoints;
mod failure;
#[cfg(test)]
#[path = "../../../kv-client/tests/fake/status.rs"]
mod fake_status;
mod formats;
mod job_groups;
mod json;
mod login;
mod output;
mod platform;
mod process_group;
mod progress;
mod silence;
mod time;
mod value;
mod watchdog;

use std::process::ExitCode;

use clap::error::ErrorKind as UsageKind;

pub use crate::formats::parses_as_import;

use crate::args::{Backup, Command, Format};
use crate::failure::{Failure, Report};
use crate::output::{Print as _, narrate, print_error};

/// Runs the program with the process's own arguments and environment.
pub fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|name| name == watchdog::NAME) {
        return watchdog::run();
    }
    let cli = match args::parse(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    cli.warnings.iter().for_each(|(warning, text)| warning.print(text));
    let json = cli.global.output == Some(Format::Json);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            narrate(&format!("error: cannot start: {error}"));
            return ExitCode::from(7);
        }
    };
    // These handle signals themselves, to release the lock, to save the last changes or to let etcd serve again.
    let handles_signals = matches!(cli.command, Command::Lock(_) | Command::Backup(Backup::Run(_)))
        || matches!(&cli.command, Command::Import(import) if import.etcd.cut_over.is_some());
    let ended = runtime.block_on(async {
        tokio::select! {
            // Poll the command first, in case it handles the interruption.
            biased;
            ended = commands::run(cli) => ended,
            interrupted = tokio::signal::ctrl_c(), if !handles_signals => match interrupted {
                Ok(()) => Err(Failure::Interrupted),
                Err(error) => Err(Failure::io("cannot wait for signals", error)),
            },
        }
    });
    // A thread may be blocked on standard input indefinitely.
    runtime.shutdown_background();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(report) = failure.report() {
                print_error(&report, json);
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Prints a parser error, and returns the exit code: 0 for help and version, 2 otherwise.
fn usage(error: &clap::Error) -> ExitCode {
    let is_help = matches!(error.kind(), UsageKind::DisplayHelp | UsageKind::DisplayVersion);
    if !is_help && wants_json() {
        let text = error.to_string();
        // The paragraphs are: the error, an optional tip, the usage, and a pointer to the help.
        let mut paragraphs = text
            .split("\n\n")
            .map(|lines| lines.lines().map(str::trim).collect::<Vec<_>>().join(" "));
        let wrong = paragraphs.next().unwrap_or_default();
        let tip = paragraphs.find_map(|it| it.strip_prefix("tip: ").map(str::to_owned));
        let report = Report {
            error: wrong.trim_start_matches("error: ").to_owned(),
            kind: "bad_input",
            effect: "none",
            retryable: false,
            hint: tip.unwrap_or_else(|| "kvctl --help".to_owned()),
        };
        print_error(&report, true);
    } else if error.print().is_err() {
        // The output was closed.
        return ExitCode::from(if is_help { 0 } else { 2 });
    }
    ExitCode::from(if is_help { 0 } else { 2 })
}

/// Returns whether the arguments, which could not be parsed, select JSON output.
fn wants_json() -> bool {
    let arguments: Vec<_> = std::env::args_os().collect();
    arguments.iter().any(|argument| argument == "-ojson" || argument == "--output=json")
        || arguments
            .windows(2)
            .any(|pair| (pair[0] == "-o" || pair[0] == "--output") && pair[1] == "json")
}
