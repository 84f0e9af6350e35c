//! `snapshot restore --key K --prefix P`: restores selected keys into a cluster that has data.
//!
//! The first pass verifies the file and counts the keys to be overwritten; the second writes. Only values that differ
//! are written, so watchers see no needless events. As in an import, a key that had a lease is skipped, and one that
//! has a lease in this cluster keeps it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use kv_backup::snapshot::{Batch, Batches, Head, Input, Reader, Totals};
use kv_client::{Client, Conditional, ErrorKind, only, transaction::key};
use kv_formats::{
    jsonl::Object,
    kubernetes::{Writer, is_object},
};
use kv_types::{KeyRange, KeyValue, Revision, units::counted};

use super::restore::unchanged;
use super::{Done, restore_access::refuse_if_exposed, warn_if_exposed};
use crate::args::{Global, Prefix, RestoreOptions};
use crate::ask;
use crate::commands::steps::{Objects, Step, Written, is_skipped};
use crate::commands::{builder, bytes, connect, protection::Original};
use crate::failure::{Failure, failed};
use crate::output::{Output, escape, narrate};
use crate::progress::Progress;

pub(super) async fn restore(
    global: &Global,
    mut output: Output,
    input: Input,
    args: RestoreOptions,
) -> Result<(), Failure> {
    let started = Instant::now();
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Write)?;
    let prefixes = if args.all { vec![Prefix::default()] } else { args.prefixes };
    let run = Run { kv, selection: Selection::new(args.keys, prefixes), permanent: args.permanent };
    let (head, totals, plan) = run.plan(&input).await?;
    if args.skip_users {
        warn_if_exposed(&run.kv, &head.access).await?;
    } else {
        refuse_if_exposed(&run.kv, &head.access, "only keys of the snapshot are selected").await?;
        Original::of(&head).check_nodes(&run.kv).await?;
    }
    if plan.overwritten > 0 && !global.yes {
        let overwrite = format!("overwrite {}", counted(plan.overwritten, "existing key"));
        ask::ensure_interactive(&overwrite)?;
        let question = format!("{overwrite} with the snapshot of {}?", head.created);
        ask::confirm(&question, "nothing was changed").await?;
    }
    let (revision, done) = run.write(&input, totals).await.inspect_err(|failure| {
        let is_limited =
            matches!(failure, Failure::Write(error) if error.kind() == ErrorKind::LimitExceeded);
        let first = if is_limited { "raise the limit, and " } else { "" };
        narrate(&format!("the restore may be incomplete: {first}run the same command again"));
    })?;
    run.report(&done, revision);
    let more = Object::new().with("unchanged", done.same).with("leased", done.skipped);
    let totals = Totals { keys: done.written, leases: 0, ..totals };
    let bytes = input.bytes();
    Done { revision, totals, bytes, elapsed: started.elapsed() }.document(&mut output, more)?;
    if done.written + done.same > 0 { Ok(()) } else { Err(Failure::No) }
}

/// The ranges to restore, each with its name for messages.
#[derive(Clone, Debug)]
struct Selection(Vec<(String, KeyRange)>);

impl Selection {
    fn new(keys: Vec<OsString>, prefixes: Vec<Prefix>) -> Self {
        let keys = keys.into_iter().map(|it| {
            let name = format!("key \"{}\"", escape(it.as_bytes()));
            (name, only(bytes(it)))
        });
        let prefixes =
            prefixes.into_iter().map(|it| (format!("key with prefix \"{it}\""), it.range()));
        Self(keys.chain(prefixes).collect())
    }

    fn has(&self, key: &Bytes) -> bool {
        self.0.iter().any(|(_, range)| contains(range, key))
    }
}

fn contains(range: &KeyRange, key: &Bytes) -> bool {
    *key >= range.start && range.end.as_ref().is_none_or(|end| key < end)
}

/// The selected keys, counted by outcome.
#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    /// Keys that differ or do not exist.
    written: u64,
    /// The subset of `written` that exists.
    overwritten: u64,
    /// Keys that already have the saved value.
    same: u64,
    skipped: u64,
}

/// The put of a key of the snapshot, with the lease that it has in the cluster, and the revision at which it was created.
type Change = (Step, Revision);

struct Run {
    kv: Client,
    selection: Selection,
    permanent: bool,
}

impl Run {
    fn read(&self, file: &Input) -> Result<(KeyScan, Head), Failure> {
        let reader = Reader::rewind(file)?;
        let (head, (bytes, bytes_read)) = (reader.head().clone(), reader.progress());
        let selection = self.selection.clone();
        let batches = Batches::read(reader, None, move |found| selection.has(&found.key));
        let progress = Progress::new(bytes);
        let show = move |keys| progress.show(bytes_read.load(Ordering::Relaxed), keys, "keys");
        Ok((KeyScan { batches, keys: 0, show: Box::new(show) }, head))
    }

