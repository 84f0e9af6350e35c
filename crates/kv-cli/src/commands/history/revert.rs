//! `revert`: returns keys to an earlier state, as a new revision.

use bytes::Bytes;
use kv_backup::lease_ttls;
use kv_client_core::{
    Client, Error, ErrorKind,
    internals::Point,
    transaction::{self as txn, Operation},
};
use kv_jsonl::{Object, item};
use kv_types::{Change, Compare, KeyRange, KeyValue, Relation, lock_queue};
use kv_units::counted;

use super::{diff::net_changes, selected, suggest_prefix};
use crate::args::{Format, Global, Revert};
use crate::ask;
use crate::commands::{client, revision_of};
use crate::failure::Failure;
use crate::output::{Output, cell, escape, narrate};
use crate::time::format_time;

/// The number of keys in the first transaction of `--in-batches`. It is halved while the nodes reject it as too large.
const BATCH_KEYS: usize = 1000;
/// The size of the keys and values at which a batch ends.
const BATCH_BYTES: usize = 4 << 20;

/// The change that reverts one key.
struct Step {
    key: Bytes,
    current: Option<KeyValue>,
    /// The value and the lease to store; `None` to delete the key.
    target: Option<(Bytes, u64)>,
}

impl Step {
    const fn action(&self) -> &'static str {
        match (&self.current, &self.target) {
            (None, _) => "create",
            (_, None) => "delete",
            (Some(_), Some(_)) => "update",
        }
    }

    fn operation(&self) -> Operation {
        match &self.target {
            Some((value, lease)) => txn::put(&self.key, value).lease_id(*lease),
            None => txn::delete(&self.key),
        }
    }

    /// Returns the comparison that holds while the key is unchanged.
    fn guard(&self) -> Compare {
        txn::key(&self.key).revision(self.current.as_ref().map_or(0, |it| it.mod_revision))
    }
}

/// Shows the changes, asks for confirmation, and applies them; exit code 1 if the keys have changed in the meantime.
pub(crate) async fn revert(global: &Global, args: Revert) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let range = selected(args.key, args.prefix);
    let to = revision_of(&kv, args.to).await?;
    if let Point::Time(time) = args.to {
        // A time of day that is a little late means yesterday.
        let time = format_time(time);
        if to == 1 {
            let hint = "check the time and the time zone; to delete the keys, pass --to 1";
            return Err(Failure::usage(format!("the store was still empty at {time}"), hint));
        }
        narrate(&format!("at {time}, the store was at revision {to}"));
    }
    let seen = kv.revision().await.map_err(Failure::Read)?;
    let steps = plan(&kv, net_changes(&kv, range.clone(), to, seen).await?).await?;
    if steps.is_empty() {
        narrate(&format!("nothing to revert since revision {to}"));
        suggest_prefix(&range);
        return Ok(());
    }
    print_steps(&mut output, &steps)?;
    let keys = counted(steps.len() as u64, "key");
    if args.dry_run {
        narrate(&format!("would revert {keys} to revision {to}"));
        return Ok(());
    }
    if !global.yes {
        ask::ensure_interactive(&format!("revert {keys}"))?;
        ask::confirm(&format!("revert {keys} to revision {to}?"), "nothing was reverted").await?;
    }
    let revision = match args.in_batches {
        true => apply_in_batches(&kv, &steps).await?,
        false => apply(&kv, range, seen, &steps).await?,
    };
    if output.format() == Format::Json {
        let done = Object::new().with("type", "reverted").with("keys", steps.len()).with("to", to);
        output.line(&done.with("revision", revision).to_line())?;
    } else {
        narrate(&format!("reverted {keys} to revision {to}, at revision {revision}"));
    }
    output.flush()
}

/// Returns the steps that undo `changes`, except where that would break a lock or outlive a lease.
async fn plan(kv: &Client, changes: Vec<Change>) -> Result<Vec<Step>, Failure> {
    let (mut steps, mut locks, mut expired, mut detached) = (Vec::new(), 0, 0, 0);
    let old_leases = changes.iter().filter_map(|change| Some(change.previous.as_ref()?.lease));
    let live_leases = lease_ttls(kv, old_leases.filter(|lease| *lease != 0).collect()).await;
    let live_leases = live_leases.map_err(Failure::Read)?;
    for Change { key, now: current, previous: old, .. } in changes {
        if current.iter().chain(&old).any(|it| lock_queue(&key, it.lease).is_some()) {
            locks += 1;
            continue;
        }
        let old_lease = old.as_ref().map_or(0, |old| old.lease);
        let mut target = old.map(|old| (old.value, old.lease));
        if let Some((_value, lease)) = &mut target {
            match &current {
                _ if *lease == 0 || live_leases.contains_key(lease) => {}
                Some(current) => *lease = current.lease,
                None => {
                    expired += 1;
                    continue;
                }
            }
        }
        if target != current.as_ref().map(|it| (it.value.clone(), it.lease)) {
            detached += u64::from(old_lease != 0 && matches!(target, Some((_, 0))));
            steps.push(Step { key, current, target });
        }
    }
    if locks > 0 {
        narrate(&format!("skipping {}", counted(locks, "lock key")));
    }
    if expired > 0 {
        narrate(&format!(
            "skipping {} whose lease has ended or is not yours; `kvctl put KEY --from-revision WHEN` restores such a key",
            counted(expired, "key")
        ));
    }
    if detached > 0 {
        let keys = counted(detached, "key");
        narrate(&format!(
            "warning: {keys} will not expire, since the earlier lease has ended or is not yours"
        ));
    }
    Ok(steps)
}

