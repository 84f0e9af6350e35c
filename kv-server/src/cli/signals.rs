//! Stop requests: SIGTERM, SIGINT, SIGHUP and, for children of `dev`, the closing of standard input.
//!
//! SIGHUP also asks a node to reload its settings. It means that the terminal was closed only if the terminal is gone.

use std::{
    fs::File,
    io::{self, Read as _},
    thread,
};

use kv_runtime::ignores_hangup;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

/// The signals that ask the process to stop.
#[derive(Debug)]
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    /// Whether the process was started with SIGHUP ignored, as by `nohup`.
    ignores_hangup: bool,
    had_terminal: bool,
}

impl StopSignals {
    /// Registers the handlers. A signal that arrives before [`next`](Self::next) is called is not lost.
    ///
    /// # Errors
    /// Fails if a handler cannot be registered.
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            // First, because a handler changes the answer.
            ignores_hangup: ignores_hangup(),
            had_terminal: has_terminal(),
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal and returns its name. For a process that has nothing to reload.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            match self.next_request().await {
                Some(name) => return name,
                None if self.ignores_hangup => {}
                None => return "SIGHUP",
            }
        }
    }

    /// Waits for the next signal. Returns its name if it asks to stop, and `None` if it asks to reload.
    pub(super) async fn next_request(&mut self) -> Option<&'static str> {
        tokio::select! {
            _ = self.terminate.recv() => Some("SIGTERM"),
            _ = self.interrupt.recv() => Some("SIGINT"),
            _ = self.hangup.recv() => {
                (self.had_terminal && !has_terminal() && !self.ignores_hangup).then_some("SIGHUP")
            }
        }
    }
}

/// Returns whether the process has a controlling terminal.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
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
