//! Stop requests: SIGTERM, SIGINT, SIGHUP and, for children of `dev`, the closing of standard input.

use std::{
    fs,
    io::{self, Read as _},
    thread,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

/// The signals that ask the process to stop.
#[derive(Debug)]
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process was started with SIGHUP ignored, as by `nohup`.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Registers the handlers. A signal that arrives before [`next`](Self::next) is called is not lost.
    ///
    /// # Errors
    /// Fails if a handler cannot be registered.
    pub(super) fn listen() -> io::Result<Self> {
        // Registering a handler would stop SIGHUP from being ignored.
        let is_ignored =
            fs::read_to_string("/proc/self/status").is_ok_and(|it| ignores_hangup(&it));
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: (!is_ignored).then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next signal and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(_) = async { self.hangup.as_mut()?.recv().await } => "SIGHUP",
        }
    }
}

/// Returns whether `status` (`proc_pid_status(5)`) shows SIGHUP as ignored. The lowest bit is signal 1.
fn ignores_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 > 0)
}

/// Returns a receiver that completes when standard input is closed.
///
/// The reader thread cannot be interrupted, and exits with the process. Tokio's standard input is not used because
/// its blocking read would delay the shutdown of the runtime.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(super) fn stdin_closed() -> io::Result<oneshot::Receiver<()>> {
    let (closed, receiver) = oneshot::channel();
    thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut buffer = [0; 256];
        let mut stdin = io::stdin().lock();
        // Discard the input, and treat an error as end of file.
        while matches!(stdin.read(&mut buffer), Ok(1..)) {}
        // The receiver is gone if the node is already stopping.
        if closed.send(()).is_err() {
            tracing::debug!("standard input ended while the node was stopping");
        }
    })?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_ignored_sighup() {
        let status = |mask| format!("Name:\tkv-server\nSigBlk:\t{:016x}\nSigIgn:\t{mask}\n", 1);
        assert!(ignores_hangup(&status("0000000000001001")), "with SIGPIPE");
        assert!(!ignores_hangup(&status("0000000000001000")));
        assert!(!ignores_hangup(""), "another system");
    }
}
