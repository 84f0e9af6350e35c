//! The execution of transactions of both wire types.
//!
//! 1. The comparisons select the operations.
//! 2. These run against a [`WriteSet`]. The first one that fails aborts the transaction, and nothing is written. So does a limit.
//! 3. The write set is committed: first the deletes, then the puts by ordinal. That is also the order of the watch events.
//!
//! The response is built afterwards, from history.

use bytes::Bytes;
use kv_types::{KeyRange, LeaseId, Projection};
use lsm_store::{Op, Run, SequenceNumber};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        chunk::Slots,
        delete::Deleted,
        writes::{Put, lease_of, no_lease},
    },
    apply_error::ApplyError,
    command::txn_view::{Mode, Txn, TxnOp},
    level::Level,
    limits::TRANSACTION_BYTES_MAX,
    model::{
        partitions::{DATA, write_rows},
        row::{LazyRow, Row},
        session::Reply,
        state::StateChange,
    },
    read::response_size::{extent_bytes, item_bytes},
    txn::{
        compare::{self, Remembering, TxnTrace},
        range_set::{RangeSet, without_keys},
        write_set::{AbortReason, Deletion, KeyWrite, WriteSet},
    },
};

impl Applier {
    pub(crate) fn transact(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        txn: Txn<'_>,
    ) -> Result<Effect, ApplyError> {
        let (mut ops, mut trace) = (Vec::new(), TxnTrace::default());
        let rows = Remembering::new(run);
        let succeeded = compare::select(txn, &rows, &mut ops, &mut trace)?;
        let mut writes = WriteSet::new(self.state.revision);
        match (self.execute(&rows, &ops, txn.mode(), &mut writes)?, txn.mode()) {
            (None, _) => {}
            // The two modes hash a missing lease differently, and older nodes depend on that.
            (Some(Reply::NoLease { lease }), Mode::Snapshot) => return Ok(no_lease(lease)),
            (Some(reply), _) => return Ok(Effect { reply: Some(reply), ..self.refused(None) }),
        }
        if self.limits.has_prefixes()
            && let Some(refusal) = self.refuse_transaction(run, &writes, txn.mode())?
        {
            return Ok(refusal);
        }
        let moved = |it: &KeyWrite| (lease_of(it.before.as_ref()), lease_of(it.now.as_ref()));
        if let Some(refusal) = self.refuse_new_leases(writes.keys.values().map(moved)) {
            return Ok(refusal);
        }

        let before = self.state.revision;
        let (mut deleted, mut done) = (Deleted::default(), RangeSet::default());
        for deletion in writes.deletions(txn.mode()) {
            match deletion {
                Deletion::Key(key) => {
                    if let Some(row) = self.previous_row(run, key, &writes.keys[key])? {
                        self.auditor.record_delete(key);
                        self.delete_rows(run, slots, &[(key.clone(), row)], &mut deleted)?;
                    }
                }
                Deletion::Range { range, named } => {
                    let earlier = deleted.count;
                    for part in unnamed_parts(&writes, done.add(range)) {
                        self.delete_keys_in(run, slots, &part, &mut deleted)?;
                    }
                    self.auditor.record_delete_range(range, deleted.count - earlier);
                    trace.deleted_counts.push(deleted.count - earlier + named);
                }
            }
        }
        let mut puts = Vec::new();
        for (key, write) in &writes.keys {
            if let Some(row) = &write.now {
                puts.push(Put::of_row(key, row, self.previous_row(run, key, write)?));
            }
        }
        puts.sort_unstable_by_key(|put| put.header.ordinal);
        // A transaction that deletes what it has put takes a revision too, although no key changes.
        let is_idle = puts.is_empty() && (deleted.revision.is_some() || !writes.has_written());
        let others =
            if is_idle { deleted.hash } else { self.commit_puts(run, slots, &puts, &deleted)? };

        let revision = self.state.revision;
        let change = StateChange {
            outcome: outcome::TRANSACTED,
            revision,
            count: puts.len() as u64 + deleted.count,
            others,
            version: u64::from(succeeded),
            ..StateChange::default()
        };
        let reply = Reply::Transacted { revision, wrote: revision > before };
        Ok(Effect { change, reply: Some(reply), before: None, trace })
    }

