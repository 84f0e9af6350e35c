//! Stop requests: SIGTERM, SIGINT, SIGHUP and, for children of `dev`, the closing of standard input.

use std::{
    io::{self, Read as _},
    thread,
};

use kv_client_core::ignores_hangup;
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
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: (!ignores_hangup()).then(|| signal(SignalKind::hangup())).transpose()?,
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
