//! `snapshot`: saves the whole store to a file, and restores it.
//!
//! [`kv_backup::snapshot`] defines the file. `save` writes one; `restore` and `selected` write to a cluster, and
//! `restore_access` adds users and roles, in whose place `restore_guard` protects the keys until then.

mod restore;
mod restore_access;
mod restore_guard;
mod restore_limits;
mod save;
mod selected;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use kv_backup::snapshot::{Input, Reader, Totals, Verified, read_all};
use kv_backup::{Keys, continuous::Restores};
use kv_formats::jsonl::Object;
use kv_types::Revision;
use kv_types::units::counted;

pub(super) use self::restore_access::{AccessRestore, warn_if_exposed};
pub(super) use self::restore_guard::{Guard, refuse_to_strand_user};
pub(super) use self::save::{keep, may_replace, temp_file_beside};
use super::{etcd::database, seconds_text};
use crate::args::{Format, Global, RestoreOptions, Snapshot};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::Terminal;

const ETCD_HINT: &str = "`kvctl import --from-etcd-snapshot FILE` restores it";

pub(crate) async fn snapshot(global: &Global, args: Snapshot) -> Result<(), Failure> {
    match args {
        Snapshot::Save { file, force, skip_users, patience, recipients } => {
            save::save(global, file, force, skip_users, patience, &recipients.keys()?).await
        }
        Snapshot::Verify { file, identities } => verify(global, file, identities.keys()?).await,
        Snapshot::Restore { file, options } => {
            if database::open(&file).is_some() {
                let reason = format!("{} is a snapshot in etcd's format", file.display());
                return Err(Failure::usage(reason, ETCD_HINT));
            }
            let output = Output::new(global.output)?;
            let keys = options.identities.keys()?;
            restore(global, output, Input::open(file).await?.with_keys(keys), None, options).await
        }
    }
}

/// Restores a snapshot, or the keys that `options` select. `restores` belongs to the backup that it was rebuilt from, if any.
pub(super) async fn restore(
    global: &Global,
    output: Output,
    input: Input,
    restores: Option<&Restores>,
    options: RestoreOptions,
) -> Result<(), Failure> {
    if options.keys.is_empty() && options.prefixes.is_empty() && !options.all {
        restore::restore(global, output, input, restores, options).await
    } else {
        selected::restore(global, output, input, options).await
    }
}

async fn verify(global: &Global, file: PathBuf, keys: Keys) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    if let Some(opened) = database::open(&file) {
        let revision = database::check(opened, &file.display().to_string()).await?;
        narrate(&format!("valid: a snapshot in etcd's format at revision {revision}; {ETCD_HINT}"));
        if output.format() == Format::Json {
            output.line(
                &Object::new().with("revision", revision.0).with("format", "etcd").to_line(),
            )?;
        }
        return output.flush();
    }
    let started = Instant::now();
    let Verified { head, totals, bytes, .. } =
        kv_backup::blocking(move || read_all(Reader::open(&file, &keys)?, &Terminal)).await?;
    narrate(&format!("saved {} from cluster {}", head.created, head.cluster_id));
    narrate(&head.access.describe());
    let origin = Object::new().with("cluster_id", head.cluster_id).with("created", head.created);
    let done = Done { revision: head.revision, totals, bytes, elapsed: started.elapsed() };
    done.print(&mut output, "valid", origin.and(head.access.summary()))
}

/// [`kv_backup::blocking`] for work that can fail in any way that a command can.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    kv_backup::blocking(move || Ok(work())).await?
}

/// The result of a snapshot command.
struct Done {
    revision: Revision,
    totals: Totals,
    /// The size of the file.
    bytes: u64,
    elapsed: Duration,
}

impl Done {
    fn narrate(&self, what: &str) {
        let Totals { keys, leases, .. } = self.totals;
        let (revision, bytes) = (self.revision, kv_client::tools::bytes_text(self.bytes));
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
                    .with("revision", self.revision.0)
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
