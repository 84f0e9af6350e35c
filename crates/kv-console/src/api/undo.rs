//! Undoes the changes to a `key`, or to a `prefix`, in the revisions from `after`, exclusive, to `upto`.
//!
//! The preview and the edit both plan as of one revision, so the edit does what was shown. Its [`Writes`] fail if
//! their keys have changed since. `kvctl revert` handles what does not fit.
//!
//! Each of these needs its own parameter:
//!
//! * `all`: an empty prefix.
//! * `permanent`: restoring a value whose lease has ended.
//! * `owned`: reverting a key that belongs to another lease now.
//! * `partial`: undoing only a part of a transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::revert::{self, Action, Verdict};
use kv_types::{Change, Fault, KeyRange, KeyValue, LeaseId, Revision, Transaction, WriteOperation};
use serde_json::{Value, json};

use super::{
    base64, lease_id, leases,
    splits::{self, Split},
    store::Store,
    writes::{Writes, guarded},
};
use crate::query::Query;

const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 4 << 20;
/// The number of pages of changes that are read.
const READS_MAX: usize = 64;

/// The keys that have changed in a period, each with the revisions of its changes.
type Changed = BTreeMap<Bytes, Vec<Revision>>;

/// The writes that undo a period.
#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    /// The number of keys that are skipped, because they changed again after the period.
    changed_later: usize,
    /// The number of keys that are skipped, because they belong to a lock.
    locks: usize,
    /// The number of keys that are written only with `permanent`.
    expired: usize,
    /// The number of keys that are written only with `owned`.
    owned: usize,
    /// The keys that end up as they were before the period, or would be gone anyway.
    undone: BTreeSet<Bytes>,
    /// The keys whose old values have expired, so that a deletion of them makes no difference.
    outlived: BTreeSet<Bytes>,
    /// The revisions that the steps take back, or `None` if there were too many changes to list them.
    revisions: Option<BTreeSet<Revision>>,
    /// Whether each lease that was looked up has ended.
    has_ended: BTreeMap<LeaseId, bool>,
}

struct Step {
    key: Bytes,
    action: Action,
    /// The key's revision, or 0 if it does not exist.
    seen: Revision,
    /// The value to restore, or `None` to delete the key.
    value: Option<Bytes>,
    /// The lease to attach the value to, or 0.
    lease: LeaseId,
    /// The revision at which the key of the value was created.
    created: Revision,
    /// Whether the key is an object of Kubernetes now.
    is_object: bool,
}

/// Lists the writes. The period may instead start at `unix_ms`, and by default ends now.
pub(super) async fn preview(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let after = match query.number("unix_ms")? {
        Some(unix_ms) => store.revision_at(unix_ms).await?,
        None => query.required_number("after")?,
    };
    let revision = store.refresh().await?;
    let upto = query.number("upto")?.unwrap_or(revision);
    let plan = Plan::new(store, query, [after, upto], revision).await?;
    let steps = plan.steps.iter().map(|Step { key, action, lease, .. }| {
        json!({ "key": base64(key), "action": action.name(), "lease": lease_id(*lease) })
    });
    Ok(json!({
        "after": after,
        "upto": upto,
        "revision": revision,
        "steps": Value::from_iter(steps),
        "changed_later": plan.changed_later,
        "locks": plan.locks,
        "expired": plan.expired,
        "owned": plan.owned,
        "split": plan.split(store).await?.as_ref().map(Split::describe),
    }))
}

/// Returns the writes that the preview at `revision` has shown. Returns `None` if there are not as many `steps`, because a
/// lease has ended since.
pub(super) async fn writes(
    store: &mut Store<'_>,
    query: Query<'_>,
) -> Result<Option<Writes>, Fault> {
    let period = [query.required_number("after")?, query.required_number("upto")?];
    let revision = query.required_number("revision")?;
    store.refresh().await?;
    let plan = Plan::new(store, query, period, revision).await?;
    if query.number("steps")?.is_some_and(|shown: usize| shown != plan.steps.len()) {
        return Ok(None);
    }
    if plan.steps.is_empty() {
        return Err(refusal("there is nothing to undo: choose other keys or revisions"));
    }
    if !query.flag("partial") && plan.split(store).await?.is_some() {
        return Err(refusal("this may undo only a part of a transaction: pass `partial=yes`"));
    }
    let (mut writes, mut others) = (Writes::default(), Vec::new());
    for Step { key, seen, value, lease, created, is_object, .. } in plan.steps {
        let write = guarded(key.clone(), seen, value.clone(), lease);
        match value {
            Some(value) => {
                let other =
                    writes.objects.put(&key, &value, created.0, seen > Revision::ZERO, write);
                others.extend(other.map_err(|error| refusal(&error.to_string()))?);
            }
            None if is_object => writes.objects.delete(write),
            None => others.push(write),
        }
    }
    if !others.is_empty() {
        let (when, then) = others.into_iter().unzip();
        writes.together =
            Some(WriteOperation::Transaction(Transaction { when, then, otherwise: Vec::new() }));
    }
    Ok(Some(writes))
}

