//! `revert`: undoes changes, as a new revision. Each of Kubernetes' objects gets one of its own.

use kv_client::{Client, Conditional, Effect, Error, ErrorKind, tools::Point, transaction as txn};
use kv_formats::jsonl::Object;
use kv_types::{KeyRange, Relation, Revision, units::counted};

use super::kubernetes;
use super::plan::{Period, Plan, plan};
use super::selection::Selection;
use super::source::History;
use crate::args::{Format, Global, Revert};
use crate::ask;
use crate::changes::Preview;
use crate::commands::{client, steps::Step};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::time::format_time;

/// The number of keys in the first transaction of `--in-batches`. It is halved while the nodes reject it as too large.
const BATCH_KEYS: usize = 1000;
/// The size of the keys and values at which a batch ends.
const BATCH_BYTES: usize = 4 << 20;
/// No node accepts a larger transaction.
const ATOMIC_BYTES_MAX: usize = 16 << 20;
const SPLIT_HINT: &str = "nothing was reverted; pass --in-batches, use a longer prefix, or raise the limit on every node";

/// Shows the changes, asks for confirmation, and applies them; exit code 1 if the keys have changed in the meantime.
pub(crate) async fn revert(global: &Global, args: &Revert) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let history = History::open(global, &args.backup).await?.until_now(&kv).await?;
    let (period, selection) = match kubernetes::deletion(args)? {
        Some(deletion) => {
            (kubernetes::period(&history, &deletion).await?, Selection::of_deletion(deletion))
        }
        None => {
            let selection =
                Selection::new(args.key.as_deref(), args.prefix.as_ref(), &args.filters);
            (period(&history, &selection, args).await?, selection)
        }
    };
    let preview = Preview::new(&mut output, global, args.values);
    let mut plan = plan(&kv, &history, &selection, period, args.liberties, preview)
        .await
        .map_err(Failure::unfinished)?;
    let to = period.after;
    let count = plan.len() + plan.objects.len();
    if count == 0 {
        let since = if args.to.is_some() { to } else { to + 1 };
        narrate(&format!("nothing to revert since revision {since}"));
        if plan.keeps_changes {
            return Err(Failure::No);
        }
        // Keys that are as they were make a repeated revert succeed.
        if plan.has_changes() || !selection.has_author() && selection.has_keys(&kv).await? {
            return Ok(());
        }
        narrate("nothing matches the selection");
        selection.suggest();
        return Err(Failure::No);
    }
    let keys = counted(count as u64, "key");
    let what = match args.to {
        Some(_) => format!("{keys} to revision {to}"),
        None => format!("{keys} changed in revisions {} to {}", to + 1, period.until),
    };
    if args.dry_run {
        narrate(&format!("would revert {what}"));
        return Ok(());
    }
    if !global.yes {
        ask::ensure_interactive(&format!("revert {keys}"))?;
        ask::confirm(&format!("revert {what}?"), "nothing was reverted").await?;
    }
    // The user expects a whole range to be as it was, but undoing some changes does not concern the other keys.
    let is_whole = args.to.is_some() && !selection.is_filtered();
    let revision = match args.in_batches {
        _ if plan.len() == 0 => Revision::ZERO,
        true => apply_in_batches(&kv, &mut plan).await?,
        false => apply(&kv, is_whole.then_some((selection.range, period.seen)), &mut plan).await?,
    };
    let objects = plan.objects.write(&kv).await?;
    if objects.conflicts > 0 {
        let [skipped, others] =
            [objects.conflicts, count as u64 - objects.conflicts].map(|it| counted(it, "key"));
        narrate(&format!("reverted {others}, but not the {skipped} above"));
        return Err(Failure::No);
    }
    let revision = revision.max(objects.revision);
    if output.format() == Format::Json {
        let done = Object::new().with("type", "reverted").with("keys", count).with("to", to.0);
        output.line(&done.with("revision", revision.0).to_line())?;
    } else {
        narrate(&format!("reverted {what}, at revision {revision}"));
    }
    output.flush()
}

