//! Splits a history into per-key observations: reads at revisions, writes with revisions, and writes with unknown
//! outcomes.
//!
//! Responses that are invalid on their own are rejected here, so that later steps can trust every observation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::{
    Check, Condition, Consistency, Import, KeyRange, KeyValue, LeaseId, Projection, RangeRequest,
    Request, Response, Revision, WriteOperation,
};

use super::lease::{self, Attached};
use super::ordered::unordered;
use super::{UNCHECKED_PREFIX, Violation, describe, earliest, transaction};
use crate::history::{History, Moment, Operation, OperationId, Outcome, Text, puts};

/// The observations extracted from a history.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// The unordered observations of each key.
    pub(super) keys: BTreeMap<Bytes, KeyOperations>,
    /// The write at each revision, across all keys.
    pub(super) writes: BTreeMap<Revision, OperationId>,
    /// The operations that are ordered by revision, each with the earliest moment at which it may be placed.
    pub(super) placed: Vec<Placed>,
    pub(super) answered: usize,
    pub(super) unknown: usize,
}

/// An operation whose position in the order follows from its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Placed {
    pub(super) operation: OperationId,
    pub(super) revision: Revision,
    pub(super) writes: bool,
    pub(super) invoked: Moment,
    pub(super) completed: Moment,
}

/// The observations of one key.
#[derive(Debug, Default)]
pub(super) struct KeyOperations {
    /// Operations with a revision.
    pub(super) known: Vec<Known>,
    /// Writes whose effect was never observed.
    pub(super) unknown: Vec<Unknown>,
}

/// An operation on one key with a revision.
#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) operation: OperationId,
    pub(super) revision: Revision,
    pub(super) invoked: Moment,
    pub(super) completed: Moment,
    pub(super) observation: Observation,
}

/// The kind of an observation.
#[derive(Clone, Debug)]
pub(super) enum Observation {
    /// A read and its result.
    Read(Option<Seen>),
    /// A comparison and its result.
    Compared(Compared),
    /// A change to the key.
    Write {
        effect: Effect,
        /// The condition that must have held.
        condition: Condition,
        /// The previous state, if the response included it.
        previous: Option<Option<Seen>>,
        /// Whether the key must have existed; `None` if either is fine.
        existed: Option<bool>,
    },
}

/// A comparison that a transaction made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Compared {
    pub(super) check: Check,
    /// The result of the comparison.
    pub(super) held: bool,
    /// Set for range comparisons, which apply only to keys that exist.
    pub(super) if_there: bool,
}

/// A change to one key. The search tries later variants first, because a put explains the most.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Effect {
    /// Deletes the key.
    Delete,
    /// Deletes the key if it is attached to this lease.
    End(LeaseId),
    /// Sets the value and attaches the key to this lease.
    Put(Bytes, LeaseId),
}

/// An observed state of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    /// The value, unless the read was keys-only.
    pub(super) value: Option<Bytes>,
    pub(super) create_revision: Revision,
    pub(super) mod_revision: Revision,
    pub(super) version: u64,
    pub(super) lease: LeaseId,
}

/// A write with an unknown outcome.
#[derive(Clone, Debug)]
pub(super) struct Unknown {
    pub(super) operation: OperationId,
    /// The transaction branch. Writes of the same operation and branch happen atomically.
    pub(super) list: usize,
    pub(super) invoked: Moment,
    pub(super) effect: Effect,
    pub(super) condition: Condition,
}

impl Observation {
    /// Returns an unconditional write.
    pub(super) const fn changed(effect: Effect) -> Self {
        Self::Write { effect, condition: Condition::Always, previous: None, existed: None }
    }
}

impl Seen {
    pub(super) fn of(found: &KeyValue, with_value: bool) -> Self {
        Self {
            value: with_value.then(|| found.value.clone()),
            create_revision: found.create_revision,
            mod_revision: found.mod_revision,
            version: found.version,
            lease: found.lease,
        }
    }
}

