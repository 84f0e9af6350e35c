//! The per-key search, which places writes with unknown outcomes between operations whose order is known.
//!
//! A configuration consists of the number of known operations placed, the number of unknown writes placed from each
//! class, and the key's state. Each step places either the next known operation or the next unknown write of some
//! class. The search is depth-first, and memoizes visited configurations (Lowe 2017) as 128-bit hashes. The per-class
//! counts are also stored as such a hash, so a configuration has a constant size.
//!
//! These rules prune the search without changing its result:
//! 1. The order of the known operations is fixed by their revisions.
//! 2. Unknown writes with the same condition and effect form one class, as do puts of values that were never observed
//!    or compared. Any order that uses a later member of a class can use the earliest instead.
//! 3. A read that matches the key's state is placed immediately. An unknown write before it that leaves the key
//!    unchanged might as well never take effect.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasherDefault, Hash, Hasher};

use bytes::Bytes;
use kv_types::{Check, Condition, LeaseId, Relation, Revision};
use xxhash_rust::xxh3::Xxh3;

use super::observe::{Compared, Effect, KeyOperations, Known, Observation, Seen, Unknown};
use super::{Violation, describe};
use crate::history::{History, Moment, OperationId, Text};

/// The number of configurations after which the search gives up.
const CONFIGURATIONS_MAX: usize = 2_000_000;

/// The number of operations that an explanation shows on each side.
const SHOWN_MAX: usize = 5;

/// The inclusive bounds of a revision that may not be known exactly.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Bounds {
    least: Revision,
    most: Revision,
}

impl Bounds {
    const fn exactly(revision: Revision) -> Self {
        Self { least: revision, most: revision }
    }

    fn above(bound: Revision) -> Self {
        Self { least: bound + 1, most: Revision::MAX }
    }

    /// Narrows the bounds to an observed revision. Returns `None` if it is out of bounds.
    fn refine(self, seen: Revision) -> Option<Self> {
        (self.least..=self.most).contains(&seen).then_some(Self::exactly(seen))
    }

    /// Narrows the bounds, given that a later revision is at most `bound`.
    fn below(self, bound: Revision) -> Self {
        Self { most: self.most.min(bound - 1), ..self }
    }

    /// Narrows the bounds, given the result of a comparison with `at`. Returns `None` if that result is impossible.
    fn compared(self, relation: Relation, at: Revision, held: bool) -> Option<Self> {
        let Self { least, most } = self;
        let narrowed = match (relation, held) {
            (Relation::Equal, true) | (Relation::NotEqual, false) => return self.refine(at),
            (Relation::Equal, false) | (Relation::NotEqual, true) => {
                return (self != Self::exactly(at)).then_some(self);
            }
            (Relation::Less, true) => {
                Self { least, most: most.min(Revision(at.0.checked_sub(1)?)) }
            }
            (Relation::Less, false) => Self { least: least.max(at), most },
            (Relation::Greater, true) => {
                Self { least: least.max(Revision(at.0.checked_add(1)?)), most }
            }
            (Relation::Greater, false) => Self { least, most: most.min(at) },
        };
        (narrowed.least <= narrowed.most).then_some(narrowed)
    }
}

/// The state of an existing key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct KeyState {
    value: Bytes,
    modified: Bounds,
    created: Bounds,
    version: u64,
    lease: LeaseId,
}

/// A configuration of the search.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Configuration {
    placed: usize,
    /// The XOR of [`mark`] over all placed unknown writes.
    used: u128,
    /// A lower bound on the store's revision. Each unknown write takes a revision of its own.
    revision: Revision,
    holds: Option<KeyState>,
}

impl Configuration {
    fn digest(&self) -> u128 {
        let mut hasher = Xxh3::new();
        self.hash(&mut hasher);
        hasher.digest128()
    }
}

/// Uses eight bytes of a digest as its hash. Hashing it again took a tenth of the simulation's time.
#[derive(Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A possible successor of a configuration.
struct Choice {
    operation: OperationId,
    /// The class of the unknown write; `None` for a known operation.
    class: Option<usize>,
    next: Configuration,
}

/// One step of the path to a configuration.
struct Frame {
    configuration: Configuration,
    /// The untried successors, taken from the end.
    choices: Vec<Choice>,
    /// The operation that led here, and its class if it is an unknown write.
    by: Option<(OperationId, Option<usize>)>,
}

