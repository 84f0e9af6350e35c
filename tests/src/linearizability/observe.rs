//! From a history to what it says about each key: reads at revisions, writes with revisions, and
//! writes of which nothing is known.
//!
//! Answers that make no sense by themselves are refused here, so that the later steps can take every
//! observation at its word.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_rpc::{
    Check, Condition, Consistency, Import, KeyRange, KeyValue, Projection, RangeRequest, Request,
    Response, WriteOperation,
};

use super::lease::{self, Attached};
use super::ordered::unordered;
use super::{UNCHECKED_PREFIX, Violation, describe, earliest, transaction};
use crate::history::{History, Moment, Operation, OperationId, Outcome, Text, puts};

/// What a history says about its keys.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// Per key, what is known, unordered.
    pub(super) keys: BTreeMap<Bytes, KeyOperations>,
    /// Writes with a revision, over all keys, each operation once.
    pub(super) writes: BTreeMap<u64, OperationId>,
    /// The revision of each operation that is placed by its revision, with the earliest moment it
    /// may be placed at.
    pub(super) placed: Vec<Placed>,
    pub(super) answered: usize,
    pub(super) unknown: usize,
}

/// An operation whose place in the order follows from its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Placed {
    pub(super) operation: OperationId,
    pub(super) revision: u64,
    pub(super) writes: bool,
    pub(super) invoked: Moment,
    pub(super) completed: Moment,
}

/// What is known of one key.
#[derive(Debug, Default)]
pub(super) struct KeyOperations {
    /// Operations with a revision.
    pub(super) known: Vec<Known>,
    /// Writes of which nobody saw an effect.
    pub(super) unknown: Vec<Unknown>,
}

/// An operation on one key with a revision.
#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) operation: OperationId,
    pub(super) revision: u64,
    pub(super) invoked: Moment,
    pub(super) completed: Moment,
    pub(super) what: What,
}

/// What it did or saw.
#[derive(Clone, Debug)]
pub(super) enum What {
    /// It saw this.
    Read(Option<Seen>),
    /// It compared this, and it held or did not.
    Compared(Compared),
    /// It changed the key.
    Write {
        effect: Effect,
        /// What must have held.
        condition: Condition,
        /// What it saw there before, if it was told.
        previous: Option<Option<Seen>>,
        /// Whether the key must have existed; `None` if either is fine.
        existed: Option<bool>,
    },
}

/// A comparison that a transaction made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Compared {
    pub(super) check: Check,
    /// Whether it held.
    pub(super) held: bool,
    /// It was made of the keys that exist in a range.
    pub(super) if_there: bool,
}

/// A change of one key. The search tries later ones first: what puts something explains most.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Effect {
    /// It is gone.
    Delete,
    /// It is gone if it hung on this lease.
    End(u64),
    /// It holds this afterwards, and hangs on this lease.
    Put(Bytes, u64),
}

/// A key as it was seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    /// The value, unless only the key was asked for.
    pub(super) value: Option<Bytes>,
    pub(super) create_revision: u64,
    pub(super) mod_revision: u64,
    pub(super) version: u64,
    pub(super) lease: u64,
}

/// A write with an unknown outcome.
#[derive(Clone, Debug)]
pub(super) struct Unknown {
    pub(super) operation: OperationId,
    /// Which of the operation's writes happen together: those of one list of a transaction.
    pub(super) list: usize,
    pub(super) invoked: Moment,
    pub(super) effect: Effect,
    pub(super) condition: Condition,
}