/// Splits a history by key.
pub(super) fn observe(history: &History) -> Result<Observed, Violation> {
    let mut observed = Observed::default();
    let universe = universe(history);
    for key in &universe {
        observed.keys.entry(key.clone()).or_default();
    }
    let mut observer = Observer { observed, universe, attached: lease::attached(history) };
    for operation in history.operations() {
        match &operation.outcome {
            Outcome::NoEffect => {}
            Outcome::Unknown => {
                observer.observed.unknown += 1;
                observer.unknown(operation);
            }
            Outcome::Answered(response) => {
                observer.observed.answered += 1;
                observer.answered(operation, response)?;
            }
        }
    }
    observer.add_indeterminate_lease_ends(history);
    let mut observed = observer.observed;
    observed.keys.retain(|key, _operations| is_checked(key));
    pin(history, &mut observed)?;
    for placed in &observed.placed {
        if !placed.writes {
            continue;
        }
        if placed.revision == Revision::ZERO {
            let operation = history.operation(placed.operation);
            return Err(invalid(operation, "a write at revision 0"));
        }
        if let Some(other) = observed.writes.insert(placed.revision, placed.operation)
            && other != placed.operation
        {
            return Err(Violation::SameRevision {
                revision: placed.revision,
                operations: [other, placed.operation].map(|id| describe(history.operation(id))),
            });
        }
    }
    Ok(observed)
}

/// Returns every key that the history refers to.
fn universe(history: &History) -> BTreeSet<Bytes> {
    let mut keys = BTreeSet::new();
    for operation in history.operations() {
        match &operation.request {
            Request::Write(write) => match &write.operation {
                WriteOperation::Put { key, .. } | WriteOperation::Delete { key, .. } => {
                    keys.insert(key.clone());
                }
                WriteOperation::Transaction(request) => transaction::add_keys(request, &mut keys),
                WriteOperation::Ordered(request) => {
                    transaction::add_keys(&unordered(request), &mut keys)
                }
                _ => {}
            },
            Request::Get(get) => {
                keys.insert(get.key.clone());
            }
            Request::Range(_) | Request::Admin(_) | Request::Watch(_) => {}
        }
        if let Outcome::Answered(Response::Page { items, .. }) = &operation.outcome {
            keys.extend(items.iter().map(|item| item.key.clone()));
        }
    }
    keys
}

pub(super) struct Observer {
    observed: Observed,
    universe: BTreeSet<Bytes>,
    /// Keys of leases that may have expired.
    pub(super) attached: Attached,
}

impl Observer {
    fn unknown(&mut self, operation: &Operation) {
        let Request::Write(write) = &operation.request else { return };
        match &write.operation {
            WriteOperation::Put { key, value, condition, .. } => {
                let effect = Effect::Put(value.clone(), LeaseId::NONE);
                self.add_indeterminate(operation, 0, key, effect, condition);
            }
            WriteOperation::Delete { key, condition, .. } => {
                self.add_indeterminate(operation, 0, key, Effect::Delete, condition);
            }
            WriteOperation::DeleteRange { range } => {
                for key in self.keys_in(range) {
                    self.add_indeterminate(operation, 0, &key, Effect::Delete, &Condition::Always);
                }
            }
            WriteOperation::Transaction(request) => self.add_indeterminate_txn(operation, request),
            WriteOperation::Ordered(request) => {
                self.add_indeterminate_txn(operation, &unordered(request))
            }
            _ => {}
        }
    }

    /// Records a write that may have happened.
    pub(super) fn add_indeterminate(
        &mut self,
        operation: &Operation,
        list: usize,
        key: &Bytes,
        effect: Effect,
        condition: &Condition,
    ) {
        let (invoked, condition) = (operation.invoked, condition.clone());
        let unknown = Unknown { operation: operation.id, list, invoked, effect, condition };
        self.observed.keys.entry(key.clone()).or_default().unknown.push(unknown);
    }

    /// Returns the keys in `range` that the history refers to.
    pub(super) fn keys_in(&self, range: &KeyRange) -> Vec<Bytes> {
        self.universe.iter().filter(|key| contains(range, key)).cloned().collect()
    }

    fn answered(&mut self, operation: &Operation, response: &Response) -> Result<(), Violation> {
        match (&operation.request, response) {
            (Request::Write(write), response) => {
                self.written(operation, &write.operation, response)
            }
            (Request::Get(get), Response::Value { revision, found }) => {
                if found.as_ref().is_some_and(|found| found.key != get.key) {
                    return Err(invalid(operation, "another key than the requested one"));
                }
                let seen = found.as_ref().map(|found| Seen::of(found, true));
                let fresh = fresh(operation, get.revision, get.consistency, *revision)?;
                let at = get.revision.unwrap_or(*revision);
                self.place(operation, at, false, fresh);
                self.read(operation, &get.key, at, seen, fresh)
            }
            (Request::Range(_), Response::Count { .. }) => Ok(()),
            (Request::Range(range), Response::Page { revision, items, more }) => {
                self.page(operation, range, *revision, items, *more)
            }
            (Request::Admin(_) | Request::Watch(_), _) => Ok(()),
            (Request::Get(_) | Request::Range(_), _) => {
                Err(invalid(operation, "the wrong kind of response"))
            }
        }
    }