fn print_steps(output: &mut Output, steps: &[Step]) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for step in steps {
        let current = step.current.as_ref().map(|it| &it.value);
        let target = step.target.as_ref().map(|(value, _lease)| value);
        let fields = |show: fn(&[u8]) -> String| {
            let shown = [Some(&step.key), current, target]
                .map(|it| it.map_or_else(String::new, |it| show(it)));
            std::iter::once(step.action().to_owned()).chain(shown).collect::<Vec<String>>()
        };
        match output.format() {
            Format::Json => {
                let mut object =
                    Object::new().with("type", step.action()).with_bytes("key", &step.key);
                if let Some((value, lease)) = &step.target {
                    object = object.with_bytes("value", value).with("lease", *lease);
                }
                let current = step.current.as_ref().map(|it| item(it, false));
                output.line(&object.with_object("current", current).to_line())?;
            }
            Format::Plain | Format::Raw => output.line(&fields(escape).join("\t"))?,
            Format::Table => rows.push(fields(cell)),
        }
    }
    if !rows.is_empty() {
        output.table(&["action", "key", "current value", "new value"], rows)?;
    }
    output.flush()
}

/// Applies all steps in one transaction, unless `range` has changed since the revision `seen`.
async fn apply(kv: &Client, range: KeyRange, seen: u64, steps: &[Step]) -> Result<u64, Failure> {
    // One comparison notices any put, so only existing keys need their own, which notices a delete. That fits twice as many
    // deleted keys into the transaction. Deletes of other keys are harmless: the revert does not write them.
    let no_puts = txn::each_of(range).revision_is(Relation::Less, seen + 1);
    let no_deletes = steps.iter().filter(|step| step.current.is_some()).map(Step::guard);
    let revert = kv.txn().when([no_puts]).when(no_deletes).then(steps.iter().map(Step::operation));
    match revert.commit().await {
        Ok(committed) if committed.succeeded => Ok(committed.revision),
        Ok(_) => Err(conflict(0)),
        Err(error) if is_too_large(&error) => Err(Failure::Write(error.with_hint(
            "nothing was reverted; pass --in-batches, use a longer prefix, or raise the limit on every node",
        ))),
        Err(error) => Err(Failure::Write(error)),
    }
}

/// Applies the steps in several transactions, and stops at the first one whose keys have changed.
async fn apply_in_batches(kv: &Client, steps: &[Step]) -> Result<u64, Failure> {
    let (mut done, mut keys_max, mut revision) = (0, BATCH_KEYS, 0);
    while done < steps.len() {
        let mut bytes = 0;
        let fits = |step: &&Step| {
            let is_full = bytes >= BATCH_BYTES;
            bytes += step.key.len() + step.target.as_ref().map_or(0, |(value, _lease)| value.len());
            !is_full
        };
        let batch: Vec<&Step> = steps.iter().skip(done).take(keys_max).take_while(fits).collect();
        let revert = kv.txn().when(batch.iter().map(|step| step.guard()));
        match revert.then(batch.iter().map(|step| step.operation())).commit().await {
            Ok(committed) if committed.succeeded => {
                (done, revision) = (done + batch.len(), committed.revision);
            }
            Ok(_) => return Err(conflict(done)),
            Err(error) if is_too_large(&error) && batch.len() > 1 => {
                keys_max = batch.len() / 2;
            }
            Err(error) => {
                narrate(&format!(
                    "stopped after {}; run it again to continue",
                    counted(done as u64, "key")
                ));
                return Err(Failure::Write(error));
            }
        }
    }
    Ok(revision)
}

/// A revert is never malformed, so bad input means that it has too many operations.
fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::BadInput)
}

fn conflict(done: usize) -> Failure {
    let reverted = match done {
        0 => "nothing was reverted".to_owned(),
        _ => format!("stopped after {}", counted(done as u64, "key")),
    };
    narrate(&format!(
        "the keys have changed in the meantime: {reverted}; run it again to see the new changes"
    ));
    Failure::No
}
