//! Progress bars for long commands on a terminal.
//!
//! A bar appears only after a second. There is one at a time, on the last line of the terminal.

use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use kv_backup::Observer;
use kv_types::units::Warning;
use tokio::time::timeout;

use crate::output::{Print as _, moves_cursor, narrate, sanitize, set_progress_bar};

/// The number of keys between progress updates.
pub(crate) const SHOWN_EVERY: u64 = 4096;
const SHOWN_AFTER: Duration = Duration::from_secs(1);
/// The refresh interval of a spinner.
const TICK: Duration = Duration::from_millis(100);

/// A progress bar, drawn only on a terminal and cleared when dropped.
pub(crate) struct Progress {
    total: Option<u64>,
    started: Instant,
    is_possible: bool,
    bar: OnceLock<ProgressBar>,
}

impl Progress {
    /// Creates a bar for `total` bytes or other steps, or a spinner if the total is unknown.
    pub(crate) fn new(total: Option<u64>) -> Self {
        let is_possible = moves_cursor(&io::stderr());
        Self { total, started: Instant::now(), is_possible, bar: OnceLock::new() }
    }

    /// Creates a spinner for a command that streams its results. It is hidden if they go to the terminal.
    pub(crate) fn beside_output() -> Self {
        let mut progress = Self::new(None);
        progress.is_possible &= !io::stdout().is_terminal();
        progress
    }

    /// Sets the position to `steps`, and shows the count and rate of `things`.
    pub(crate) fn show(&self, steps: u64, done: u64, things: &str) {
        let Some(bar) = self.bar() else { return };
        bar.set_position(steps);
        let elapsed = self.started.elapsed().as_millis().max(1);
        let rate = u128::from(done) * 1000 / elapsed;
        bar.set_message(format!("{done} {things}, {rate} {things}/s"));
    }

    /// Shows what the command is waiting for.
    pub(crate) fn wait(&self, what: &str) {
        let Some(bar) = self.bar() else { return };
        bar.set_message(sanitize(what).into_owned());
        bar.tick();
    }

    fn bar(&self) -> Option<&ProgressBar> {
        let is_due = self.is_possible && self.started.elapsed() >= SHOWN_AFTER;
        is_due.then(|| self.bar.get_or_init(|| self.make()))
    }

    fn make(&self) -> ProgressBar {
        let (bar, template) = match self.total {
            Some(total) => (ProgressBar::new(total), "{bar:40} {percent:>3}%  {msg}  {eta} left"),
            None => (ProgressBar::new_spinner(), "{spinner} {msg}  {elapsed}"),
        };
        // The templates are valid constants.
        let style = ProgressStyle::with_template(template)
            .unwrap_or_else(|_invalid| ProgressStyle::default_bar());
        let bar = bar.with_style(style).with_elapsed(self.started.elapsed());
        set_progress_bar(Some(bar.clone()));
        bar
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = self.bar.get() {
            set_progress_bar(None);
            bar.finish_and_clear();
        }
    }
}

impl kv_backup::Progress for Progress {
    fn show(&self, steps: u64, done: u64, things: &str) {
        Self::show(self, steps, done, things);
    }
}

/// Shows the work of the backup engine on standard error.
#[derive(Debug)]
pub(crate) struct Terminal;

pub(crate) fn terminal() -> Arc<dyn Observer> {
    Arc::new(Terminal)
}

impl Observer for Terminal {
    fn note(&self, message: &str) {
        narrate(message);
    }

    fn warn(&self, warning: Warning, message: &str) {
        warning.print(message);
    }

    fn progress(&self, total: Option<u64>) -> Box<dyn kv_backup::Progress> {
        Box::new(Progress::new(total))
    }
}

/// Awaits `work` while showing a spinner.
pub(crate) async fn waiting<T>(what: &str, work: impl Future<Output = T>) -> T {
    let progress = Progress::new(None);
    let mut work = pin!(work);
    loop {
        match timeout(TICK, &mut work).await {
            Ok(done) => return done,
            Err(_elapsed) => progress.wait(what),
        }
    }
}