    fn written(
        &mut self,
        operation: &Operation,
        request: &WriteOperation,
        response: &Response,
    ) -> Result<(), Violation> {
        match (request, response) {
            (WriteOperation::RegisterSession, Response::Session { .. }) => Ok(()),
            (
                WriteOperation::Put { key, value, condition, return_previous },
                Response::Written { revision, previous },
            ) => {
                let previous = return_previous.then_some(previous.as_ref());
                self.place(operation, *revision, true, true);
                self.record(
                    operation,
                    key,
                    *revision,
                    Observation::Write {
                        effect: Effect::Put(value.clone(), LeaseId::NONE),
                        condition: condition.clone(),
                        previous: previous.map(|found| found.map(|found| Seen::of(found, true))),
                        existed: None,
                    },
                );
                Ok(())
            }
            (
                WriteOperation::Put { key, condition, .. }
                | WriteOperation::Delete { key, condition, .. },
                Response::Refused { revision, current },
            ) => {
                if holds(condition, current.as_ref()) {
                    return Err(invalid(operation, "refused although the condition holds"));
                }
                let seen = current.as_ref().map(|found| Seen::of(found, true));
                self.place(operation, *revision, false, true);
                self.read(operation, key, *revision, seen, true)
            }
            (
                WriteOperation::Delete { key, .. },
                Response::Deleted { revision, count: 0, previous: None },
            ) => {
                self.place(operation, *revision, false, true);
                self.read(operation, key, *revision, None, true)
            }
            (
                WriteOperation::Delete { key, condition, return_previous },
                Response::Deleted { revision, count: 1, previous },
            ) => {
                let previous = return_previous.then_some(previous.as_ref());
                self.place(operation, *revision, true, true);
                self.record(
                    operation,
                    key,
                    *revision,
                    Observation::Write {
                        effect: Effect::Delete,
                        condition: condition.clone(),
                        previous: previous.map(|found| found.map(|found| Seen::of(found, true))),
                        existed: Some(true),
                    },
                );
                Ok(())
            }
            (
                WriteOperation::DeleteRange { range },
                Response::Deleted { revision, count, previous: None },
            ) => {
                self.place(operation, *revision, *count > 0, true);
                self.deleted(operation, range, *revision, *revision, *count)
            }
            (WriteOperation::Transaction(request), Response::Transaction { revision, result }) => {
                self.transacted(operation, request, *revision, result)
            }
            (
                WriteOperation::RevokeLease { lease },
                Response::Deleted { revision, count, previous: None },
            ) => {
                self.revoked(operation, *lease, *revision, *count);
                Ok(())
            }
            (WriteOperation::Ordered(request), Response::Transaction { revision, result }) => {
                self.transacted_in_order(operation, request, *revision, result)
            }
            (
                WriteOperation::Import(Import { revision: requested, .. })
                | WriteOperation::RaiseRevision { revision: requested },
                Response::Written { revision, previous: None },
            ) if requested == revision => {
                self.place(operation, *revision, true, true);
                Ok(())
            }
            (
                WriteOperation::Ordered(_)
                | WriteOperation::GrantLeaseAs { .. }
                | WriteOperation::Import(_)
                | WriteOperation::RaiseRevision { .. },
                Response::Refused { revision, current: None },
            ) => {
                self.place(operation, *revision, false, true);
                Ok(())
            }
            // These reveal nothing about any key.
            (WriteOperation::GrantLease { .. }, Response::Lease { .. })
            | (WriteOperation::GrantLeaseAs { .. }, Response::Lease { .. })
            | (WriteOperation::Compact { .. }, Response::Compacted { .. }) => Ok(()),
            (_, _) => Err(invalid(operation, "the wrong kind of response")),
        }
    }

    /// Records a range delete of `count` keys at `revision`. If `count` is 0, the range was empty at `before`.
    pub(super) fn deleted(
        &mut self,
        operation: &Operation,
        range: &KeyRange,
        before: Revision,
        revision: Revision,
        count: u64,
    ) -> Result<(), Violation> {
        for key in self.keys_in(range) {
            if count == 0 {
                self.read(operation, &key, before, None, true)?;
            } else {
                self.record(operation, &key, revision, Observation::changed(Effect::Delete));
            }
        }
        Ok(())
    }

    fn page(
        &mut self,
        operation: &Operation,
        request: &RangeRequest,
        revision: Revision,
        items: &[KeyValue],
        more: bool,
    ) -> Result<(), Violation> {
        let fresh = fresh(operation, request.revision, request.consistency, revision)?;
        let at = request.revision.unwrap_or(revision);
        self.place(operation, at, false, fresh);
        self.items(operation, request, |_key| at, fresh, (items, more))
    }