impl Plan {
    async fn new(
        store: &Store<'_>,
        query: Query<'_>,
        [after, upto]: [Revision; 2],
        revision: Revision,
    ) -> Result<Self, Fault> {
        let (changed, is_complete) = select(store, query, [after, upto.min(revision)]).await?;
        let (mut plan, mut revisions, mut bytes) = (Self::default(), BTreeSet::new(), 0);
        let revision_of =
            |item: &Option<KeyValue>| item.as_ref().map_or(Revision::ZERO, |it| it.mod_revision);
        for (key, changes) in changed {
            let at = async |at| store.get(&key, Some(at)).await.map(|(item, _memory)| item);
            let now = at(revision).await?;
            let then = at(after).await?;
            let versions = [now.as_ref(), then.as_ref()];
            if plan.has_expired(store, versions).await? {
                plan.outlived.insert(key.clone());
            }
            if upto < revision && revision_of(&at(upto).await?) != revision_of(&now) {
                plan.changed_later += 1;
                continue;
            }
            let Some((action, lease)) = plan.decide(store, query, &key, versions).await? else {
                continue;
            };
            let created = then.as_ref().map_or(Revision::ZERO, |it| it.create_revision);
            let is_object =
                now.as_ref().is_some_and(|it| kv_formats::kubernetes::is_object(&key, &it.value));
            let value = then.map(|it| it.value);
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            // A single value may be as large as the store allows.
            if bytes > BYTES_MAX && !plan.steps.is_empty() {
                return Err(too_large());
            }
            revisions.extend(changes);
            plan.undone.insert(key.clone());
            plan.steps.push(Step {
                key,
                action,
                seen: revision_of(&now),
                value,
                lease,
                created,
                is_object,
            });
        }
        plan.revisions = is_complete.then_some(revisions);
        Ok(plan)
    }

    /// Returns the write that reverts a key, with its lease, or records why there is none.
    async fn decide(
        &mut self,
        store: &Store<'_>,
        query: Query<'_>,
        key: &Bytes,
        [now, then]: [Option<&KeyValue>; 2],
    ) -> Result<Option<(Action, LeaseId)>, Fault> {
        let current_lease = now.map_or(LeaseId::NONE, |it| it.lease);
        let mut verdict = revert::plan(key, now, then, self.has_expired(store, [now, then]).await?);
        if verdict == Verdict::Expired {
            self.expired += 1;
            if query.flag("permanent") {
                verdict = revert::permanently(now);
            }
        }
        if verdict == Verdict::Unchanged || revert::is_gone_anyway(verdict, now) {
            self.undone.insert(key.clone());
        }
        Ok(match verdict {
            Verdict::Write { action, lease } => Some((action, lease)),
            Verdict::Expired | Verdict::Unchanged => None,
            Verdict::Owned => {
                self.owned += 1;
                let write = then
                    .map_or((Action::Delete, LeaseId::NONE), |_| (Action::Update, current_lease));
                query.flag("owned").then_some(write)
            }
            Verdict::Lock => {
                self.locks += 1;
                None
            }
        })
    }

    /// Returns whether the old value had a lease that has ended.
    async fn has_expired(
        &mut self,
        store: &Store<'_>,
        versions: [Option<&KeyValue>; 2],
    ) -> Result<bool, Fault> {
        let [current, lease] = versions.map(|it| it.map_or(LeaseId::NONE, |it| it.lease));
        if [LeaseId::NONE, current].contains(&lease) {
            return Ok(false);
        }
        if let Some(has_ended) = self.has_ended.get(&lease) {
            return Ok(*has_ended);
        }
        let has_ended = leases::find(store, lease).await?.is_none();
        self.has_ended.insert(lease, has_ended);
        Ok(has_ended)
    }

    async fn split(&self, store: &Store<'_>) -> Result<Option<Split>, Fault> {
        let stays = |change: &Change| {
            let is_moot = change.now.is_none() && self.outlived.contains(&change.key);
            !is_moot && !self.undone.contains(&change.key)
        };
        match &self.revisions {
            Some(revisions) => splits::find(store, revisions, stays).await,
            None => Ok((!self.steps.is_empty()).then_some(Split::Possible)),
        }
    }
}

/// Returns the selected keys, and whether all their changes are listed.
async fn select(
    store: &Store<'_>,
    query: Query<'_>,
    period: [Revision; 2],
) -> Result<(Changed, bool), Fault> {
    if query.raw("key").is_some() {
        let key = query.bytes("key")?;
        let (mut changed, is_complete) = changes(store, &[kv_types::only(&key)], period).await?;
        changed.entry(key).or_default();
        return Ok((changed, is_complete));
    }
    let prefix = query.bytes("prefix")?;
    if prefix.is_empty() && !query.flag("all") {
        return Err(refusal("the prefix is empty: to undo changes to all keys, pass `all=yes`"));
    }
    let (changed, is_complete) = changes(store, &store.readable_in(&prefix)?, period).await?;
    if is_complete { Ok((changed, true)) } else { Err(too_large()) }
}

/// Returns the changes in a period, and whether those are all.
async fn changes(
    store: &Store<'_>,
    ranges: &[KeyRange],
    [mut after, upto]: [Revision; 2],
) -> Result<(Changed, bool), Fault> {
    let mut changed = Changed::new();
    for _ in 0..READS_MAX {
        if after >= upto || changed.len() > KEYS_MAX {
            break;
        }
        let (changes, complete_upto) = store.changes(ranges, after).await?;
        for change in changes.iter().filter(|change| change.revision <= upto) {
            // A copy, since a key may share its buffer with the values.
            changed.entry(Bytes::copy_from_slice(&change.key)).or_default().push(change.revision);
        }
        after = complete_upto;
    }
    let is_complete = after >= upto && changed.len() <= KEYS_MAX;
    Ok((changed, is_complete))
}

fn too_large() -> Fault {
    refusal(&format!(
        "this is too much for the console, which undoes up to {KEYS_MAX} keys and {} MiB: use `kvctl revert`",
        BYTES_MAX >> 20
    ))
}

fn refusal(reason: &str) -> Fault {
    Fault::BadInput { reason: reason.to_owned() }
}
