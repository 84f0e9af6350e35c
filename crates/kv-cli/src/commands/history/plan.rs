//! Plans a revert: finds the keys to undo, decides what to write to each, and shows that to the user.
//!
//! A plan holds every key in memory. The old values go to a temporary file if there are many, so that a compaction during the
//! confirmation loses none.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_backup::{continuous::Values, lease_ttls};
use kv_client::{Client, ErrorKind, Stamp, transaction as txn};
use kv_formats::kubernetes::is_being_deleted;
use kv_types::{
    Change, KeyValue, LeaseId, Revision,
    revert::{self, Verdict},
    units::{Warning, counted},
};

use super::selection::Selection;
use super::source::{History, READS_MAX, Stamps, read};
use super::splits::{Fate, refuse_splits};
use crate::args::Liberties;
use crate::changes::Preview;
use crate::commands::steps::{Objects, Step};
use crate::failure::Failure;
use crate::output::{Print as _, escape, narrate};
use crate::progress::Progress;

/// The number of objects in deletion that are named.
const TERMINATING_SHOWN: u64 = 5;

/// The revisions of a revert.
#[derive(Clone, Copy)]
pub(super) struct Period {
    /// The revision before the first one to undo.
    pub(super) after: Revision,
    /// The last revision to undo.
    pub(super) until: Revision,
    /// The current revision.
    pub(super) seen: Revision,
}

/// A key that has a change to undo.
struct Damage {
    /// The revision before its latest uninterrupted run of such changes.
    good: Revision,
    /// Whether another change has followed them.
    is_superseded: bool,
    /// Its current `mod_revision`, or 0 if it does not exist.
    current: Revision,
    /// The revisions of its first and its last change to undo.
    changes: (Revision, Revision),
}

/// The writes of a revert.
pub(super) struct Plan {
    damaged: Vec<(Box<[u8]>, Damage)>,
    /// The old items, in the order of `damaged`.
    old: Values,
    /// The indexes of the keys to write, each with its new lease, and whether it grows.
    steps: Vec<(usize, LeaseId, bool)>,
    /// The writes of Kubernetes' objects, which are not among `steps`.
    pub(super) objects: Objects,
    /// Whether a selected change stays.
    pub(super) keeps_changes: bool,
}