    /// Records a read of every key that a page covers.
    pub(super) fn items(
        &mut self,
        operation: &Operation,
        request: &RangeRequest,
        at: impl Fn(&Bytes) -> Revision,
        fresh: bool,
        (items, more): (&[KeyValue], bool),
    ) -> Result<(), Violation> {
        let ordered =
            items.is_sorted_by(|a, b| if request.reverse { a.key > b.key } else { a.key < b.key });
        if !ordered || items.iter().any(|item| !contains(&request.range, &item.key)) {
            return Err(invalid(operation, "items out of order or outside the range"));
        }
        let count = u64::try_from(items.len()).unwrap_or(u64::MAX);
        if request.limit.is_some_and(|limit| count > limit) || (more && items.is_empty()) {
            return Err(invalid(operation, "more items than the limit, or none and yet more"));
        }
        let with_value = match request.projection {
            Projection::KeyValues => true,
            Projection::KeysOnly => false,
            Projection::Count => {
                return Err(invalid(operation, "a page instead of a count"));
            }
        };
        // A truncated page does not cover the keys after its last item.
        let end = if more { items.last().map(|item| item.key.clone()) } else { None };
        let covered = |key: &Bytes| {
            contains(&request.range, key)
                && end
                    .as_ref()
                    .is_none_or(|end| if request.reverse { key >= end } else { key <= end })
        };
        let keys: Vec<_> = self.universe.iter().filter(|key| covered(key)).cloned().collect();
        for key in keys {
            let seen = items.iter().find(|item| item.key == key);
            let seen = seen.map(|item| Seen::of(item, with_value));
            self.read(operation, &key, at(&key), seen, fresh)?;
        }
        Ok(())
    }

    pub(super) fn place(
        &mut self,
        operation: &Operation,
        revision: Revision,
        writes: bool,
        fresh: bool,
    ) {
        self.observed.placed.push(Placed {
            operation: operation.id,
            revision,
            writes,
            invoked: earliest(fresh, operation.invoked),
            completed: operation.completed,
        });
    }

    /// Records an observation of a key by a completed operation.
    pub(super) fn record(
        &mut self,
        operation: &Operation,
        key: &Bytes,
        revision: Revision,
        observation: Observation,
    ) {
        self.observed.keys.entry(key.clone()).or_default().known.push(Known {
            operation: operation.id,
            revision,
            invoked: operation.invoked,
            completed: operation.completed,
            observation,
        });
    }

    pub(super) fn read(
        &mut self,
        operation: &Operation,
        key: &Bytes,
        revision: Revision,
        seen: Option<Seen>,
        fresh: bool,
    ) -> Result<(), Violation> {
        if let Some(seen) = &seen
            && is_checked(key)
            && !(Revision::FIRST <= seen.create_revision
                && seen.create_revision <= seen.mod_revision
                && seen.mod_revision <= revision
                && (seen.version == 1) == (seen.create_revision == seen.mod_revision))
        {
            return Err(invalid(
                operation,
                &format!("revisions that contradict each other at revision {revision}: {seen:?}"),
            ));
        }
        self.observed.keys.entry(key.clone()).or_default().known.push(Known {
            operation: operation.id,
            revision,
            invoked: earliest(fresh, operation.invoked),
            completed: operation.completed,
            observation: Observation::Read(seen),
        });
        Ok(())
    }
}

/// A group of atomic writes: an operation and a transaction branch.
type AtomicGroup = (OperationId, usize);

/// Assigns each unknown write whose value was observed the observed revision. Rejects values that were never written,
/// and writes with several revisions.
fn pin(history: &History, observed: &mut Observed) -> Result<(), Violation> {
    let mut pinned: BTreeMap<AtomicGroup, Revision> = BTreeMap::new();
    for (key, operations) in &observed.keys {
        for (group, revision) in seen_writes(history, key, operations)? {
            let known = *pinned.entry(group).or_insert(revision);
            if known != revision {
                return Err(Violation::AppliedTwice {
                    operation: describe(history.operation(group.0)),
                    revisions: vec![known.min(revision), known.max(revision)],
                });
            }
        }
    }
    let Observed { keys, placed, .. } = observed;
    for operations in keys.values_mut() {
        for write in std::mem::take(&mut operations.unknown) {
            let Some(&revision) = pinned.get(&(write.operation, write.list)) else {
                operations.unknown.push(write);
                continue;
            };
            placed.push(Placed {
                operation: write.operation,
                revision,
                writes: true,
                invoked: write.invoked,
                completed: Moment::NEVER,
            });
            let Unknown { operation, invoked, effect, condition, .. } = write;
            operations.known.push(Known {
                operation,
                revision,
                invoked,
                completed: Moment::NEVER,
                observation: Observation::Write {
                    effect,
                    condition,
                    previous: None,
                    existed: None,
                },
            });
        }
    }
    Ok(())
}

