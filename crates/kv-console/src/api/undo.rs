//! Undoes the changes to a prefix in the revisions from `after`, exclusive, to `upto`.
//!
//! The preview and the edit both plan as of one revision, so the edit does what was shown. It is one transaction, which fails if
//! one of its keys has changed since. `kvctl revert` handles what does not fit, and keys with leases.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::{
    Check, Compare, CompareKeys, Fault, KeyValue, Relation, Transaction, TransactionOperation,
    revert::{self, Action, Verdict},
};
use serde_json::{Value, json};

use super::{base64, store::Store};
use crate::query::Query;

const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 4 << 20;
/// The number of pages of changes that are read.
const READS_MAX: usize = 64;

/// The writes that undo a period.
#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    /// The number of keys that are skipped, because they changed again after the period.
    changed_later: usize,
    /// The number of keys that are skipped, because they have or had a lease.
    leased: usize,
}

struct Step {
    key: Bytes,
    action: Action,
    /// The key's revision, or 0 if it does not exist.
    seen: u64,
    /// The value to restore, or `None` to delete the key.
    value: Option<Bytes>,
}

/// Lists the writes. The period may instead start at `unix_ms`, and by default ends now.
pub(super) async fn preview(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let after = match query.number("unix_ms")? {
        Some(unix_ms) => store.revision_at(unix_ms).await?,
        None => query.required_number("after")?,
    };
    let revision = store.refresh().await?;
    let upto = query.number("upto")?.unwrap_or(revision);
    let plan = Plan::new(store, &query.bytes("prefix")?, [after, upto], revision).await?;
    let describe = |step: &Step| json!({ "key": base64(&step.key), "action": step.action.name() });
    let steps = plan.steps.iter().map(describe);
    Ok(json!({
        "after": after,
        "upto": upto,
        "revision": revision,
        "steps": Value::from_iter(steps),
        "changed_later": plan.changed_later,
        "leased": plan.leased,
    }))
}

/// Returns the transaction that the preview at `revision` has shown.
pub(super) async fn transaction(
    store: &mut Store<'_>,
    query: Query<'_>,
) -> Result<Transaction, Fault> {
    let period = [query.required_number("after")?, query.required_number("upto")?];
    let (prefix, revision) = (query.bytes("prefix")?, query.required_number("revision")?);
    store.refresh().await?;
    let steps = Plan::new(store, &prefix, period, revision).await?.steps.into_iter();
    let (when, then) = steps
        .map(|Step { key, seen, value, .. }| {
            let check = Check::ModRevision(Relation::Equal, seen);
            let compare = Compare { keys: CompareKeys::One(key.clone()), check };
            let write = match value {
                Some(value) => {
                    TransactionOperation::Put { key, value, lease: 0, return_previous: false }
                }
                None => TransactionOperation::Delete { key, return_previous: false },
            };
            (compare, write)
        })
        .unzip();
    Ok(Transaction { when, then, otherwise: Vec::new() })
}

impl Plan {
    async fn new(
        store: &Store<'_>,
        prefix: &Bytes,
        [after, upto]: [u64; 2],
        revision: u64,
    ) -> Result<Self, Fault> {
        let (mut plan, mut bytes) = (Self::default(), 0);
        let revision_of = |item: &Option<KeyValue>| item.as_ref().map_or(0, |it| it.mod_revision);
        for key in changed_keys(store, prefix, after, upto.min(revision)).await? {
            let at = async |at| store.get(&key, Some(at)).await.map(|(item, _memory)| item);
            let now = at(revision).await?;
            if upto < revision && revision_of(&at(upto).await?) != revision_of(&now) {
                plan.changed_later += 1;
                continue;
            }
            let then = at(after).await?;
            let is_leased = now.iter().chain(&then).any(|it| it.lease != 0);
            let action = match revert::plan(&key, now.as_ref(), then.as_ref(), |_lease| false) {
                Verdict::Unchanged => continue,
                Verdict::Write { action, .. } if !is_leased => action,
                Verdict::Write { .. } | Verdict::Lock | Verdict::Expired | Verdict::Owned => {
                    plan.leased += 1;
                    continue;
                }
            };
            let value = then.map(|it| it.value);
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if bytes > BYTES_MAX {
                return Err(too_large());
            }
            plan.steps.push(Step { key, action, seen: revision_of(&now), value });
        }
        Ok(plan)
    }
}

async fn changed_keys(
    store: &Store<'_>,
    prefix: &Bytes,
    mut after: u64,
    upto: u64,
) -> Result<BTreeSet<Bytes>, Fault> {
    let (ranges, mut keys) = (store.readable_in(prefix)?, BTreeSet::new());
    for _ in 0..READS_MAX {
        if after >= upto || keys.len() > KEYS_MAX {
            break;
        }
        let (changes, complete_upto) = store.changes(&ranges, after).await?;
        let in_period = changes.iter().filter(|change| change.revision <= upto);
        // A copy, since a key may share its buffer with the values.
        keys.extend(in_period.map(|change| Bytes::copy_from_slice(&change.key)));
        after = complete_upto;
    }
    if after < upto || keys.len() > KEYS_MAX { Err(too_large()) } else { Ok(keys) }
}

fn too_large() -> Fault {
    let reason = format!(
        "this is too much for the console, which undoes up to {KEYS_MAX} keys and {} MiB: use `kvctl revert`",
        BYTES_MAX >> 20
    );
    Fault::BadInput { reason }
}
