//! The responses to transactions, built from history.
//!
//! The applier only keeps the revision of a transaction. Its reads and previous values are read from the state before that
//! revision, for the first response and for a retry alike.
//!
//! A large range is measured before it is read, so one that is refused takes no memory, and any other is charged first.

use std::{ops::RangeInclusive, slice};

use bytes::Bytes;
use kv_types::{
    Fault, KeyRange, KeyValue, Nested, OrderedTransaction, Outcome, Projection, Response, Revision,
    TransactionResult,
};
use lsm_store::{FillCache, View};
use raft_core::NodeId;

use crate::{
    apply_error::ApplyError,
    command::txn_view::{Mode, PutOp, RangeOp, Txn, TxnOp},
    model::row::LazyRow,
    read::{
        reader::{StateReader, answer_bytes},
        response_size::{self, extent_bytes, memory_bytes},
    },
    txn::{
        compare::{self, TxnTrace},
        write_set::{UNMEASURED_BYTES, WriteSet},
    },
};

/// The memory of a response that is being built.
pub trait ResponseAccount {
    /// Grows the reservation to `bytes`, if they are free now. Returns whether they were.
    fn reserve(&self, bytes: usize) -> bool;

    /// Records that the response was abandoned for lack of memory, and needs `bytes` in total.
    fn defer(&self, _bytes: usize) {}
}

/// Admits any response, which its receiver then charges.
pub(crate) struct Uncharged;

impl ResponseAccount for Uncharged {
    fn reserve(&self, _bytes: usize) -> bool {
        true
    }
}

/// Executes a read-only transaction on the current state, and charges its response as that grows.
///
/// # Errors
/// `Compacted` or `FutureRevision` for a read at another revision; `TooLarge`; `Storage`; `Saturated` if `account` lacks memory.
pub fn read_on_account(
    reader: &StateReader,
    transaction: &OrderedTransaction,
    account: &dyn ResponseAccount,
) -> Outcome<Response> {
    let (txn, trace) = (Txn::Ordered(transaction), TxnTrace::default());
    loop {
        let (view, revision) = reader.newest();
        let oldest = reader.floor(&view)?;
        let mut replay = Replay::new(reader, txn, view, (revision, revision), &trace);
        (replay.readable, replay.size.account) = (oldest..=revision, account);
        match replay.response(txn) {
            // The error belongs to a later state, in which the comparisons may select another branch.
            Err(Fault::Compacted { .. }) if reader.floor(&reader.newest().0)? > oldest => {}
            response => return response,
        }
    }
}

impl StateReader {
    /// Returns the response to an applied transaction. `revision` is the store's after it, and its own if it `wrote`.
    pub(crate) fn txn_response(
        &self,
        txn: Txn<'_>,
        revision: Revision,
        wrote: bool,
        trace: &TxnTrace,
    ) -> Outcome<Response> {
        let before = revision - u64::from(wrote);
        Replay::new(self, txn, self.past(before)?, (before, revision), trace).response(txn)
    }

    /// Checks the response that a transaction would get at `revision`, without keeping it.
    pub(crate) fn check_txn_response(&self, txn: Txn<'_>, revision: Revision) -> Result<(), Fault> {
        let trace = TxnTrace::default();
        let mut replay = Replay::new(self, txn, self.past(revision)?, (revision, revision), &trace);
        replay.size.is_kept = false;
        replay.result(txn).map(drop)
    }
}

/// Returns whether the response to an operation contains more than a revision.
const fn observes_state(op: TxnOp<'_>) -> bool {
    match op {
        TxnOp::Put(put) => put.return_previous,
        TxnOp::Delete { .. } | TxnOp::DeleteRange(_) | TxnOp::Get(_) | TxnOp::Range(_) => true,
        TxnOp::Nested(_) => false,
    }
}

/// Reads a previous value for a response.
fn load(previous: Option<LazyRow>, key: &Bytes) -> Result<Option<KeyValue>, ApplyError> {
    let row = previous.map(|row| row.load(FillCache::Never)).transpose()?;
    Ok(row.map(|row| row.key_value(key.clone())))
}

