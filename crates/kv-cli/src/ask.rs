//! Confirmation prompts for actions that cannot be undone.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use crate::args::Global;
use crate::failure::Failure;
use crate::output::{narrate, sanitize};

/// Fails unless standard input is a terminal, where the user could confirm `what`.
pub(crate) fn ensure_interactive(what: &str) -> Result<(), Failure> {
    if io::stdin().is_terminal() {
        return Ok(());
    }
    Err(Failure::usage(format!("refusing to {what} without confirmation"), "pass --yes to confirm"))
}

/// Prompts for confirmation. Unless the user confirms, prints `otherwise` and fails with exit code 1.
pub(crate) async fn confirm(question: &str, otherwise: &str) -> Result<(), Failure> {
    let mut error_output = io::stderr().lock();
    write!(error_output, "{} [y/N] ", sanitize(question))
        .and_then(|()| error_output.flush())
        .map_err(|error| Failure::io("standard error", error))?;
    drop(error_output);
    let reply = tokio::task::spawn_blocking(|| {
        let mut line = String::new();
        io::stdin().lock().read_line(&mut line).map(|_| line)
    });
    let reply = match reply.await {
        Ok(line) => line.map_err(|error| Failure::io("standard input", error))?,
        Err(error) => return Err(Failure::io("standard input", io::Error::other(error))),
    };
    if matches!(reply.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    narrate(otherwise);
    Err(Failure::No)
}

/// Asks whether to do `what`, unless `--yes` was given.
pub(crate) async fn confirm_change(global: &Global, what: &str) -> Result<(), Failure> {
    if global.yes {
        return Ok(());
    }
    ensure_interactive(what)?;
    confirm(&format!("{what}?"), "nothing was changed").await
}