struct Search<'a> {
    known: Vec<&'a Known>,
    /// For each known operation, the earliest completion among it and its successors.
    first_end: Vec<Moment>,
    /// The unknown writes by class, sorted by invocation, with their [`mark`]s.
    classes: Vec<Vec<(&'a Unknown, u128)>>,
}

/// Checks one key; returns the number of configurations visited.
pub(super) fn check(
    history: &History,
    key: &Bytes,
    operations: &KeyOperations,
) -> Result<usize, Violation> {
    let search = Search::new(operations);
    let start = Configuration { placed: 0, used: 0, revision: Revision::ZERO, holds: None };
    let mut deepest = (start.clone(), Vec::new());
    let mut visited = HashSet::<_, BuildHasherDefault<DigestHasher>>::from_iter([start.digest()]);
    let mut used = vec![0; search.classes.len()];
    let choices = search.choices(&start, &used);
    let mut path = vec![Frame { configuration: start, choices, by: None }];
    while let Some(top) = path.last_mut() {
        if top.configuration.placed == search.known.len() {
            return Ok(visited.len());
        }
        let Some(Choice { operation, class, next }) = top.choices.pop() else {
            if let Some(Frame { by: Some((_, Some(class))), .. }) = path.pop() {
                used[class] -= 1;
            }
            continue;
        };
        if !visited.insert(next.digest()) {
            continue;
        }
        if visited.len() > CONFIGURATIONS_MAX {
            return Err(Violation::Undecided {
                key: Text(key).to_string(),
                configurations: visited.len(),
            });
        }
        if let Some(class) = class {
            used[class] += 1;
        }
        let choices = search.choices(&next, &used);
        if next.placed > deepest.0.placed {
            let from = path.len().saturating_sub(SHOWN_MAX - 1);
            let last = path[from..].iter().filter_map(|frame| frame.by);
            let last = last.map(|(operation, _)| operation).chain([operation]);
            deepest = (next.clone(), last.collect());
        }
        path.push(Frame { configuration: next, choices, by: Some((operation, class)) });
    }
    Err(search.explain(history, key, &deepest.0, &deepest.1))
}

impl<'a> Search<'a> {
    fn new(operations: &'a KeyOperations) -> Self {
        let mut known: Vec<_> = operations.known.iter().collect();
        known.sort_by_key(|k| {
            (k.revision, !matches!(k.observation, Observation::Write { .. }), k.invoked)
        });
        let mut first_end = vec![Moment::NEVER; known.len() + 1];
        for (place, operation) in known.iter().enumerate().rev() {
            first_end[place] = first_end[place + 1].min(operation.completed);
        }
        let observed = observed_values(operations);
        let mut classes: BTreeMap<_, Vec<&'a Unknown>> = BTreeMap::new();
        for unknown in &operations.unknown {
            let effect = match &unknown.effect {
                Effect::Put(value, lease) if !observed.contains(value) => {
                    (Effect::Put(Bytes::new(), *lease), false)
                }
                effect => (effect.clone(), true),
            };
            let condition = match &unknown.condition {
                Condition::Always => (0, 0, Bytes::new()),
                Condition::Absent => (1, 0, Bytes::new()),
                Condition::Value(value) => (2, 0, value.clone()),
                Condition::Revision(revision) => (3, revision.0, Bytes::new()),
            };
            classes.entry((effect, condition)).or_default().push(unknown);
        }
        let marked = |(class, mut writes): (usize, Vec<&'a Unknown>)| {
            writes.sort_by_key(|unknown| unknown.invoked);
            writes.into_iter().enumerate().map(|(nth, it)| (it, mark(class, nth))).collect()
        };
        let classes = classes.into_values().enumerate().map(marked).collect();
        Self { known, first_end, classes }
    }