impl Plan {
    /// Returns the number of [`steps`](Self::steps).
    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether any change is selected, even one that needs no write.
    pub(super) const fn has_changes(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Puts the steps that free space first. No intermediate state then exceeds a limit that the last one meets.
    pub(super) fn shrink_first(&mut self) {
        self.steps.sort_by_key(|(_index, _lease, grows)| *grows);
    }

    /// Returns the steps from the one at `first` on.
    pub(super) fn steps(&mut self, first: usize) -> impl Iterator<Item = Result<Step, Failure>> {
        let Self { damaged, old, steps, .. } = self;
        steps[first..].iter().map(|&(index, lease, _grows)| {
            let ((key, damage), value) = (&damaged[index], old.get(index)?.map(|it| it.value));
            Ok(Step { key: Bytes::copy_from_slice(key), current: damage.current, value, lease })
        })
    }
}

/// The numbers of keys that are not reverted in full.
#[derive(Default)]
struct Exceptions {
    changed: u64,
    locks: u64,
    expired: u64,
    owned: u64,
    terminating: u64,
    foreign: u64,
}

/// Prints and returns the steps that undo the selected changes, except where that would break a lock or outlive a lease.
pub(super) async fn plan(
    kv: &Client,
    history: &History,
    selection: &Selection,
    period: Period,
    liberties: Liberties,
    preview: Preview<'_>,
) -> Result<Plan, Failure> {
    let damaged = Vec::from_iter(survey(history, selection, period).await?);
    let mut old =
        history.values(&Vec::from_iter(damaged.iter().map(|(key, it)| (&**key, it.good)))).await?;
    let mut planner = Planner {
        kv,
        preview,
        is_permanent: liberties.permanent,
        leases: BTreeMap::new(),
        exceptions: Exceptions::default(),
    };
    let (mut steps, mut fates) = (Vec::new(), Vec::with_capacity(damaged.len()));
    let (mut objects, mut revisions) = (Objects::new(), None::<(Revision, Revision)>);
    for (first, part) in (0..).step_by(READS_MAX).zip(damaged.chunks(READS_MAX)) {
        let now = part.iter().map(|(key, damage)| async move {
            if damage.current == Revision::ZERO {
                Ok(None)
            } else {
                read(kv, key, period.seen).await
            }
        });
        let now: Vec<_> = stream::iter(now).buffered(READS_MAX).try_collect().await?;
        let then = (first..first + part.len())
            .map(|index| old.get(index))
            .collect::<Result<Vec<_>, _>>()?;
        planner.look_up_leases(then.iter().flatten()).await?;
        for (((index, (key, damage)), now), then) in (first..).zip(part).zip(now).zip(then) {
            let key = Bytes::copy_from_slice(key);
            let size = |item: &Option<KeyValue>| item.as_ref().map(|it| it.value.len());
            let grows = size(&then) > size(&now);
            let is_as_it_was =
                now.as_ref().map(|it| &it.value) == then.as_ref().map(|it| &it.value);
            let has_expired = planner.has_expired(then.as_ref());
            let fate = if !damage.is_superseded {
                planner.undo(&key, now.clone(), then.clone()).await?
            } else if is_as_it_was {
                // The later change may be an earlier run of this revert.
                Fate::Unchanged
            } else {
                planner.exceptions.changed += 1;
                planner.preview.push("keep", &key, now.as_ref(), None)?;
                Fate::Kept
            };
            let fate = if fate == Fate::Kept && has_expired { Fate::Reused } else { fate };
            if let Fate::Written { lease } = fate {
                let (first, last) = damage.changes;
                revisions =
                    Some(revisions.map_or((first, last), |it| (it.0.min(first), it.1.max(last))));
                let created = then.as_ref().map_or(Revision::ZERO, |it| it.create_revision);
                let step =
                    Step { key, current: damage.current, value: then.map(|it| it.value), lease };
                if !objects.take(&step, now.as_ref().map(|it| &*it.value), created)? {
                    steps.push((index, lease, grows));
                }
            }
            fates.push(fate);
        }
    }
    planner.finish()?;
    let keeps_changes = fates.iter().any(|it| matches!(it, Fate::Gone | Fate::Reused | Fate::Kept));
    if !liberties.partial && selection.may_split_transactions(keeps_changes) {
        let fate_of =
            |key: &[u8], revision| match damaged.binary_search_by(|(it, _)| (**it).cmp(key)) {
                Ok(index) if revision > damaged[index].1.good => fates[index],
                Ok(_) | Err(_) => Fate::Kept,
            };
        if let Some(revisions) = revisions {
            refuse_splits(history, &selection.range, &[revisions], fate_of).await?;
        }
    }
    Ok(Plan { damaged, old, steps, objects, keeps_changes })
}

async fn survey(
    history: &History,
    selection: &Selection,
    period: Period,
) -> Result<BTreeMap<Box<[u8]>, Damage>, Failure> {
    let Period { after, until, seen } = period;
    let mut damaged = BTreeMap::<Box<[u8]>, Damage>::new();
    let note = |Change { revision, key, now, .. }, stamp: Stamp| {
        let current = now.map_or(Revision::ZERO, |now| now.mod_revision);
        let is_selected = revision <= until && selection.matches_author(&stamp);
        match damaged.get_mut(&*key) {
            Some(damage) => {
                if is_selected {
                    damage.changes.1 = revision;
                    if damage.is_superseded {
                        damage.good = revision - 1;
                    }
                }
                (damage.current, damage.is_superseded) = (current, !is_selected);
            }
            None if is_selected && selection.matches_key(&key) => {
                // Without an author, this is the key's first change since `after`, and one revision serves all keys.
                let good = if selection.has_author() { revision - 1 } else { after };
                // A copy, since the key shares its buffer with many values.
                damaged.insert(
                    key[..].into(),
                    Damage { good, is_superseded: false, current, changes: (revision, revision) },
                );
            }
            None => {}
        }
        Ok(())
    };
    let stamps = if selection.has_author() { Stamps::Needed } else { Stamps::Unneeded };
    let progress = Progress::new(Some(seen.since(after)));
    history.replay(&selection.range, (after, seen), stamps, progress, note).await?;
    Ok(damaged)
}

/// What is known about a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lease {
    /// It has ended, or the user may not see it.
    Missing,
    Live,
    Usable,
    /// The user may see it, but not attach keys to it.
    Foreign,
}

struct Planner<'a> {
    kv: &'a Client,
    preview: Preview<'a>,
    is_permanent: bool,
    leases: BTreeMap<LeaseId, Lease>,
    exceptions: Exceptions,
}

