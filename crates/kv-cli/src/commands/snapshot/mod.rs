//! `snapshot`: saves the whole store to a file, and restores it.
//!
//! `format` defines the file and `batches` reads its keys. `source` reads a cluster for `save`; `restore` and `selected` write
//! to one. `saved_access` and `restore_access` handle users and roles, and `input` handles pipes.

mod batches;
mod format;
mod input;
mod restore;
mod restore_access;
mod save;
mod saved_access;
mod selected;
mod source;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(super) use self::format::{COMPRESSION, Head, Reader, Record, Totals, Writer};
pub(super) use self::input::Input;
pub(super) use self::restore_access::{AccessRestore, warn_if_exposed};
pub(super) use self::save::{directory, keep, may_replace, temp_file_beside};
pub(super) use self::saved_access::SavedAccess;
pub(super) use self::source::{Source, check_not_restoring};
use super::seconds_text;
use crate::args::{Format, Global, RestoreOptions, Snapshot};
use crate::failure::Failure;
use crate::json::Object;
use crate::output::{Output, counted, narrate};
use crate::progress::{Progress, SHOWN_EVERY};

pub(crate) async fn snapshot(global: &Global, args: Snapshot) -> Result<(), Failure> {
    match args {
        Snapshot::Save { file, force, patience } => save::save(global, file, force, patience).await,
        Snapshot::Verify { file } => verify(global, file).await,
        Snapshot::Restore { file, options } => {
            let output = Output::new(global.output)?;
            restore(global, output, Input::open(file).await?, 0, options).await
        }
    }
}

/// Restores a snapshot, or the keys that `options` select. The source cluster is known to have reached the revision `reached`,
/// which may be later than the snapshot's.
pub(super) async fn restore(
    global: &Global,
    output: Output,
    input: Input,
    reached: u64,
    options: RestoreOptions,
) -> Result<(), Failure> {
    if options.keys.is_empty() && options.prefixes.is_empty() {
        restore::restore(global, output, input, reached, options).await
    } else {
        selected::restore(global, output, input, options).await
    }
}

async fn verify(global: &Global, file: PathBuf) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let started = Instant::now();
    let Verified { head, totals, bytes } = blocking(move || read_all(Reader::open(&file)?)).await?;
    narrate(&format!("saved {} from cluster {}", head.created, head.cluster_id));
    narrate(&head.access.describe());
    let origin = Object::new().with("cluster_id", head.cluster_id).with("created", head.created);
    let done = Done { revision: head.revision, totals, bytes, elapsed: started.elapsed() };
    done.print(&mut output, "valid", origin.and(head.access.summary()))
}

/// The summary of a valid file.
#[derive(Debug)]
pub(super) struct Verified {
    pub(super) head: Head,
    totals: Totals,
    bytes: u64,
}

/// Reads a file to its end. Blocks.
pub(super) fn read_all(mut reader: Reader) -> Result<Verified, Failure> {
    let (bytes, bytes_read) = reader.progress();
    let progress = Progress::new(bytes);
    let mut records = 0_u64;
    while reader.next()?.is_some() {
        records += 1;
        if records.is_multiple_of(SHOWN_EVERY) {
            progress.show(bytes_read.load(Ordering::Relaxed), records, "lines");
        }
    }
    let totals = reader.totals().unwrap_or_default();
    let bytes = bytes_read.load(Ordering::Relaxed);
    Ok(Verified { head: reader.head().clone(), totals, bytes })
}

/// Runs file I/O on a thread of its own, so that Ctrl-C still works while it blocks.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|died| Failure::io("the snapshot", std::io::Error::other(died)))?
}

/// The result of a snapshot command.
struct Done {
    revision: u64,
    totals: Totals,
    /// The size of the file.
    bytes: u64,
    elapsed: Duration,
}

impl Done {
    fn narrate(&self, what: &str) {
        let Totals { keys, leases, .. } = self.totals;
        let (revision, bytes) = (self.revision, kv_client_core::internals::bytes_text(self.bytes));
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "the rate is only displayed"
        )]
        let rate = (keys as f64 / self.elapsed.as_secs_f64().max(0.001)) as u64;
        narrate(&format!(
            "{what}: {} and {} at revision {revision}, {bytes}, in {} ({rate} keys/s)",
            counted(keys, "key"),
            counted(leases, "lease"),
            seconds_text(self.elapsed)
        ));
    }

    /// Prints the result. `more` holds additional fields for the JSON output.
    fn print(&self, output: &mut Output, what: &str, more: Object) -> Result<(), Failure> {
        self.narrate(what);
        self.document(output, more)
    }

    fn document(&self, output: &mut Output, more: Object) -> Result<(), Failure> {
        let Totals { keys, leases, .. } = self.totals;
        match output.format() {
            Format::Json => {
                let seconds = (self.elapsed.as_secs_f64() * 1000.0).round() / 1000.0;
                let object = Object::new()
                    .with("revision", self.revision)
                    .with("keys", keys)
                    .with("leases", leases)
                    .with("bytes", self.bytes)
                    .with("seconds", seconds)
                    .and(more);
                output.line(&object.to_line())?;
            }
            Format::Plain | Format::Raw => {
                output.line(&format!("{}\t{keys}\t{leases}", self.revision))?;
            }
            // The summary on standard error is enough.
            Format::Table => {}
        }
        output.flush()
    }
}