/// Returns the unknown writes to a key whose value was observed, with the observed revision.
fn seen_writes(
    history: &History,
    key: &Bytes,
    operations: &KeyOperations,
) -> Result<Vec<(AtomicGroup, Revision)>, Violation> {
    let mut revisions_of: BTreeMap<&Bytes, BTreeSet<Revision>> = BTreeMap::new();
    let mut observer_of: BTreeMap<&Bytes, (OperationId, &Seen)> = BTreeMap::new();
    let mut writers: BTreeMap<&Bytes, Vec<(AtomicGroup, Option<Revision>)>> = BTreeMap::new();
    for known in &operations.known {
        let seen = match &known.observation {
            Observation::Read(seen) => seen.as_ref(),
            Observation::Compared(_) => None,
            Observation::Write { previous, .. } => previous.as_ref().and_then(Option::as_ref),
        };
        if let Some(seen) = seen
            && let Some(value) = &seen.value
        {
            revisions_of.entry(value).or_default().insert(seen.mod_revision);
            observer_of.entry(value).or_insert((known.operation, seen));
        }
        if let Observation::Write { effect: Effect::Put(value, _), .. } = &known.observation {
            writers.entry(value).or_default().push(((known.operation, 0), Some(known.revision)));
        }
    }
    for unknown in &operations.unknown {
        if let Effect::Put(value, _) = &unknown.effect {
            writers.entry(value).or_default().push(((unknown.operation, unknown.list), None));
        }
    }
    let mut found = Vec::new();
    for (&value, revisions) in &revisions_of {
        let (observer, seen) = observer_of[value];
        match writers.get(value).map(Vec::as_slice) {
            None => {
                return Err(Violation::NeverWritten {
                    key: Text(key).to_string(),
                    seen: format!("{} at revision {}", Text(value), seen.mod_revision),
                    observer: describe(history.operation(observer)),
                    denied: denied(history, key, value),
                });
            }
            // Only one operation wrote this value, so every observation must have its revision.
            Some(&[(writer, revision)]) => {
                let mut revisions = revisions.clone();
                revisions.extend(revision);
                if revisions.len() > 1 {
                    return Err(Violation::AppliedTwice {
                        operation: describe(history.operation(writer.0)),
                        revisions: revisions.into_iter().collect(),
                    });
                }
                if revision.is_none() {
                    found.extend(revisions.first().map(|&revision| (writer, revision)));
                }
            }
            Some(_) => {}
        }
    }
    Ok(found)
}

/// Returns the operations that would have written a value, but were reported to have no effect.
fn denied(history: &History, key: &Bytes, value: &Bytes) -> Vec<String> {
    let wrote = |operation: &&Operation| {
        let Request::Write(write) = &operation.request else { return false };
        puts(&write.operation).contains(&(key, value))
    };
    history.operations().iter().filter(wrote).map(describe).collect()
}

/// Returns whether a read must see every write that was acknowledged before its invocation.
fn fresh(
    operation: &Operation,
    requested: Option<Revision>,
    consistency: Consistency,
    revision: Revision,
) -> Result<bool, Violation> {
    match consistency {
        Consistency::Linearizable => Ok(requested.is_none()),
        Consistency::AtLeast(least) if revision < least => {
            Err(invalid(operation, "an older revision than the requested one"))
        }
        Consistency::AtLeast(_) | Consistency::Stale { .. } => Ok(false),
    }
}

/// Returns whether a condition holds for a key's current state.
fn holds(condition: &Condition, current: Option<&KeyValue>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Value(value) => current.is_some_and(|found| found.value == *value),
        Condition::Revision(revision) => {
            current.is_some_and(|found| found.mod_revision == *revision)
        }
    }
}

fn is_checked(key: &Bytes) -> bool {
    !key.starts_with(UNCHECKED_PREFIX.as_bytes())
}

fn contains(range: &KeyRange, key: &Bytes) -> bool {
    range.start <= *key && range.end.as_ref().is_none_or(|end| key < end)
}

pub(super) fn invalid(operation: &Operation, why: &str) -> Violation {
    Violation::Nonsense { operation: describe(operation), why: why.to_owned() }
}