    /// Returns the successors of a configuration, with the most likely one last.
    fn choices(&self, from: &Configuration, used: &[usize]) -> Vec<Choice> {
        let Some(known) = self.known.get(from.placed) else { return Vec::new() };
        let placed = Self::place(known, from).map(|holds| Choice {
            operation: known.operation,
            class: None,
            next: Configuration {
                placed: from.placed + 1,
                used: from.used,
                revision: known.revision,
                holds,
            },
        });
        if let Observation::Read(_) = known.observation
            && let Some(choice) = &placed
            && choice.next.holds == from.holds
        {
            return placed.into_iter().collect();
        }
        let mut choices = Vec::new();
        for (class, writes) in self.classes.iter().enumerate() {
            if let Some((write, mark)) = writes.get(used[class])
                && write.invoked < self.first_end[from.placed]
                && let Some((revision, holds)) = attempt(write, from)
            {
                let used = from.used ^ mark;
                choices.push(Choice {
                    operation: write.operation,
                    class: Some(class),
                    next: Configuration { placed: from.placed, used, revision, holds },
                });
            }
        }
        choices.extend(placed);
        choices
    }

    /// Returns the key's state after a known operation, or `None` if the operation cannot be placed here.
    fn place(known: &Known, from: &Configuration) -> Option<Option<KeyState>> {
        let holds = from.holds.as_ref();
        match &known.observation {
            Observation::Read(_) | Observation::Compared(_) if known.revision < from.revision => {
                None
            }
            Observation::Read(seen) => refine(holds, seen.as_ref()),
            Observation::Compared(compared) => compare(compared, holds),
            Observation::Write { .. } if known.revision <= from.revision => None,
            Observation::Write { effect, condition, previous, existed } => {
                let mut holds = meet(condition, holds)?;
                if let Some(previous) = previous {
                    holds = refine(holds.as_ref(), previous.as_ref())?;
                }
                if holds.as_ref().is_some_and(|holds| holds.modified.least >= known.revision) {
                    return None;
                }
                if existed.is_some_and(|existed| existed != holds.is_some()) {
                    return None;
                }
                Some(change(effect, holds, Bounds::exactly(known.revision)))
            }
        }
    }

    fn explain(
        &self,
        history: &History,
        key: &Bytes,
        deepest: &Configuration,
        before: &[OperationId],
    ) -> Violation {
        let describe = |id: OperationId| describe(history.operation(id));
        let holds = deepest.holds.as_ref().map_or("nothing".to_owned(), |holds| {
            let KeyState { value, modified, created, version, .. } = holds;
            format!(
                "{} (mod {} create {} version {version})",
                Text(value),
                modified.least,
                created.least
            )
        });
        let tried = self
            .classes
            .iter()
            .flatten()
            .map(|(unknown, _mark)| unknown)
            .filter(|unknown| unknown.invoked < self.first_end[deepest.placed])
            .map(|unknown| describe(unknown.operation));
        Violation::NotLinearizable {
            key: Text(key).to_string(),
            holds,
            before: before.iter().map(|&id| describe(id)).collect(),
            stuck: describe(self.known[deepest.placed].operation),
            tried: tried.take(SHOWN_MAX).collect(),
        }
    }
}

/// Returns the values that were observed or compared. Puts of other values are indistinguishable.
fn observed_values(operations: &KeyOperations) -> HashSet<Bytes> {
    let mut observed = HashSet::new();
    let mut add_condition = |condition: &Condition| {
        if let Condition::Value(value) = condition {
            observed.insert(value.clone());
        }
    };
    for unknown in &operations.unknown {
        add_condition(&unknown.condition);
    }
    for known in &operations.known {
        if let Observation::Write { condition, .. } = &known.observation {
            add_condition(condition);
        }
    }
    for known in &operations.known {
        let seen = match &known.observation {
            Observation::Read(seen) => seen.as_ref(),
            Observation::Compared(Compared { check: Check::Value(_, value), .. }) => {
                observed.insert(value.clone());
                None
            }
            Observation::Compared(_) => None,
            Observation::Write { previous, .. } => previous.as_ref().and_then(Option::as_ref),
        };
        observed.extend(seen.and_then(|seen| seen.value.clone()));
    }
    observed
}

/// Narrows the key's state by an observation. Returns `None` if they contradict each other.
fn refine(holds: Option<&KeyState>, seen: Option<&Seen>) -> Option<Option<KeyState>> {
    match (holds, seen) {
        (None, None) => Some(None),
        (None, Some(_)) | (Some(_), None) => None,
        (Some(holds), Some(seen)) => {
            if seen.value.as_ref().is_some_and(|value| *value != holds.value)
                || seen.version != holds.version
                || seen.lease != holds.lease
            {
                return None;
            }
            Some(Some(KeyState {
                modified: holds.modified.refine(seen.mod_revision)?,
                created: holds.created.refine(seen.create_revision)?,
                ..holds.clone()
            }))
        }
    }
}

