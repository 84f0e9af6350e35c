//! What a transaction comes to, by the state before it.
//!
//! The applier asks for what is to be done ([`decide`]); who waits for an answer gets it by the same decision once more,
//! from history ([`StateReader`](crate::StateReader)), the first time as well as for a repetition.

use std::{ops::Bound, slice};

use kv_types::{Check, Compare, CompareKeys, KeyRange, Transaction, TransactionOperation};
use lsm_store::{Error, Found, Iter, Run, View};

use crate::{ApplyError, DATA, reader::bounds, row::Row};

/// What is known of a transaction since it was applied, so that its answer needs not find it out again: how it and those
/// within it were decided, and how many keys each of its ranges has removed. Empty for one that is repeated later.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Course {
    pub(crate) decisions: Vec<bool>,
    pub(crate) removed: Vec<u64>,
}

/// How far an answer has come in a [`Course`].
pub(crate) struct CourseSoFar<'a> {
    pub(crate) decisions: slice::Iter<'a, bool>,
    pub(crate) removed: slice::Iter<'a, u64>,
}

impl Course {
    pub(crate) fn iter(&self) -> CourseSoFar<'_> {
        CourseSoFar { decisions: self.decisions.iter(), removed: self.removed.iter() }
    }
}

/// The state before a transaction: what a run has come to, or history.
pub(crate) trait Before {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error>;
    fn walk(&self, bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> Result<Iter, Error>;
}

impl Before for Run {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error> {
        self.get(DATA, key)
    }

    fn walk(&self, (lower, upper): (Bound<&[u8]>, Bound<&[u8]>)) -> Result<Iter, Error> {
        self.iter(DATA, lower, upper)
    }
}

impl Before for View {
    fn find(&self, key: &[u8]) -> Result<Option<Found>, Error> {
        self.get(DATA, key)
    }

    fn walk(&self, (lower, upper): (Bound<&[u8]>, Bound<&[u8]>)) -> Result<Iter, Error> {
        self.iter(DATA, lower, upper)
    }
}

/// Whether all comparisons hold; adds the operations that are to be done, in their order, those of transactions within
/// it in their place.
pub(crate) fn decide<'t>(
    transaction: &'t Transaction,
    before: &impl Before,
    chosen: &mut Vec<&'t TransactionOperation>,
    course: &mut Course,
) -> Result<bool, ApplyError> {
    let succeeded = succeeds(&transaction.when, before)?;
    course.decisions.push(succeeded);
    for operation in branch(transaction, succeeded) {
        if let TransactionOperation::Transaction(nested) = operation {
            decide(nested, before, chosen, course)?;
        } else {
            chosen.push(operation);
        }
    }
    Ok(succeeded)
}

/// Whether all comparisons hold.
pub(crate) fn succeeds(when: &[Compare], before: &impl Before) -> Result<bool, ApplyError> {
    for compare in when {
        if !holds(compare, before)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What is done then.
pub(crate) fn branch(transaction: &Transaction, succeeded: bool) -> &[TransactionOperation] {
    if succeeded { &transaction.then } else { &transaction.otherwise }
}

pub(crate) fn row(before: &impl Before, key: &[u8]) -> Result<Option<Row>, ApplyError> {
    let found = before.find(key)?;
    let row = found.map(|found| Row::decode(&found.value, found.sequence.0)).transpose();
    row.map_err(|source| ApplyError::Row { what: "a row", source })
}

/// Goes through the rows of a range until `each` says that it has seen enough.
pub(crate) fn rows(
    before: &impl Before,
    range: &KeyRange,
    mut each: impl FnMut(&[u8], Row) -> bool,
) -> Result<(), ApplyError> {
    if range.end.as_ref().is_some_and(|end| *end <= range.start) {
        return Ok(());
    }
    let mut iter = before.walk(bounds(range))?;
    let mut there = iter.seek_to_first()?;
    while there {
        let row = Row::decode(&iter.value_bytes(), iter.sequence().0);
        let row = row.map_err(|source| ApplyError::Row { what: "a row", source })?;
        if !each(iter.key(), row) {
            break;
        }
        there = iter.next()?;
    }
    Ok(())
}

/// How many keys a range has.
pub(crate) fn count(before: &impl Before, range: &KeyRange) -> Result<u64, ApplyError> {
    let mut count = 0;
    rows(before, range, |_key, _row| {
        count += 1;
        true
    })?;
    Ok(count)
}

fn holds(compare: &Compare, before: &impl Before) -> Result<bool, ApplyError> {
    let range = match &compare.keys {
        CompareKeys::One(key) => {
            return Ok(satisfies(&compare.check, row(before, key)?.as_ref()));
        }
        CompareKeys::Range(range) => range,
    };
    let (mut any, mut all) = (false, true);
    rows(before, range, |_key, row| {
        any = true;
        all = satisfies(&compare.check, Some(&row));
        all
    })?;
    Ok(if any { all } else { satisfies(&compare.check, None) })
}

pub(crate) fn satisfies(check: &Check, row: Option<&Row>) -> bool {
    let number = |of: fn(&Row) -> u64| row.map_or(0, of);
    match check {
        Check::Exists => row.is_some(),
        Check::Absent => row.is_none(),
        Check::Value(relation, value) => row.is_some_and(|row| relation.holds(&row.value, value)),
        Check::Version(relation, version) => {
            relation.holds(&number(|row| row.header.version), version)
        }
        Check::CreateRevision(relation, revision) => {
            relation.holds(&number(|row| row.header.create_revision), revision)
        }
        Check::ModRevision(relation, revision) => {
            relation.holds(&number(|row| row.mod_revision), revision)
        }
        Check::Lease(relation, lease) => relation.holds(&number(|row| row.header.lease), lease),
    }
}