async fn period(
    history: &History,
    selection: &Selection,
    args: &Revert,
) -> Result<Period, Failure> {
    let Some(start) = args.to.or(args.since) else {
        return Err(Failure::usage("no revision or time was given", "pass --to or --since"));
    };
    let after = match history.point(start).await {
        Point::Revision(revision) if args.to.is_some() => revision,
        Point::Revision(revision) => (revision - 1).max(Revision::FIRST),
        Point::Time(time) => {
            let revision = match args.to {
                Some(_) => history.revision_at(time).await?,
                None => history.revision_before(time).await?,
            };
            // A time of day that is a little late means yesterday.
            let time = format_time(time);
            if revision == Revision::FIRST && !selection.has_author() {
                let hint = "check the time and the time zone; to delete the keys, pass --to 1";
                return Err(Failure::usage(format!("the store was still empty at {time}"), hint));
            }
            narrate(&format!("at {time}, the store was at revision {revision}"));
            revision
        }
    };
    let until = match args.until {
        Some(until) => Some(history.revision_of(until).await?),
        None => None,
    };
    // Report a revision that cannot be read, even if nothing has changed.
    history.check(&selection.range, after).await?;
    if until.is_some_and(|until| until < after) {
        return Err(Failure::usage("--until is before --since", "swap them"));
    }
    let seen = history.newest().await?;
    Ok(Period { after, until: until.map_or(seen, |until| until.min(seen)), seen })
}

/// Returns the steps from `first` on, up to a number of them, or until they reach a size.
fn batch(
    plan: &mut Plan,
    first: usize,
    keys_max: usize,
    bytes_max: usize,
) -> Result<Vec<Step>, Failure> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for step in plan.steps(first).take(keys_max) {
        let step = step?;
        bytes += step.key.len() + step.value.as_ref().map_or(0, |value| value.len());
        batch.push(step);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(batch)
}

/// Applies all steps in one transaction, unless one of their keys has changed, or any in `unchanged` since its revision.
async fn apply(
    kv: &Client,
    unchanged: Option<(KeyRange, Revision)>,
    plan: &mut Plan,
) -> Result<Revision, Failure> {
    let steps = batch(plan, 0, usize::MAX, ATOMIC_BYTES_MAX)?;
    if steps.len() < plan.len() {
        let message = format!(
            "the old values exceed {} MiB, which is too much for one transaction",
            ATOMIC_BYTES_MAX >> 20
        );
        return Err(Failure::Write(Error::new(
            ErrorKind::TooLarge,
            Effect::None,
            message,
            SPLIT_HINT,
        )));
    }
    // One comparison notices any put, so only existing keys need their own, which notices a delete. That fits twice as many
    // deleted keys into the transaction. Deletes of other keys are harmless: the revert does not write them.
    let no_puts =
        unchanged.map(|(range, seen)| txn::each_of(range).revision_is(Relation::Less, seen + 1));
    let guarded = steps.iter().filter(|step| no_puts.is_none() || step.current != Revision::ZERO);
    let revert = kv.txn().when(guarded.map(Step::guard)).when(no_puts);
    match revert.then(steps.iter().map(Step::operation)).commit().await {
        Ok(Conditional::Applied(committed)) => Ok(committed.revision),
        Ok(_) => Err(conflict(0)),
        Err(error) if is_too_large(&error) => Err(Failure::Write(error.with_hint(SPLIT_HINT))),
        Err(error) => Err(write_failed(error)),
    }
}

/// Applies the steps in several transactions, and stops at the first one whose keys have changed.
async fn apply_in_batches(kv: &Client, plan: &mut Plan) -> Result<Revision, Failure> {
    plan.shrink_first();
    let (mut done, mut keys_max, mut revision) = (0, BATCH_KEYS, Revision::ZERO);
    while done < plan.len() {
        let batch = batch(plan, done, keys_max, BATCH_BYTES)?;
        let revert =
            kv.txn().when(batch.iter().map(Step::guard)).then(batch.iter().map(Step::operation));
        let (count, committed) = (batch.len(), revert.commit().await.map_err(write_failed));
        match committed {
            Ok(Conditional::Applied(committed)) => {
                (done, revision) = (done + count, committed.revision)
            }
            Ok(_) => return Err(conflict(done)),
            Err(Failure::Write(error)) if is_too_large(&error) && count > 1 => keys_max = count / 2,
            Err(failure) => {
                let done = counted(done as u64, "key");
                narrate(&format!("stopped after {done}; run it again to continue"));
                return Err(failure);
            }
        }
    }
    Ok(revision)
}

/// Replaces the usual advice for a full store, which is to compact it.
fn write_failed(error: Error) -> Failure {
    Failure::Write(match error.kind() == ErrorKind::NoSpace {
        true => error.with_hint(
            "do not compact yet, because the revert needs the history: raise `quota.size` or free disk space, or first save the \
             old values with `kvctl export --at WHEN`",
        ),
        false => error,
    })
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
