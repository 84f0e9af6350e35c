//! Transactions in order: how they are applied, and answered.
//!
//! 1. [`Play`] does them without writing. The first operation that cannot be done is the answer, and nothing has happened.
//! 2. Ranges are removed, but for the keys that the transaction names; then these get what they came to.
//! 3. Who waits is answered from history by playing them once more, unless the answer shows nothing of any key.

use kv_types::{
    Check, CompareKeys, Condition, KeyRange, Nested, OrderedOperation, OrderedRead,
    OrderedTransaction, Projection, Response, TransactionResult, Update, WireError,
};
use lsm_store::{Run, SequenceNumber, View};

use crate::{
    ApplyError, DATA, StateReader,
    applier::{Applier, Effect},
    chunk::Slots,
    command::{CommandError, check_key, check_value},
    jobs::Answer,
    level::Level,
    limits::TRANSACTION_BYTES_MAX,
    play::{Play, Undone, only_key},
    reader::{answer_bytes, bounds},
    removal::Removed,
    response_size::{self, item_bytes},
    session::Reply,
    spans::{Spans, without_keys},
    transaction::{self, Before, Course, CourseSoFar},
    transaction_codec::OPERATIONS_MAX,
    writes::Put,
};

/// Most ranges that a transaction removes: each is compared with all keys that it names.
const REMOVALS_MAX: usize = 1_000;

/// Checks what every node has to be able to apply.
pub(crate) fn check_ordered(transaction: &OrderedTransaction) -> Result<(), CommandError> {
    if transaction.operation_count() > OPERATIONS_MAX {
        return Err(CommandError::Malformed { field: "transaction: more than 100,000 operations" });
    }
    let mut removals = 0;
    check_fields(transaction, &mut removals)?;
    if removals > REMOVALS_MAX {
        let field = "transaction: it deletes more than 1,000 ranges";
        return Err(CommandError::Malformed { field });
    }
    Ok(())
}

fn check_fields(
    transaction: &OrderedTransaction,
    removals: &mut usize,
) -> Result<(), CommandError> {
    for compare in &transaction.when {
        if let CompareKeys::One(key) = &compare.keys {
            check_key(key)?;
        }
        if let Check::Value(_relation, value) = &compare.check {
            check_value(value)?;
        }
    }
    for operation in transaction.operations() {
        match operation {
            OrderedOperation::Put(update) => {
                check_key(&update.key)?;
                check_value(&update.value)?;
                if update.condition != Condition::Always {
                    let field = "put: its condition is a comparison of the transaction";
                    return Err(CommandError::Malformed { field });
                }
            }
            OrderedOperation::Delete(range) => *removals += usize::from(only_key(range).is_none()),
            OrderedOperation::Read(read) if read.revision == Some(0) => {
                return Err(CommandError::Malformed { field: "revision: they begin at 1" });
            }
            OrderedOperation::Read(_) => {}
            OrderedOperation::Transaction(nested) => check_fields(nested, removals)?,
        }
    }
    Ok(())
}

/// Adds the operations that are to be done, in their order, and how each transaction was decided.
fn choose<'t>(
    transaction: &'t OrderedTransaction,
    before: &impl Before,
    chosen: &mut Vec<&'t OrderedOperation>,
    course: &mut Course,
) -> Result<bool, ApplyError> {
    let succeeded = transaction::succeeds(&transaction.when, before)?;
    course.decisions.push(succeeded);
    for operation in branch(transaction, succeeded) {
        if let OrderedOperation::Transaction(nested) = operation {
            choose(nested, before, chosen, course)?;
        } else {
            chosen.push(operation);
        }
    }
    Ok(succeeded)
}

fn branch(transaction: &OrderedTransaction, succeeded: bool) -> &[OrderedOperation] {
    if succeeded { &transaction.then } else { &transaction.otherwise }
}

