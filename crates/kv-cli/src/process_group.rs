//! Runs a command in its own process group, so that it can be terminated together with its children.
//!
//! A terminal has one foreground group, initially that of this process. A command that reads or configures the terminal
//! is stopped by the kernel; its group then becomes the foreground group until it exits. If the command is suspended
//! (Ctrl-Z), this process suspends itself too, as a shell expects of a job.

use std::fs::File;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpgrp, kill_current_process_group,
    kill_process_group, setpgid, waitid, waitpgid,
};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep};

use crate::job_groups::JobGroups;
use crate::platform::adopt_orphans;

/// The maximum time between SIGTERM and SIGKILL.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// How long to wait after SIGKILL. Processes of other users cannot be killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often to poll whether the group is empty. The kernel only reports the exit of direct children.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running command, with its descendants.
pub(crate) struct ProcessGroup {
    child: Child,
    /// The id of the command and of its group.
    id: Pid,
    groups: JobGroups,
    terminal: Option<File>,
    /// SIGCHLD: the command has exited or stopped.
    changed: unix::Signal,
    /// SIGTSTP: Ctrl-Z while this process is in the foreground.
    suspend: unix::Signal,
}

/// The result of [`ProcessGroup::next`].
pub(crate) enum Change {
    /// The command has exited. Its children may still be running.
    Ended(ExitStatus),
    /// The command and this process were suspended, and this process has continued. [`ProcessGroup::resume`] continues
    /// the command.
    Suspended,
}