impl What {
    /// The key was changed like this, whatever it held.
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

/// Sorts a history by key.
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
    observer.perhaps_ended(history);
    let mut observed = observer.observed;
    observed.keys.retain(|key, _operations| is_checked(key));
    pin(history, &mut observed)?;
    for placed in &observed.placed {
        if !placed.writes {
            continue;
        }
        if placed.revision == 0 {
            let operation = history.operation(placed.operation);
            return Err(nonsense(operation, "a write at revision 0"));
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

/// Every key that is named anywhere.
fn universe(history: &History) -> BTreeSet<Bytes> {
    let mut keys = BTreeSet::new();
    for operation in history.operations() {
        match &operation.request {
            Request::Write(write) => match &write.operation {
                WriteOperation::Put { key, .. } | WriteOperation::Delete { key, .. } => {
                    keys.insert(key.clone());
                }
                WriteOperation::Transaction(asked) => transaction::add_keys(asked, &mut keys),
                WriteOperation::Ordered(asked) => {
                    transaction::add_keys(&unordered(asked), &mut keys)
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
                let effect = Effect::Put(value.clone(), 0);
                self.perhaps(operation, 0, key, effect, condition);
            }
            WriteOperation::Delete { key, condition, .. } => {
                self.perhaps(operation, 0, key, Effect::Delete, condition);
            }
            WriteOperation::DeleteRange { range } => {
                for key in self.keys_in(range) {
                    self.perhaps(operation, 0, &key, Effect::Delete, &Condition::Always);
                }
            }
            WriteOperation::Transaction(asked) => self.perhaps_transacted(operation, asked),
            WriteOperation::Ordered(asked) => self.perhaps_transacted(operation, &unordered(asked)),
            _ => {}
        }
    }

    /// The key may have been changed like this.
    pub(super) fn perhaps(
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

    /// Every key of a range that is named anywhere.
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
                    return Err(nonsense(operation, "another key than the one asked for"));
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
                Err(nonsense(operation, "not an answer to what was asked"))
            }
        }
    }

    fn written(
        &mut self,
        operation: &Operation,
        asked: &WriteOperation,
        response: &Response,
    ) -> Result<(), Violation> {
        match (asked, response) {
            (WriteOperation::RegisterSession, Response::Session { .. }) => Ok(()),
            (
                WriteOperation::Put { key, value, condition, return_previous },
                Response::Written { revision, previous },
            ) => {
                let previous = return_previous.then_some(previous.as_ref());
                self.place(operation, *revision, true, true);
                self.note(
                    operation,
                    key,
                    *revision,
                    What::Write {
                        effect: Effect::Put(value.clone(), 0),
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
                    return Err(nonsense(operation, "refused although the condition holds"));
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
                self.note(
                    operation,
                    key,
                    *revision,
                    What::Write {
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
            (WriteOperation::Transaction(asked), Response::Transaction { revision, result }) => {
                self.transacted(operation, asked, *revision, result)
            }
            (
                WriteOperation::RevokeLease { lease },
                Response::Deleted { revision, count, previous: None },
            ) => {
                self.revoked(operation, *lease, *revision, *count);
                Ok(())
            }
            (WriteOperation::Ordered(asked), Response::Transaction { revision, result }) => {
                self.transacted_in_order(operation, asked, *revision, result)
            }
            (
                WriteOperation::Import(Import { revision: asked, .. })
                | WriteOperation::RaiseRevision { revision: asked },
                Response::Written { revision, previous: None },
            ) if asked == revision => {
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
            // They say nothing of a key.
            (WriteOperation::GrantLease { .. }, Response::Lease { .. })
            | (WriteOperation::GrantLeaseAs { .. }, Response::Lease { .. })
            | (WriteOperation::Compact { .. }, Response::Compacted { .. }) => Ok(()),
            (_, _) => Err(nonsense(operation, "not an answer to what was asked")),
        }
    }

    /// So many keys of a range were removed, at `revision`; `before` is the revision at which there were none.
    pub(super) fn deleted(
        &mut self,
        operation: &Operation,
        range: &KeyRange,
        before: u64,
        revision: u64,
        count: u64,
    ) -> Result<(), Violation> {
        for key in self.keys_in(range) {
            if count == 0 {
                self.read(operation, &key, before, None, true)?;
            } else {
                self.note(operation, &key, revision, What::changed(Effect::Delete));
            }
        }
        Ok(())
    }

    fn page(
        &mut self,
        operation: &Operation,
        asked: &RangeRequest,
        revision: u64,
        items: &[KeyValue],
        more: bool,
    ) -> Result<(), Violation> {
        let fresh = fresh(operation, asked.revision, asked.consistency, revision)?;
        let at = asked.revision.unwrap_or(revision);
        self.place(operation, at, false, fresh);
        self.items(operation, asked, |_key| at, fresh, (items, more))
    }

    /// What a page says about every key that it covers.
    pub(super) fn items(
        &mut self,
        operation: &Operation,
        asked: &RangeRequest,
        at: impl Fn(&Bytes) -> u64,
        fresh: bool,
        (items, more): (&[KeyValue], bool),
    ) -> Result<(), Violation> {
        let ordered =
            items.is_sorted_by(|a, b| if asked.reverse { a.key > b.key } else { a.key < b.key });
        if !ordered || items.iter().any(|item| !contains(&asked.range, &item.key)) {
            return Err(nonsense(operation, "items out of order or outside the range"));
        }
        let count = u64::try_from(items.len()).unwrap_or(u64::MAX);
        if asked.limit.is_some_and(|limit| count > limit) || (more && items.is_empty()) {
            return Err(nonsense(operation, "more items than the limit, or none and yet more"));
        }
        let with_value = match asked.projection {
            Projection::KeyValues => true,
            Projection::KeysOnly => false,
            Projection::Count => {
                return Err(nonsense(operation, "a page though a count was asked for"));
            }
        };
        // A page that ends early says nothing about the keys past its last item.
        let end = if more { items.last().map(|item| item.key.clone()) } else { None };
        let covered = |key: &Bytes| {
            contains(&asked.range, key)
                && end.as_ref().is_none_or(
                    |end| {
                        if asked.reverse { key >= end } else { key <= end }
                    },
                )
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
        revision: u64,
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

    /// An operation that is answered did this to a key, or learnt this of it.
    pub(super) fn note(&mut self, operation: &Operation, key: &Bytes, revision: u64, what: What) {
        self.observed.keys.entry(key.clone()).or_default().known.push(Known {
            operation: operation.id,
            revision,
            invoked: operation.invoked,
            completed: operation.completed,
            what,
        });
    }

    pub(super) fn read(
        &mut self,
        operation: &Operation,
        key: &Bytes,
        revision: u64,
        seen: Option<Seen>,
        fresh: bool,
    ) -> Result<(), Violation> {
        if let Some(seen) = &seen
            && is_checked(key)
            && !(1 <= seen.create_revision
                && seen.create_revision <= seen.mod_revision
                && seen.mod_revision <= revision
                && (seen.version == 1) == (seen.create_revision == seen.mod_revision))
        {
            return Err(nonsense(
                operation,
                &format!("revisions that contradict each other at revision {revision}: {seen:?}"),
            ));
        }
        self.observed.keys.entry(key.clone()).or_default().known.push(Known {
            operation: operation.id,
            revision,
            invoked: earliest(fresh, operation.invoked),
            completed: operation.completed,
            what: What::Read(seen),
        });
        Ok(())
    }
}

/// Writes that happened together, if they did: an operation, and the list of a transaction.
type Together = (OperationId, usize);

/// Gives unknown writes whose value somebody saw the revision it was seen with, and refuses values
/// that nobody wrote and writes that have several revisions.
fn pin(history: &History, observed: &mut Observed) -> Result<(), Violation> {
    let mut pinned: BTreeMap<Together, u64> = BTreeMap::new();
    for (key, operations) in &observed.keys {
        for (together, revision) in seen_writes(history, key, operations)? {
            let known = *pinned.entry(together).or_insert(revision);
            if known != revision {
                return Err(Violation::AppliedTwice {
                    operation: describe(history.operation(together.0)),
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
                what: What::Write { effect, condition, previous: None, existed: None },
            });
        }
    }
    Ok(())
}

/// The unknown writes whose value somebody saw under a key, with the revision it was seen with.
fn seen_writes(
    history: &History,
    key: &Bytes,
    operations: &KeyOperations,
) -> Result<Vec<(Together, u64)>, Violation> {
    let mut revisions_of: BTreeMap<&Bytes, BTreeSet<u64>> = BTreeMap::new();
    let mut observer_of: BTreeMap<&Bytes, (OperationId, &Seen)> = BTreeMap::new();
    let mut writers: BTreeMap<&Bytes, Vec<(Together, Option<u64>)>> = BTreeMap::new();
    for known in &operations.known {
        let seen = match &known.what {
            What::Read(seen) => seen.as_ref(),
            What::Compared(_) => None,
            What::Write { previous, .. } => previous.as_ref().and_then(Option::as_ref),
        };
        if let Some(seen) = seen
            && let Some(value) = &seen.value
        {
            revisions_of.entry(value).or_default().insert(seen.mod_revision);
            observer_of.entry(value).or_insert((known.operation, seen));
        }
        if let What::Write { effect: Effect::Put(value, _), .. } = &known.what {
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
                return Err(Violation::NobodyWrote {
                    key: Text(key).to_string(),
                    seen: format!("{} at revision {}", Text(value), seen.mod_revision),
                    observer: describe(history.operation(observer)),
                    denied: denied(history, key, value),
                });
            }
            // Only one operation wrote this value, so it was seen with that one's revision.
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

/// Operations that would have written a value but were answered as having no effect.
fn denied(history: &History, key: &Bytes, value: &Bytes) -> Vec<String> {
    let wrote = |operation: &&Operation| {
        let Request::Write(write) = &operation.request else { return false };
        puts(&write.operation).contains(&(key, value))
    };
    history.operations().iter().filter(wrote).map(describe).collect()
}

/// Whether a read has to see everything that was acknowledged before it began.
fn fresh(
    operation: &Operation,
    asked: Option<u64>,
    consistency: Consistency,
    revision: u64,
) -> Result<bool, Violation> {
    match consistency {
        Consistency::Linearizable => Ok(asked.is_none()),
        Consistency::AtLeast(least) if revision < least => {
            Err(nonsense(operation, "an older revision than the one asked for"))
        }
        Consistency::AtLeast(_) | Consistency::Stale { .. } => Ok(false),
    }
}

/// Whether a condition holds for what a key holds.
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

/// Whether a range holds a key.
fn contains(range: &KeyRange, key: &Bytes) -> bool {
    range.start <= *key && range.end.as_ref().is_none_or(|end| key < end)
}

pub(super) fn nonsense(operation: &Operation, why: &str) -> Violation {
    Violation::Nonsense { operation: describe(operation), why: why.to_owned() }
}
