//! `apply`: makes the keys under a prefix equal to a file, in one revision.
//!
//! Invariants
//! 1. Nothing is written unless every file is valid and has content.
//! 2. The transaction makes exactly the writes of the preview, or none.
//! 3. A key with a lease belongs to a running client: it is neither written nor pruned.
//! 4. A list is one value: no item of an earlier one stays.

mod commit;
mod file;
mod key_form;
mod plan;

use std::sync::Arc;

use kv_formats::jsonl::Object;
use kv_types::Revision;
use kv_types::units::counted;

pub(super) use self::file::Size;
use self::plan::Plan;
use super::{client, lists::ListsUnder};
use crate::args::{Apply, Format, Global};
use crate::ask;
use crate::changes::Preview;
use crate::failure::Failure;
use crate::output::{Output, narrate};

/// Shows the changes, asks for confirmation, and applies them.
pub(crate) async fn apply(global: &Global, mut args: Apply) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    args.reading.stored_lists = Some(Arc::new(ListsUnder::new(&kv, &args.prefix, args.keys)));
    let load = tokio::task::spawn_blocking({
        let args = args.clone();
        move || file::load(&args)
    });
    let wanted = load.await.map_err(|error| Failure::io("the file", error.into()))??;
    key_form::check(&kv, &args, &wanted).await?;
    let preview = Preview::new(&mut output, global, args.values);
    let plan = Plan::new(&kv, &args, wanted, preview).await.map_err(Failure::unfinished)?;
    plan.check_deletions(&args)?;
    if plan.kept > 0 {
        let reason = if args.prune {
            "keys with a lease are never pruned"
        } else {
            "--prune deletes those without a lease"
        };
        narrate(&format!(
            "keeping {} that the file does not have; {reason}",
            counted(plan.kept, "key")
        ));
    }
    let prefix = &args.prefix;
    if plan.writes() == 0 {
        let text = format!("nothing to change under {prefix}");
        return summarize(&mut output, &plan, "unchanged", plan.revision, &text);
    }
    let (created, updated, deleted) = (plan.created.len(), plan.updated.len(), plan.deleted.len());
    let changes = counted(plan.writes() as u64, "change");
    let what =
        format!("{changes} to {prefix} ({created} new, {updated} updated, {deleted} deleted)");
    if args.dry_run {
        commit::warn_about_default_limits(&plan);
        summarize(&mut output, &plan, "planned", plan.revision, &format!("would apply {what}"))
            .map_err(Failure::unfinished)?;
        return Err(Failure::No);
    }
    if !global.yes {
        ask::ensure_interactive(&format!("apply {changes}"))?;
        ask::confirm(&format!("apply {what}?"), "nothing was applied").await?;
    }
    let revision = commit::commit(&kv, &plan, args.prune).await?;
    summarize(
        &mut output,
        &plan,
        "applied",
        revision,
        &format!("applied {what} at revision {revision}"),
    )
}

/// Prints the result: `text` for people, or a JSON object of the given type.
fn summarize(
    output: &mut Output,
    plan: &Plan,
    kind: &str,
    revision: Revision,
    text: &str,
) -> Result<(), Failure> {
    if output.format() != Format::Json {
        narrate(text);
        return Ok(());
    }
    let summary = Object::new()
        .with("type", kind)
        .with("created", plan.created.len())
        .with("updated", plan.updated.len())
        .with("deleted", plan.deleted.len())
        .with("unchanged", plan.unchanged.len())
        .with("kept", plan.kept)
        .with("revision", revision.0);
    output.line(&summary.to_line())?;
    output.flush()
}