impl ProcessGroup {
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        let changed = unix::signal(SignalKind::child())?;
        let suspend = unix::signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
        adopt_orphans()?;
        let child = command.process_group(0).spawn()?;
        let id = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let id = id.ok_or_else(|| io::Error::other("the command has no process id"))?;
        Ok(Self {
            child,
            id,
            groups: JobGroups::new(id),
            terminal: File::open("/dev/tty").ok(),
            changed,
            suspend,
        })
    }

    pub(crate) const fn id(&self) -> Pid {
        self.id
    }

    /// Waits until the command exits or is suspended. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Change> {
        loop {
            if self.has_ended()? {
                let had_terminal = self.take_terminal();
                let ended = self.child.wait().await?;
                // Ctrl-C reached only the command's group. Forward it to ours, which may include a calling script.
                if had_terminal && interrupted(ended) {
                    kill_current_process_group(Signal::INT)?;
                }
                return Ok(Change::Ended(ended));
            }
            let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
            let stopped = match waitid(WaitId::Pid(self.id), stopped) {
                // It has exited since the check above.
                Err(Errno::CHILD) => continue,
                stopped => stopped?,
            };
            if let Some(by) = stopped.and_then(|status| status.stopping_signal())
                && self.stopped(by)?
            {
                return Ok(Change::Suspended);
            }
            tokio::select! {
                _ = self.changed.recv() => {}
                _ = self.suspend.recv() => self.signal(Signal::TSTP),
            }
        }
    }

    /// Returns whether the command has exited, without reaping it, so that its group still exists.
    fn has_ended(&self) -> io::Result<bool> {
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        match waitid(WaitId::Pid(self.id), ended) {
            // macOS also reports a stopped child, whatever the options say.
            Ok(status) => Ok(status.is_some_and(|status| !status.stopped())),
            // It has already been reaped.
            Err(Errno::CHILD) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Handles a stop of the command by signal `by`. Returns whether this process was suspended too, and has since
    /// continued.
    fn stopped(&mut self, by: i32) -> io::Result<bool> {
        let Some(terminal) = &self.terminal else { return Ok(false) };
        let wants_terminal = [Signal::TTIN, Signal::TTOU].iter().any(|it| it.as_raw() == by);
        if wants_terminal && tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp()) {
            self.resume();
            return Ok(false);
        }
        if !wants_terminal && by != Signal::TSTP.as_raw() {
            // The signal was sent manually, so its sender is responsible for SIGCONT.
            return Ok(false);
        }
        self.take_terminal();
        // Unlike SIGSTOP, this is ignored in an orphaned process group, which no shell could continue.
        kill_current_process_group(Signal::TTIN)?;
        Ok(true)
    }

    /// Continues the command, in the foreground if this process is.
    pub(crate) fn resume(&self) {
        if let Some(terminal) = &self.terminal
            && tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp())
        {
            // If this fails, the command stops again at its next access to the terminal.
            let _given = tcsetpgrp(terminal, self.id).is_ok();
        }
        self.signal(Signal::CONT);
    }

    /// Takes the terminal back if the command's group is in the foreground. Only a member of the foreground group may
    /// do that, so this process joins it briefly.
    fn take_terminal(&self) -> bool {
        let Some(terminal) = &self.terminal else { return false };
        if !tcgetpgrp(terminal).is_ok_and(|group| group == self.id) {
            return false;
        }
        let ours = getpgrp();
        if setpgid(None, Some(self.id)).is_ok() {
            // If we were alone in our group, it is gone now. In that case a shell started us, and takes the terminal
            // back.
            let _taken = tcsetpgrp(terminal, ours).is_ok();
            let _back = setpgid(None, Some(ours)).is_ok();
        }
        true
    }

    /// Sends a signal to the whole group.
    fn signal(&self, signal: Signal) {
        // The whole group may have just exited.
        let _sent = kill_process_group(self.id, signal).is_ok();
    }

    /// Passes on a request to stop.
    pub(crate) fn forward(&mut self, signal: Signal) {
        self.groups.extend();
        self.groups.signal(signal);
    }

    /// Sends SIGTERM to the command and its descendants, and SIGKILL to any process that remains at `until`.
    pub(crate) async fn end(&mut self, until: Instant) -> io::Result<()> {
        self.forward(Signal::TERM);
        // A stopped process handles SIGTERM only after SIGCONT.
        self.groups.signal(Signal::CONT);
        while !self.is_gone()? {
            if Instant::now() >= until + KILL_TIMEOUT {
                break;
            }
            if Instant::now() >= until {
                self.forward(Signal::KILL);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn is_gone(&mut self) -> io::Result<bool> {
        if self.has_ended()? {
            self.take_terminal();
            self.child.try_wait()?;
            // Reap its orphans too.
            for group in self.groups.ids() {
                while let Ok(Some(_ended)) = waitpgid(*group, WaitOptions::NOHANG) {}
            }
        }
        Ok(self.groups.are_gone())
    }
}

fn interrupted(ended: ExitStatus) -> bool {
    use std::os::unix::process::ExitStatusExt as _;
    ended.signal() == Some(Signal::INT.as_raw())
}

#[cfg(test)]
mod tests {
    use rustix::process::test_kill_process_group;

    use super::*;

    /// Starts a shell script, and waits for its first output, which shows that its children are running.
    async fn started(script: &str) -> ProcessGroup {
        use tokio::io::AsyncReadExt as _;
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(std::process::Stdio::piped());
        let mut group = ProcessGroup::start(&mut command).unwrap();
        let mut output = group.child.stdout.take().expect("piped");
        assert!(output.read(&mut [0; 8]).await.unwrap() > 0, "the script has started");
        group
    }

    #[tokio::test]
    async fn children_terminate_with_the_command() {
        let mut group = started("sleep 600 & echo begun; wait").await;
        let started = Instant::now();
        group.end(started + Duration::from_secs(60)).await.unwrap();
        assert_eq!(test_kill_process_group(group.id), Err(Errno::SRCH), "the group is empty");
        assert!(started.elapsed() < Duration::from_secs(30), "does not wait for the deadline");
    }

    #[tokio::test]
    async fn ignored_sigterm_leads_to_sigkill() {
        let mut group = started("trap '' TERM; echo begun; while :; do sleep 0.1; done").await;
        let until = Instant::now() + Duration::from_millis(300);
        group.end(until).await.unwrap();
        assert!(Instant::now() >= until, "SIGKILL waits for the deadline");
        assert_eq!(test_kill_process_group(group.id), Err(Errno::SRCH), "the group is empty");
    }

    #[tokio::test]
    async fn returns_the_exit_code() {
        let mut group = started("echo begun; exit 9").await;
        let Change::Ended(ended) = group.next().await.unwrap() else {
            panic!("it was not suspended")
        };
        assert_eq!(ended.code(), Some(9));
    }
}
