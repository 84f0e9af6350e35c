//! The responses to transactions, built from history.
//!
//! The applier only keeps the revision of a transaction. Its reads and previous values are read from the state before that
//! revision, for the first response and for a retry alike.

use std::{ops::RangeInclusive, slice};

use bytes::Bytes;
use kv_types::{
    KeyRange, KeyValue, Nested, OrderedTransaction, Response, TransactionResult, WireError,
};
use lsm_store::{FillCache, View};

use crate::{
    apply_error::ApplyError,
    command::txn_view::{Mode, PutOp, RangeOp, Txn, TxnOp},
    jobs::Answer,
    model::row::LazyRow,
    read::{
        reader::{StateReader, answer_bytes},
        response_size,
    },
    txn::{
        compare::{self, TxnTrace},
        write_set::WriteSet,
    },
};

impl StateReader {
    /// Executes a read-only transaction on the current state.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for a read at another revision; `TooLarge`; `Storage`.
    pub fn read_in_order(&self, transaction: &OrderedTransaction) -> Answer {
        let (txn, trace) = (Txn::Ordered(transaction), TxnTrace::default());
        loop {
            let (view, revision) = self.newest();
            let oldest = self.floor(&view)?;
            let mut replay = Replay::new(self, txn, view, (revision, revision), &trace);
            replay.readable = oldest..=revision;
            match replay.response(txn) {
                // The error belongs to a later state, in which the comparisons may select another branch.
                Err(WireError::Compacted { .. }) if self.floor(&self.newest().0)? > oldest => {}
                response => return response,
            }
        }
    }

    /// Returns the response to an applied transaction. `revision` is the store's after it, and its own if it `wrote`.
    pub(crate) fn txn_response(
        &self,
        txn: Txn<'_>,
        revision: u64,
        wrote: bool,
        trace: &TxnTrace,
    ) -> Answer {
        let before = revision - u64::from(wrote);
        Replay::new(self, txn, self.past(before)?, (before, revision), trace).response(txn)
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

/// A second run of a transaction, which only produces its response.
struct Replay<'a> {
    reader: &'a StateReader,
    /// The state before the transaction.
    view: View,
    mode: Mode,
    /// The store's revisions before and after the transaction.
    before: u64,
    after: u64,
    /// The revisions that a read may name. The applier has checked those of an applied transaction, which a later compaction
    /// must not cost its response.
    readable: RangeInclusive<u64>,
    writes: WriteSet<'a>,
    /// Whether a put can affect the response to another operation. If not, it needs no lookup.
    observes_puts: bool,
    decisions: slice::Iter<'a, bool>,
    deleted_counts: slice::Iter<'a, u64>,
    /// The size of the response so far.
    bytes: usize,
}

impl<'a> Replay<'a> {
    fn new(
        reader: &'a StateReader,
        txn: Txn<'a>,
        view: View,
        (before, after): (u64, u64),
        trace: &'a TxnTrace,
    ) -> Self {
        Self {
            reader,
            view,
            mode: txn.mode(),
            before,
            after,
            readable: 0..=u64::MAX,
            writes: WriteSet::new(before),
            observes_puts: txn.mode() == Mode::Ordered
                && match trace.decisions[..] {
                    // Kubernetes' updates read only in the branch that is not taken.
                    [succeeded] => txn.branch(succeeded).any(observes_state),
                    _ => txn.all_ops().any(observes_state),
                },
            decisions: trace.decisions.iter(),
            deleted_counts: trace.deleted_counts.iter(),
            bytes: 0,
        }
    }

    fn response(mut self, txn: Txn<'a>) -> Answer {
        Ok(Response::Transaction { revision: self.after, result: Nested::new(self.result(txn)?) })
    }

    fn result(&mut self, txn: Txn<'a>) -> Result<TransactionResult, WireError> {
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
                TxnOp::Range(read) => self.range(read)?,
                TxnOp::Nested(nested) => {
                    let result = Nested::new(self.result(nested)?);
                    Response::Transaction { revision: self.revision(), result }
                }
            };
            let bytes = answer_bytes(&response);
            if self.mode == Mode::Ordered {
                // A read is cut short at the ordinary limit, so only the sum may exceed that.
                response_size::check(reader.node, bytes, false)?;
            }
            self.bytes += bytes;
            response_size::check(reader.node, self.bytes, self.after > self.before)?;
            results.push(response);
        }
        Ok(TransactionResult { succeeded, results })
    }

    /// Returns the revision to report for a write. In ordered mode, it advances with the first effective one.
    const fn revision(&self) -> u64 {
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

    fn range(&self, read: RangeOp<'_>) -> Answer {
        let response = match (self.mode, read.revision) {
            (Mode::Snapshot, _) => return self.reader.page(&self.view, self.before, read, None),
            (Mode::Ordered, None) => self.writes.read(&self.view, read),
            (Mode::Ordered, Some(requested)) => {
                let (oldest, current) = (*self.readable.start(), *self.readable.end());
                if requested < oldest {
                    return Err(WireError::Compacted { requested, oldest });
                }
                if requested > current {
                    let node = self.reader.node;
                    return Err(WireError::FutureRevision { node, requested, current });
                }
                WriteSet::new(self.writes.revision).read(&self.reader.past(requested)?, read)
            }
        };
        response.map_err(|error| self.reader.storage(&error))
    }
}