/// Narrows the key's state by the result of a comparison. Returns `None` if that result is impossible.
fn compare(compared: &Compared, holds: Option<&KeyState>) -> Option<Option<KeyState>> {
    let Compared { check, held, if_there } = compared;
    let Some(holds) = holds else {
        let result = match check {
            Check::Exists | Check::Value(..) => false,
            Check::Absent => true,
            Check::Version(relation, number)
            | Check::CreateRevision(relation, Revision(number))
            | Check::ModRevision(relation, Revision(number))
            | Check::Lease(relation, LeaseId(number)) => relation.holds(&0, number),
        };
        return (*if_there || result == *held).then_some(None);
    };
    let KeyState { mut created, mut modified, version, .. } = *holds;
    let result = match check {
        Check::Exists => true,
        Check::Absent => false,
        Check::Value(relation @ (Relation::Equal | Relation::NotEqual), value) => {
            relation.holds(&holds.value, value)
        }
        // Unobserved values are interchangeable, so they have no order.
        Check::Value(Relation::Less | Relation::Greater, _) => *held,
        Check::Version(relation, number) => relation.holds(&version, number),
        Check::Lease(relation, lease) => relation.holds(&holds.lease, lease),
        Check::CreateRevision(relation, at) => {
            created = created.compared(*relation, *at, *held)?;
            if version == 1 {
                modified = created;
            }
            *held
        }
        Check::ModRevision(relation, at) => {
            modified = modified.compared(*relation, *at, *held)?;
            if version == 1 {
                created = modified;
            }
            *held
        }
    };
    (result == *held).then(|| Some(KeyState { created, modified, ..holds.clone() }))
}

/// Narrows the key's state, given that a condition holds. Returns `None` if it cannot hold.
fn meet(condition: &Condition, holds: Option<&KeyState>) -> Option<Option<KeyState>> {
    match condition {
        Condition::Always => Some(holds.cloned()),
        Condition::Absent => holds.is_none().then_some(None),
        Condition::Value(value) => {
            holds.filter(|holds| holds.value == *value).map(|holds| Some(holds.clone()))
        }
        Condition::Revision(revision) => {
            let holds = holds?;
            let modified = holds.modified.refine(*revision)?;
            let created = if holds.version == 1 { modified } else { holds.created };
            Some(Some(KeyState { modified, created, ..holds.clone() }))
        }
    }
}

/// Applies an unknown write, and returns the lowest possible revision and the key's state. Returns `None` if the write
/// would change nothing.
fn attempt(write: &Unknown, from: &Configuration) -> Option<(Revision, Option<KeyState>)> {
    let holds = meet(&write.condition, from.holds.as_ref())?;
    let changes = match &write.effect {
        Effect::Put(..) => true,
        Effect::Delete => holds.is_some(),
        Effect::End(lease) => holds.as_ref().is_some_and(|holds| holds.lease == *lease),
    };
    if !changes {
        return None;
    }
    let before =
        holds.as_ref().map_or(Revision::ZERO, |holds| holds.modified.least).max(from.revision);
    let after = change(&write.effect, holds, Bounds::above(before));
    Some((before + 1, after))
}

/// Applies an effect to the key's state.
fn change(effect: &Effect, holds: Option<KeyState>, revision: Bounds) -> Option<KeyState> {
    match effect {
        Effect::Delete => None,
        Effect::End(lease) => holds.filter(|holds| holds.lease != *lease),
        Effect::Put(value, lease) => {
            let (created, version) = holds.map_or((revision, 1), |holds| {
                (holds.created.below(revision.most), holds.version + 1)
            });
            let (value, lease) = (value.clone(), *lease);
            Some(KeyState { value, modified: revision, created, version, lease })
        }
    }
}

/// Returns a 128-bit hash that stands for placing write number `count` of a class.
fn mark(class: usize, count: usize) -> u128 {
    let mut hasher = Xxh3::new();
    (class, count).hash(&mut hasher);
    hasher.digest128()
}