/// The size of a response so far.
struct Size<'a> {
    node: NodeId,
    mode: Mode,
    wrote: bool,
    account: &'a dyn ResponseAccount,
    bytes: usize,
    memory: usize,
    reserved: usize,
    /// Cleared when memory runs out. The rest is then only measured, so that the next attempt can reserve all of it at once.
    is_kept: bool,
}

impl Size<'_> {
    /// Adds the result of an operation, and returns whether to keep it.
    fn add(&mut self, bytes: usize, memory: usize) -> Result<bool, Fault> {
        if self.mode == Mode::Ordered {
            // A measurement is cut short at the ordinary limit, so only the sum may exceed that.
            response_size::check(self.node, bytes, false)?;
        }
        (self.bytes, self.memory) = (self.bytes + bytes, self.memory + memory);
        response_size::check(self.node, self.bytes, self.wrote)?;
        if self.is_kept && self.memory > self.reserved + UNMEASURED_BYTES.get() {
            (self.is_kept, self.reserved) = (self.account.reserve(self.memory), self.memory);
        }
        Ok(self.is_kept)
    }

    fn admit(&mut self, response: Response) -> Result<Option<Response>, Fault> {
        Ok(self.add(answer_bytes(&response), memory_bytes(&response))?.then_some(response))
    }
}

/// A second run of a transaction, which only produces its response.
struct Replay<'a> {
    reader: &'a StateReader,
    /// The state before the transaction.
    view: View,
    mode: Mode,
    /// The store's revisions before and after the transaction.
    before: Revision,
    after: Revision,
    /// The revisions that a read may name. The applier has checked those of an applied transaction, which a later compaction
    /// must not cost its response.
    readable: RangeInclusive<Revision>,
    writes: WriteSet<'a>,
    /// Whether a put can affect the response to another operation. If not, it needs no lookup.
    observes_puts: bool,
    decisions: slice::Iter<'a, bool>,
    deleted_counts: slice::Iter<'a, u64>,
    size: Size<'a>,
}

impl<'a> Replay<'a> {
    fn new(
        reader: &'a StateReader,
        txn: Txn<'a>,
        view: View,
        (before, after): (Revision, Revision),
        trace: &'a TxnTrace,
    ) -> Self {
        Self {
            reader,
            view,
            mode: txn.mode(),
            before,
            after,
            readable: Revision::ZERO..=Revision::MAX,
            writes: WriteSet::new(before),
            observes_puts: txn.mode() == Mode::Ordered
                && match trace.decisions[..] {
                    // Kubernetes' updates read only in the branch that is not taken.
                    [succeeded] => txn.branch(succeeded).any(observes_state),
                    _ => txn.all_ops().any(observes_state),
                },
            decisions: trace.decisions.iter(),
            deleted_counts: trace.deleted_counts.iter(),
            size: Size {
                node: reader.node,
                mode: txn.mode(),
                wrote: after > before,
                account: &Uncharged,
                bytes: 0,
                memory: 0,
                reserved: 0,
                is_kept: true,
            },
        }
    }

    fn response(mut self, txn: Txn<'a>) -> Outcome<Response> {
        let result = Nested::new(self.result(txn)?);
        if !self.size.is_kept {
            self.size.account.defer(self.size.memory);
            return Err(Fault::Overloaded { node: self.reader.node, retry_after_ms: 0 });
        }
        Ok(Response::Transaction { revision: self.after, result })
    }