impl Planner<'_> {
    async fn look_up_leases(
        &mut self,
        items: impl Iterator<Item = &KeyValue>,
    ) -> Result<(), Failure> {
        let is_new = |lease: &LeaseId| *lease != LeaseId::NONE && !self.leases.contains_key(lease);
        let leases: BTreeSet<LeaseId> = items.map(|it| it.lease).filter(is_new).collect();
        let live = lease_ttls(self.kv, leases.clone()).await.map_err(Failure::Read)?;
        let state =
            |lease| (lease, if live.contains_key(&lease) { Lease::Live } else { Lease::Missing });
        self.leases.extend(leases.into_iter().map(state));
        Ok(())
    }

    /// Returns whether an old value had a lease that has ended.
    fn has_expired(&self, then: Option<&KeyValue>) -> bool {
        then.is_some_and(|it| self.leases.get(&it.lease) == Some(&Lease::Missing))
    }

    /// Returns whether the user may attach `key` to a lease. One refusal would fail the whole transaction.
    async fn may_use(&mut self, lease: LeaseId, key: &Bytes) -> bool {
        if let Some(known @ (Lease::Usable | Lease::Foreign)) = self.leases.get(&lease) {
            return *known == Lease::Usable;
        }
        // Permissions are checked for both branches of a transaction.
        let never = [txn::key(key).exists(), txn::key(key).absent()];
        let test = self.kv.txn().when(never).then([txn::put(key, "").lease_id(lease)]);
        let is_usable = !test.commit().await.is_err_and(|it| it.kind() == ErrorKind::Denied);
        self.leases.insert(lease, if is_usable { Lease::Usable } else { Lease::Foreign });
        is_usable
    }

    /// Prints the write that returns a key to what it was `then`, if there is one.
    async fn undo(
        &mut self,
        key: &Bytes,
        now: Option<KeyValue>,
        then: Option<KeyValue>,
    ) -> Result<Fate, Failure> {
        let has_expired = self.has_expired(then.as_ref());
        let mut verdict = revert::plan(key, now.as_ref(), then.as_ref(), has_expired);
        if verdict == Verdict::Expired && self.is_permanent {
            verdict = revert::permanently(now.as_ref());
        }
        self.exceptions.locks += u64::from(verdict == Verdict::Lock);
        self.exceptions.expired += u64::from(verdict == Verdict::Expired);
        let (action, lease) = match verdict {
            Verdict::Write { action, lease } => (action, lease),
            Verdict::Unchanged => return Ok(Fate::Unchanged),
            _ if revert::is_gone_anyway(verdict, now.as_ref()) => return Ok(Fate::Gone),
            Verdict::Lock | Verdict::Expired => return Ok(Fate::Kept),
            Verdict::Owned => {
                self.exceptions.owned += 1;
                return self.preview.push("keep", key, now.as_ref(), None).map(|()| Fate::Kept);
            }
        };
        if lease != LeaseId::NONE && !self.may_use(lease, key).await {
            self.exceptions.foreign += 1;
            return Ok(Fate::Kept);
        }
        if then.as_ref().is_some_and(|then| is_being_deleted(&then.value) == Some(true)) {
            self.exceptions.terminating += 1;
            if self.exceptions.terminating <= TERMINATING_SHOWN {
                Warning::TerminatingObject
                    .print(format!("Kubernetes was already deleting {}", escape(key)));
            }
        }
        let target = then.as_ref().map(|then| (&*then.value, lease));
        self.preview.push(action.name(), key, now.as_ref(), target)?;
        Ok(Fate::Written { lease })
    }

    fn finish(self) -> Result<(), Failure> {
        self.preview.finish()?;
        let Exceptions { changed, locks, expired, owned, terminating, foreign } = self.exceptions;
        let keys = |count| counted(count, "key");
        let by_hand = "`kvctl put KEY --from-revision WHEN` restores such a key";
        for (count, message) in [
            (changed, format!("keeping {} with a later change", keys(changed))),
            (owned, format!("keeping {} that another lease owns now; {by_hand}", keys(owned))),
            (locks, format!("skipping {}", counted(locks, "lock key"))),
            (
                expired,
                format!(
                    "skipping {} whose lease has ended or is not yours; --permanent restores values without it",
                    keys(expired)
                ),
            ),
            (foreign, format!("skipping {} whose lease you may not use; {by_hand}", keys(foreign))),
        ] {
            if count > 0 {
                narrate(&message);
            }
        }
        if terminating > 0 {
            Warning::TerminatingObject.print(format!(
                "Kubernetes will delete {} with a deletionTimestamp again, and their contents; start earlier, or use \
                 --namespace or --crd",
                counted(terminating, "object")
            ));
        }
        Ok(())
    }
}