impl Applier {
    pub(crate) fn transact_in_order(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        transaction: &OrderedTransaction,
    ) -> Result<Effect, ApplyError> {
        let (mut chosen, mut course) = (Vec::new(), Course::default());
        let succeeded = choose(transaction, run, &mut chosen, &mut course)?;
        let mut play = Play::new(self.state.revision);
        let (limits_response, mut response_bytes) = (self.state.level >= Level::FOUR, 0);
        for operation in chosen {
            match operation {
                OrderedOperation::Put(update) => {
                    let lease = update.lease;
                    if lease > 0 && !update.keep_lease && !self.leases.exists(lease) {
                        return Ok(self.undone(Reply::NoLease { lease }));
                    }
                    match play.put(run, update)? {
                        Ok(Some(previous)) if update.return_previous => {
                            response_bytes += item_bytes(&update.key, &previous.value);
                        }
                        Ok(_) => {}
                        Err(Undone::NoKey) => return Ok(self.refused(None)),
                        Err(Undone::TooLarge { bytes }) => {
                            return Ok(self.undone(Reply::TooLarge { bytes: bytes as u64 }));
                        }
                    }
                }
                OrderedOperation::Delete(range) => match only_key(range) {
                    Some(key) => drop(play.remove(run, key)?),
                    None => play.remove_range(range),
                },
                OrderedOperation::Read(read) => {
                    let (current, oldest) = (self.state.revision, self.state.floor());
                    match read.revision {
                        Some(requested) if requested > current => {
                            return Ok(self.undone(Reply::Future { requested, current }));
                        }
                        Some(requested) if requested < oldest => {
                            return Ok(self.undone(Reply::Past { requested, oldest }));
                        }
                        None if limits_response && read.projection != Projection::Count => {
                            response_bytes += answer_bytes(&play.read(run, read)?);
                        }
                        Some(_) | None => {}
                    }
                }
                OrderedOperation::Transaction(_) => {}
            }
            if limits_response && response_bytes > TRANSACTION_BYTES_MAX {
                return Ok(self.undone(Reply::ResponseTooLarge { bytes: response_bytes as u64 }));
            }
        }
        let (mut removed, mut gone) = (Removed::default(), Spans::default());
        for (range, named) in &play.removals {
            let others = removed.count;
            for part in gone.add(range) {
                let keys = play.named.range::<[u8], _>(bounds(&part));
                for rest in without_keys(part.clone(), keys.map(|(key, _named)| key)) {
                    self.remove_range(run, slots, &rest, &mut removed)?;
                }
            }
            self.auditor.record_delete_range(range, removed.count - others);
            course.removed.push(removed.count - others + *named);
        }
        let mut puts = Vec::new();
        for (key, named) in &play.named {
            let Some(before) = &named.before else {
                puts.extend(named.now.as_ref().map(|now| Put::of_row(key, now, None)));
                continue;
            };
            // Only those who watch are shown the value.
            let before = match self.changes {
                Some(_) => transaction::row(run, key)?.map(|row| self.as_previous(row)),
                None => Some(before.clone()),
            };
            match &named.now {
                Some(now) => puts.push(Put::of_row(key, now, before)),
                None => {
                    self.auditor.record_delete(key);
                    let rows: Vec<_> = before.into_iter().map(|row| (key.clone(), row)).collect();
                    self.remove(run, slots, &rows, &mut removed)?;
                }
            }
        }
        puts.sort_by_key(|put| put.header.ordinal);
        if puts.is_empty() && removed.revision.is_none() && play.has_written() {
            // It has removed what it had put itself: that has a revision too.
            let revision = self.next_revision();
            run.apply(DATA, SequenceNumber(revision), &[])?;
            removed.revision = Some(revision);
        }
        self.finish_transaction(run, slots, (&puts, &removed), (succeeded, course))
    }
}

/// Answers a transaction.
struct Replay<'a> {
    reader: &'a StateReader,
    /// The state before it.
    view: View,
    play: Play,
    course: CourseSoFar<'a>,
    /// Whether the answer shows anything of a key.
    reads: bool,
    wrote: bool,
    bytes: usize,
}

