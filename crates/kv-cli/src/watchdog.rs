//! A second process that ends the job of `kvctl lock` if `kvctl` itself is killed or frozen.
//!
//! It reads lines of the form `GROUP MILLISECONDS` from a pipe, each of which sets the time at which it kills that process group. The
//! time is on the monotonic clock, so a line that is read late does not postpone it. When the pipe closes, it sends SIGTERM at once.

use std::io;
use std::process::{ExitCode, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::job_groups::JobGroups;
use crate::platform::rename_process;
use crate::process_group::{GRACE, POLL_INTERVAL};

/// The watchdog's name and first argument. `pkill kvctl` must not match it.
pub(crate) const NAME: &str = "lock-watchdog";

/// A running watchdog. Dropping it kills it, and leaves the job alone.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    pub(crate) fn start() -> io::Result<Self> {
        Command::new(std::env::current_exe()?)
            .arg0(NAME)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the shell's job must not reach it.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map(Self)
    }

    /// Sets the time at which `group` is killed.
    pub(crate) async fn kill_at(&mut self, group: Pid, deadline: Instant) {
        let at = monotonic_time() + deadline.saturating_duration_since(Instant::now());
        let line = format!("{} {}\n", group.as_raw_pid(), at.as_millis());
        if let Some(pipe) = &mut self.0.stdin {
            // If the watchdog has been killed, this process still supervises the job.
            drop(pipe.write_all(line.as_bytes()).await);
        }
    }
}

/// Runs in the watchdog.
#[expect(clippy::disallowed_methods, reason = "no event reports that a process group is empty")]
pub(crate) fn run() -> ExitCode {
    rename_process(NAME);
    let (sender, orders) = mpsc::sync_channel(0);
    std::thread::spawn(move || {
        let mut orders = io::stdin().lines().map_while(|line| parse(&line.ok()?));
        orders.try_for_each(|order| sender.send(order))
    });
    let Ok((mut group, mut deadline)) = orders.recv() else { return ExitCode::SUCCESS };
    let has_lost_parent = loop {
        match orders.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(order) => (group, deadline) = order,
            Err(error) => break error == RecvTimeoutError::Disconnected,
        }
    };
    let mut job = JobGroups::new(group);
    if has_lost_parent {
        job.extend();
        job.signal(Signal::TERM);
        job.signal(Signal::CONT);
        let deadline = deadline.min(Instant::now() + GRACE);
        while Instant::now() < deadline && !job.are_gone() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    job.extend();
    job.signal(Signal::KILL);
    ExitCode::SUCCESS
}

fn parse(line: &str) -> Option<(Pid, Instant)> {
    let (group, at) = line.split_once(' ')?;
    // The group 1 would stand for all processes.
    let group = Pid::from_raw(group.parse().ok().filter(|id| *id > 1)?)?;
    let left = Duration::from_millis(at.parse().ok()?).saturating_sub(monotonic_time());
    Some((group, Instant::now().checked_add(left)?))
}

/// Unlike an `Instant`, this can be passed to another process.
fn monotonic_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_that_is_read_late_is_due_at_once() {
        let line = format!("7 {}", monotonic_time().as_millis());
        assert!(parse(&line).unwrap().1 <= Instant::now());
    }
}
