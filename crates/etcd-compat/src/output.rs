//! The output of `migrate`. A reader that has gone does not interrupt the command.

use std::io::{self, Write};

/// Writes a line for scripts.
pub(crate) fn out(line: &str) {
    drop(writeln!(io::stdout(), "{line}"));
}

/// Writes a line for people.
pub(crate) fn narrate(line: &str) {
    drop(writeln!(io::stderr(), "{line}"));
}
