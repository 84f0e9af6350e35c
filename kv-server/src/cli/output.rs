//! Line-oriented output to standard output and standard error.
//!
//! A server must survive the reader of its output. Failed writes are ignored, and after [`detach`] a reader that stops
//! reading costs lines instead of blocking the process.

use std::{
    io::{self, Write},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::line_queue::LineQueue;
use crate::config::ConfigError;
use kv_types::units::Warning;

/// The longest wait for a message to be written. Waiting keeps the two streams in order on a terminal.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(100);

/// The longest wait for each stream when the process exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

static STDOUT: OnceLock<Arc<LineQueue>> = OnceLock::new();
static STDERR: OnceLock<Arc<LineQueue>> = OnceLock::new();

/// Moves all further writing to background threads, with `log` in place of standard error. The process must call [`flush`] before it exits.
pub(super) fn detach(log: impl Write + Send + 'static) -> io::Result<()> {
    let stdout = LineQueue::spawn(io::stdout(), |total| report_loss("standard output", total))?;
    let stderr = LineQueue::spawn(log, |total| report_loss("standard error", total))?;
    STDOUT.get_or_init(|| stdout);
    STDERR.get_or_init(|| stderr);
    Ok(())
}

fn report_loss(stream: &str, total: u64) {
    let message = format!("lines were dropped because {stream} was not read in time");
    if tracing::dispatcher::has_been_set() {
        tracing::error!(total, "{message}");
    } else {
        narrate(&Warning::DroppedOutput.line(format_args!("{total} {message}")));
    }
}

/// Waits a bounded time for the queued lines.
pub(super) fn flush() {
    for queue in [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get) {
        queue.flush(EXIT_TIMEOUT);
    }
}

/// Writes a line for scripts and flushes it, so that a reader of a pipe sees it at once.
pub(super) fn out(line: &str) {
    write_line(&STDOUT, io::stdout(), line);
}

/// Writes a line for people.
pub(super) fn narrate(line: &str) {
    write_line(&STDERR, io::stderr(), line);
}

/// Prints one error per line.
pub(super) fn report(errors: &[ConfigError]) {
    for error in errors {
        narrate(&format!("error: {error}"));
    }
}

fn write_line(queue: &OnceLock<Arc<LineQueue>>, mut stream: impl Write, line: &str) {
    let line = format!("{line}\n").into_bytes();
    let Some(queue) = queue.get() else {
        return drop(stream.write_all(&line).and_then(|()| stream.flush()));
    };
    let keeps_up = queue.push(line);
    if keeps_up {
        queue.flush(MESSAGE_TIMEOUT);
    }
}

/// Standard error for the logger, which writes each event in one call.
#[derive(Debug)]
pub(super) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let Some(queue) = STDERR.get() else { return io::stderr().write(event) };
        queue.push(event.to_vec());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