    /// Runs the operations against `writes`. Returns the reply if the transaction aborts.
    fn execute<'t>(
        &self,
        run: &Remembering<'_>,
        ops: &[TxnOp<'t>],
        mode: Mode,
        writes: &mut WriteSet<'t>,
    ) -> Result<Option<Reply>, ApplyError> {
        let (limits_response, mut response_bytes) = (self.state.level >= Level::FOUR, 0);
        let size = |key: &Bytes, row: Option<LazyRow>| {
            row.map_or(0, |row| item_bytes(key, &[]) + row.value_len())
        };
        let (current, oldest) = (self.state.revision, self.state.floor());
        for op in ops {
            response_bytes += match *op {
                TxnOp::Put(put)
                    if put.lease != LeaseId::NONE
                        && !put.keep_lease
                        && !self.leases.exists(put.lease) =>
                {
                    return Ok(Some(Reply::NoLease { lease: put.lease }));
                }
                TxnOp::Put(put) => match writes.put(run, put)? {
                    Ok(previous) => size(put.key, previous.filter(|_| put.return_previous)),
                    Err(AbortReason::KeyNotFound) => {
                        return Ok(Some(Reply::Refused { revision: current }));
                    }
                    Err(AbortReason::TooLarge { bytes }) => {
                        return Ok(Some(Reply::TooLarge { bytes: bytes as u64 }));
                    }
                },
                TxnOp::Delete { key, return_previous } => {
                    size(key, writes.delete(run, key)?.filter(|_| return_previous))
                }
                TxnOp::DeleteRange(range) => {
                    writes.delete_range(range);
                    0
                }
                TxnOp::Get(key) if limits_response => size(key, compare::lazy_row(run, key)?),
                TxnOp::Range(read) => match read.revision {
                    Some(requested) if requested > current => {
                        return Ok(Some(Reply::Future { requested, current }));
                    }
                    Some(requested) if requested < oldest => {
                        return Ok(Some(Reply::Past { requested, oldest }));
                    }
                    None if limits_response
                        && mode == Mode::Ordered
                        && read.projection != Projection::Count =>
                    {
                        extent_bytes(writes.measure(run, read)?)
                    }
                    // History and page sizes differ between nodes, so these reads must not decide the outcome.
                    Some(_) | None => 0,
                },
                TxnOp::Get(_) | TxnOp::Nested(_) => 0,
            };
            if limits_response && response_bytes > TRANSACTION_BYTES_MAX {
                return Ok(Some(Reply::ResponseTooLarge { bytes: response_bytes as u64 }));
            }
        }
        Ok(None)
    }

    /// Returns the row of a key before the transaction, with its value only if watch events need it.
    fn previous_row(
        &mut self,
        run: &Run,
        key: &Bytes,
        write: &KeyWrite,
    ) -> Result<Option<Row>, ApplyError> {
        if write.before.is_none() || self.changes.is_none() {
            return Ok(write.before.clone());
        }
        match &write.cached {
            Some(row) => Ok(Some(row.replaced(self.keeps_previous(row.value_len()))?)),
            None => self.replaced_row(run, key),
        }
    }

    /// Writes the puts in the revision of the deletes, or in a new one. Returns the hash over the deleted keys and the new rows.
    fn commit_puts(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        puts: &[Put<'_>],
        deleted: &Deleted,
    ) -> Result<u64, ApplyError> {
        let revision = deleted.revision.unwrap_or_else(|| self.next_revision());
        let (mut rows, mut meta, mut hash) =
            (Vec::with_capacity(puts.len()), Vec::new(), deleted.hash);
        for put in puts {
            meta.append(&mut self.encode_row(put));
            hash = xxh3_64_with_seed(&self.row, hash);
            rows.push(std::mem::take(&mut self.row));
        }
        let ops = puts.iter().zip(&rows).map(|(put, row)| Op::Put { key: put.key, value: row });
        let ops: Vec<Op<'_>> = ops.collect();
        match deleted.revision {
            Some(_begun) => run.apply_more(DATA, &ops)?,
            None => run.apply(DATA, SequenceNumber(revision.0), &ops)?,
        }
        write_rows(run, &meta)?;
        for Put { key, value, header, before, .. } in puts {
            let row = Row::new(*header, revision, Bytes::clone(value));
            self.record_event(revision, key, Some(&row), before.as_ref());
            slots.set(key, Some(row));
        }
        Ok(hash)
    }
}

/// Cuts the keys of the write set out of `ranges`: those are committed individually.
pub(super) fn unnamed_parts(
    writes: &WriteSet<'_>,
    ranges: Vec<KeyRange>,
) -> impl Iterator<Item = KeyRange> {
    ranges.into_iter().flat_map(|range| {
        without_keys(range.clone(), writes.keys_in(&range).map(|(key, _write)| key))
    })
}
