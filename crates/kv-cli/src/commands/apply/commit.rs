//! Writes a plan in one transaction, unless its keys have changed.

use kv_client::{Client, Effect, Error, ErrorKind, transaction as txn};
use kv_types::{Compare, Relation, Revision, units::Warning};

use super::plan::{Plan, SPLIT_HINT, Step};
use crate::failure::Failure;
use crate::output::{Print as _, escape};

/// The defaults of the settings `limits.operations` and `limits.value`.
const DEFAULT_OPERATIONS_MAX: usize = 10_000;
const DEFAULT_VALUE_BYTES_MAX: usize = 1 << 20;

/// Returns the new revision.
pub(super) async fn commit(kv: &Client, plan: &Plan, prunes: bool) -> Result<Revision, Failure> {
    let written = match write_guarding_keys(kv, plan, prunes).await {
        Err(error) if is_too_large(&error) => write_guarding_prefix(kv, plan).await,
        written => written,
    };
    written.map_err(|error| Failure::Write(explain(error, plan)))
}

/// Warns of the limits that a dry run cannot test, since only the nodes know their settings.
pub(super) fn warn_about_default_limits(plan: &Plan) {
    if plan.writes() + prefix_guards(plan).count() > DEFAULT_OPERATIONS_MAX {
        Warning::NodeLimits.print("with the default limits.operations, the change is too large for one transaction; see `kvctl import`",
        );
    }
    for step in plan.puts().filter(|it| it.value.len() > DEFAULT_VALUE_BYTES_MAX) {
        Warning::NodeLimits
            .print(format!("the value of {} exceeds the default limits.value", escape(&step.key)));
    }
}

/// Compares every key of the plan, so that clients may keep writing the other keys under the prefix.
async fn write_guarding_keys(kv: &Client, plan: &Plan, prunes: bool) -> Result<Revision, Error> {
    let none_created =
        txn::each_of(plan.range.clone()).created_is(Relation::Less, plan.revision + 1);
    let guards = plan.puts().chain(&plan.deleted).chain(&plan.unchanged).map(guard);
    write(kv, plan, guards.chain(prunes.then_some(none_created))).await
}

/// Requires the whole prefix to be unchanged, which takes far fewer comparisons.
///
/// A comparison of a range notices puts, but not deletes; the count does. If a key that the plan does not put is deleted after
/// the count, the result is the same as if the delete had followed the transaction.
async fn write_guarding_prefix(kv: &Client, plan: &Plan) -> Result<Revision, Error> {
    if kv.count(plan.range.clone()).await?.count != plan.stored() {
        return Err(conflict());
    }
    write(kv, plan, prefix_guards(plan)).await
}

fn prefix_guards(plan: &Plan) -> impl Iterator<Item = Compare> {
    let no_puts = txn::each_of(plan.range.clone()).revision_is(Relation::Less, plan.revision + 1);
    plan.updated.iter().map(guard).chain([no_puts])
}

fn guard(step: &Step) -> Compare {
    txn::key(&step.key).revision(step.revision)
}

async fn write(
    kv: &Client,
    plan: &Plan,
    guards: impl Iterator<Item = Compare>,
) -> Result<Revision, Error> {
    let deletes = plan.deleted.iter().map(|it| txn::delete(&it.key));
    let puts = plan.puts().map(|it| txn::put(&it.key, &it.value));
    let committed = kv.txn().when(guards).then(deletes.chain(puts)).commit().await?;
    committed.applied().map(|it| it.revision).map_err(|_refused| conflict())
}

fn conflict() -> Error {
    Error::new(
        ErrorKind::ConditionFailed,
        Effect::None,
        "a key under the prefix has changed since the preview",
        "nothing was applied; run it again to see the new difference",
    )
}

/// The transaction is never malformed, so bad input means that it has too many operations.
fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::BadInput)
        && error.effect() == Effect::None
}

/// Replaces the general advice of an error where `apply` has better.
fn explain(error: Error, plan: &Plan) -> Error {
    if error.effect() == Effect::Unknown {
        return error.with_hint(
            "either all changes are applied or none; it is safe to run the command again",
        );
    }
    if !is_too_large(&error) {
        return error;
    }
    let hint = match plan.puts().find(|it| it.value.len() > DEFAULT_VALUE_BYTES_MAX) {
        Some(step) => {
            format!("{SPLIT_HINT}; the value of {} must also fit limits.value", escape(&step.key))
        }
        None => SPLIT_HINT.to_owned(),
    };
    Error::new(ErrorKind::TooLarge, Effect::None, error.to_string(), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_is_not_reported_as_a_refusal() {
        let error = Error::new(ErrorKind::Timeout, Effect::Unknown, "no response", "");
        let error = explain(error, &Plan::empty(kv_client::all()));
        assert!(error.hint().contains("safe to run the command again"), "{error:?}");
        assert_eq!(Failure::Write(error).exit_code(), 5);
    }
}