impl StateReader {
    /// The answer to a transaction that only reads, as of now.
    pub fn read_in_order(&self, transaction: &OrderedTransaction) -> Answer {
        let (_view, revision) = self.newest();
        self.ordered(transaction, revision, false, &Course::default())
    }

    /// As [`StateReader::transaction`], of one in order.
    pub(crate) fn ordered(
        &self,
        transaction: &OrderedTransaction,
        revision: u64,
        wrote: bool,
        course: &Course,
    ) -> Answer {
        let before = revision - u64::from(wrote);
        let mut replay = Replay {
            reader: self,
            view: self.past(before)?,
            play: Play::new(before),
            course: course.iter(),
            reads: shows(transaction),
            wrote,
            bytes: 0,
        };
        let result = replay.answer(transaction)?;
        Ok(Response::Transaction { revision, result: Nested::new(result) })
    }
}

/// Whether the answer has more than revisions.
fn shows(transaction: &OrderedTransaction) -> bool {
    transaction.operations().any(|operation| match operation {
        OrderedOperation::Put(update) => update.return_previous,
        OrderedOperation::Delete(_) | OrderedOperation::Read(_) => true,
        OrderedOperation::Transaction(nested) => shows(nested),
    })
}

impl Replay<'_> {
    fn answer(&mut self, transaction: &OrderedTransaction) -> Result<TransactionResult, WireError> {
        let succeeded = match self.course.decisions.next() {
            Some(succeeded) => *succeeded,
            None => {
                let succeeded = transaction::succeeds(&transaction.when, &self.view);
                succeeded.map_err(|error| self.reader.storage(&error))?
            }
        };
        let mut results = Vec::new();
        for operation in branch(transaction, succeeded) {
            let response = match operation {
                OrderedOperation::Put(update) => self.put(update),
                OrderedOperation::Delete(range) => self.delete(range),
                OrderedOperation::Read(read) => self.read(read),
                OrderedOperation::Transaction(nested) => {
                    let result = Nested::new(self.answer(nested)?);
                    Ok(Response::Transaction { revision: self.play.revision, result })
                }
            }?;
            self.bytes += answer_bytes(&response);
            // A read is cut short at the ordinary limit, so only the sum may exceed that.
            response_size::check(self.reader.node, answer_bytes(&response), false)?;
            response_size::check(self.reader.node, self.bytes, self.wrote)?;
            results.push(response);
        }
        Ok(TransactionResult { succeeded, results })
    }

    fn put(&mut self, update: &Update) -> Answer {
        let mut previous = None;
        if self.reads {
            let put = self.play.put(&self.view, update);
            // It was done, so it can be.
            previous = put.map_err(|error| self.reader.storage(&error))?.ok().flatten();
        }
        self.play.write();
        let previous = previous.filter(|_| update.return_previous);
        let previous = previous.map(|row| row.key_value(update.key.clone()));
        Ok(Response::Written { revision: self.play.revision, previous })
    }

    fn delete(&mut self, range: &KeyRange) -> Answer {
        let (play, view) = (&mut self.play, &self.view);
        let count = match (only_key(range), self.course.removed.as_slice()) {
            (Some(key), _) => play.remove(view, key).map(u64::from),
            (None, []) => play.count(view, range),
            (None, [count, ..]) => Ok(*count),
        };
        let count = count.map_err(|error| self.reader.storage(&error))?;
        if only_key(range).is_none() {
            self.course.removed.next();
            play.remove_range(range);
        }
        if count > 0 {
            play.write();
        }
        Ok(Response::Deleted { revision: play.revision, count, previous: None })
    }

    fn read(&self, read: &OrderedRead) -> Answer {
        let found = match read.revision {
            // Apply has checked the revision, and a compaction later in the same batch must not cost a write its response.
            Some(revision) if self.wrote => self.play.read_past(&self.reader.past(revision)?, read),
            Some(revision) => self.play.read_past(&self.reader.view_of(revision)?, read),
            None => self.play.read(&self.view, read),
        };
        found.map_err(|error| self.reader.storage(&error))
    }
}