    fn result(&mut self, txn: Txn<'a>) -> Result<TransactionResult, Fault> {
        let reader = self.reader;
        let failed = |error: ApplyError| reader.storage(&error);
        let succeeded = match self.decisions.next() {
            Some(succeeded) => *succeeded,
            None => compare::succeeds(txn.comparisons(), &self.view).map_err(failed)?,
        };
        let mut results = Vec::new();
        for op in txn.branch(succeeded) {
            let response = match op {
                TxnOp::Put(put) => self.put(put).map_err(failed)?,
                TxnOp::Delete { key, return_previous } => {
                    let row = self.writes.delete(&self.view, key).map_err(failed)?;
                    let count = u64::from(row.is_some());
                    let previous = load(row.filter(|_| return_previous), key).map_err(failed)?;
                    Response::Deleted { revision: self.revision(), count, previous }
                }
                TxnOp::DeleteRange(range) => self.delete_range(range).map_err(failed)?,
                TxnOp::Get(key) => {
                    let found =
                        reader.row_in(&self.view, key)?.map(|row| row.key_value(key.clone()));
                    Response::Value { revision: self.before, found }
                }
                // These two account for their own size.
                TxnOp::Range(read) => {
                    results.extend(self.range(read)?);
                    continue;
                }
                TxnOp::Nested(nested) => {
                    let result = Nested::new(self.result(nested)?);
                    results.push(Response::Transaction { revision: self.revision(), result });
                    continue;
                }
            };
            results.extend(self.size.admit(response)?);
        }
        Ok(TransactionResult { succeeded, results })
    }

    /// Returns the revision to report for a write. In ordered mode, it advances with the first effective one.
    const fn revision(&self) -> Revision {
        match self.mode {
            Mode::Snapshot => self.after,
            Mode::Ordered => self.writes.revision,
        }
    }

    fn put(&mut self, put: PutOp<'a>) -> Result<Response, ApplyError> {
        let mut previous = None;
        if put.return_previous || self.observes_puts {
            // Only the dry run of an unapplied transaction can abort here, and it only needs the size.
            previous = self.writes.put(&self.view, put)?.ok().flatten();
        }
        self.writes.mark_written();
        let previous = load(previous.filter(|_| put.return_previous), put.key)?;
        Ok(Response::Written { revision: self.revision(), previous })
    }

    fn delete_range(&mut self, range: &'a KeyRange) -> Result<Response, ApplyError> {
        let count = match self.deleted_counts.next() {
            Some(count) => *count,
            None => self.writes.count(&self.view, range)?,
        };
        self.writes.delete_range(range);
        if count > 0 {
            self.writes.mark_written();
        }
        Ok(Response::Deleted { revision: self.revision(), count, previous: None })
    }

    /// Returns `None` if the response is only being measured.
    fn range(&mut self, read: RangeOp<'_>) -> Result<Option<Response>, Fault> {
        let (writes, view) = match (self.mode, read.revision) {
            (Mode::Snapshot, _) => {
                return self.size.admit(self.reader.page(&self.view, self.before, read, None)?);
            }
            (Mode::Ordered, None) => (&self.writes, &self.view),
            (Mode::Ordered, Some(requested)) => {
                let (oldest, current) = (*self.readable.start(), *self.readable.end());
                if requested < oldest {
                    return Err(Fault::Compacted { requested, oldest });
                }
                if requested > current {
                    let node = self.reader.node;
                    return Err(Fault::FutureRevision { node, requested, current });
                }
                (&WriteSet::new(self.writes.revision), &self.reader.past(requested)?)
            }
        };
        if read.projection == Projection::Count {
            let count_before = |part: &KeyRange, limit| self.reader.count(view, part, limit, None);
            let count = writes.count_with(read.range, read.limit, count_before)?;
            return self.size.admit(Response::Count { revision: writes.revision, count });
        }
        let failed = |error: ApplyError| self.reader.storage(&error);
        if let Some(small) = writes.read(view, read, None).map_err(failed)? {
            return self.size.admit(small);
        }
        let extent = writes.measure(view, read).map_err(failed)?;
        let bytes = extent_bytes(extent);
        if !self.size.add(bytes, bytes + extent.items * size_of::<KeyValue>())? {
            return Ok(None);
        }
        writes.read(view, read, Some(extent)).map_err(failed)
    }
}
