//! The calls that differ between operating systems.

use std::fs;
use std::process::{Command, Stdio};

/// Returns whether this process ignores SIGHUP, as it does under `nohup`. Installing a handler would undo that.
#[must_use]
pub fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    hangup_in_ignored_set(&status).unwrap_or_else(|| survives_hangup(Command::new("sh")))
}

/// Parses `SigIgn` in `proc_pid_status(5)`. The lowest bit is signal 1, SIGHUP.
fn hangup_in_ignored_set(status: &str) -> Option<bool> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u64::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
}

/// Returns whether a shell survives sending SIGHUP to itself. A child inherits ignored signals, so this reveals our own
/// disposition without `sigaction`, which is unsafe.
fn survives_hangup(mut shell: Command) -> bool {
    shell.args(["-c", "kill -s HUP $$"]);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    shell.status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_ignored_set() {
        let status = |mask| format!("Name:\tkvctl\nSigBlk:\t{:016x}\nSigIgn:\t{mask}\n", 1);
        assert_eq!(hangup_in_ignored_set(&status("0000000000001001")), Some(true), "with SIGPIPE");
        assert_eq!(hangup_in_ignored_set(&status("0000000000001000")), Some(false));
        assert_eq!(hangup_in_ignored_set(""), None, "another system");
    }

    #[test]
    fn shell_reveals_an_ignored_hangup() {
        let mut under_nohup = Command::new("nohup");
        under_nohup.arg("sh");
        assert!(survives_hangup(under_nohup));
        // The tests themselves may run under `nohup`.
        assert_eq!(survives_hangup(Command::new("sh")), ignores_hangup());
    }
}
