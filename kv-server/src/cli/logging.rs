//! The logger and the panic hook of the binary. The libraries log through `tracing` and install neither.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self},
    panic, process,
};

use super::output;
use crate::config::{LogConfig, LogFormat};
use anstream::{AutoStream, ColorChoice};

pub(super) use kv_config::settings::configure::log_filter as filter;

/// A callback that replaces the log filter.
pub(super) type ChangeFilter = Box<dyn Fn(&str) -> Result<(), String> + Send>;

/// Installs a logger that writes text (coloured on a terminal) or JSON to standard error.
///
/// # Errors
/// Fails if the filter is invalid or a logger is already installed.
pub(super) fn install(log: &LogConfig) -> Result<ChangeFilter, String> {
    let first = filter(&log.filter)?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(first)
        .with_writer(|| output::LogWriter)
        .log_internal_errors(false);
    let (installed, change): (_, ChangeFilter) = match log.format {
        LogFormat::Text => {
            let colours = AutoStream::choice(&io::stderr()) != ColorChoice::Never;
            let builder = builder.with_ansi(colours).with_filter_reloading();
            let handle = builder.reload_handle();
            let change = move |text: &str| changed(handle.reload(filter(text)?));
            (builder.try_init(), Box::new(change))
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_current_span(false);
            let builder = builder.with_filter_reloading();
            let handle = builder.reload_handle();
            let change = move |text: &str| changed(handle.reload(filter(text)?));
            (builder.try_init(), Box::new(change))
        }
    };
    installed.map_err(|error| format!("cannot install the logger: {error}"))?;
    Ok(change)
}

fn changed(result: Result<(), tracing_subscriber::reload::Error>) -> Result<(), String> {
    result.map_err(|error| format!("cannot change the log filter: {error}"))
}

/// Installs a hook that logs a panic in any thread and aborts the process.
///
/// A node that ran on without one of its threads could accept work that never completes. Aborting is safe because
/// every acknowledged write is on disk.
pub(super) fn abort_on_panic() {
    panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("unnamed");
        tracing::error!(
            thread,
            location = info.location().map(ToString::to_string),
            message = info.payload_as_str().unwrap_or("no message"),
            "panic: the node aborts"
        );
        // The default hook writes to standard error directly, and would hang on a full pipe.
        output::narrate(&format!("thread '{thread}' {info}"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            output::narrate(&format!("stack backtrace:\n{backtrace}"));
        }
        output::flush();
        process::abort();
    }));
}