    /// Reads the whole file, and counts the keys that would be written.
    async fn plan(&self, file: &Input) -> Result<(Head, Totals, Counts), Failure> {
        let (mut reading, head) = self.read(file)?;
        let mut missing = self.selection.clone();
        let (mut counts, mut rehearsal) = (Counts::default(), Writer::default());
        let totals = loop {
            let Batch { keys, end } = reading.next().await?;
            for found in &keys {
                missing.0.retain(|(_, range)| !contains(range, &found.key));
                rehearsal.put(&found.key, &found.value, 0, false, ())?;
            }
            self.changes(keys, &mut counts).await?;
            if let Some(totals) = end {
                break totals;
            }
        };
        drop(reading);
        if let Some((name, _)) = missing.0.first() {
            narrate(&format!("the snapshot has no {name}; nothing was changed"));
            return Err(Failure::No);
        }
        Ok((head, totals, counts))
    }

    /// Writes the keys that differ. Returns the final revision and the counts.
    async fn write(&self, file: &Input, expected: Totals) -> Result<(Revision, Counts), Failure> {
        let (mut reading, _head) = self.read(file)?;
        let mut counts = Counts::default();
        let (mut revision, mut objects) =
            (self.kv.revision().await.map_err(failed)?, Objects::new());
        loop {
            let Batch { keys, end } = reading.next().await?;
            if let Some(totals) = end {
                unchanged(totals, expected.checksum)?;
            }
            let (deferred, keys) =
                keys.into_iter().partition::<Vec<_>, _>(|it| is_object(&it.key, &it.value));
            for (step, created) in self.changes(deferred, &mut counts).await? {
                objects.take(&step, None, created)?;
            }
            loop {
                let mut tried = counts;
                let changes = self.changes(keys.clone(), &mut tried).await?;
                if changes.is_empty() {
                    counts = tried;
                    break;
                }
                let leases = changes.iter().map(|(it, _)| key(&it.key).lease(it.lease));
                let puts = changes.iter().map(|(it, _)| it.operation());
                let done = self.kv.txn().when(leases).then(puts).commit().await.map_err(failed)?;
                // Otherwise a key's lease changed after it was read, so retry.
                if let Conditional::Applied(done) = done {
                    (counts, revision) = (tried, done.revision);
                    break;
                }
            }
            if end.is_some() {
                break;
            }
        }
        match objects.write(&self.kv).await? {
            Written { conflicts: 0, revision: last, .. } => Ok((revision.max(last), counts)),
            Written { .. } => Err(Failure::No),
        }
    }

    /// Returns the keys that must be written, and updates `counts`.
    async fn changes(
        &self,
        mut keys: Vec<KeyValue>,
        counts: &mut Counts,
    ) -> Result<Vec<Change>, Failure> {
        let selected = keys.len();
        keys.retain(|it| !is_skipped(&it.key, it.lease, self.permanent));
        counts.skipped += (selected - keys.len()) as u64;
        let current = self.kv.get_many(keys.iter().map(|it| &it.key)).await.map_err(failed)?;
        let mut changes = Vec::new();
        for (wanted, current) in keys.into_iter().zip(current) {
            if current.as_ref().is_some_and(|current| current.value == wanted.value) {
                counts.same += 1;
                continue;
            }
            counts.written += 1;
            counts.overwritten += u64::from(current.is_some());
            let (current, lease) = current.map_or_default(|it| (it.mod_revision, it.lease));
            changes.push((
                Step { key: wanted.key, current, value: Some(wanted.value), lease },
                wanted.create_revision,
            ));
        }
        Ok(changes)
    }

    fn report(&self, done: &Counts, revision: Revision) {
        let Counts { written, same, skipped, .. } = *done;
        if written > 0 {
            narrate(&format!("restored {} at revision {revision}", counted(written, "key")));
        }
        if same > 0 {
            narrate(&format!("left {} unchanged, with the same value", counted(same, "key")));
        }
        match skipped {
            0 => {}
            _ if self.permanent => {
                narrate(&format!("skipped {skipped} entries of locks"));
            }
            _ => narrate(&format!(
                "skipped {} that had a lease: --permanent restores keys without their lease",
                counted(skipped, "key")
            )),
        }
    }
}

/// One pass over the selected keys, with progress reporting.
struct KeyScan {
    batches: Batches,
    keys: u64,
    show: Box<dyn Fn(u64)>,
}

impl KeyScan {
    async fn next(&mut self) -> Result<Batch, Failure> {
        let batch = self.batches.next().await?;
        self.keys += batch.keys.len() as u64;
        (self.show)(self.keys);
        Ok(batch)
    }
}
