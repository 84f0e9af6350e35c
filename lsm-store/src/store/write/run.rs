//! Runs: sequences of batches that become visible atomically.

use std::fmt;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use lsm_table::error::{Error, Result};
use lsm_table::internal_key::SEQUENCE_ABOVE_ALL;
use lsm_table::memtable::MemSet;
use lsm_table::types::{
    Found, MAX_EXTRA_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, Op, PartitionId, Position,
    SequenceNumber,
};
use parking_lot::MutexGuard;

use crate::options::Executor;
use crate::store::Store;
use crate::store::inner::{Inner, State};
use crate::store::read::deleted::DeletedRanges;
use crate::store::read::iter::{Iter, IterOptions};
use crate::store::read::lazy::LazyValue;
use crate::store::read::versions::Versions;

/// A sequence of batches that become visible atomically on [`publish`](Run::publish). One run is open at a time.
///
/// Reads through a run see the newest versions, including its own batches. Dropping an unpublished run poisons the
/// store, because applied batches cannot be rolled back.
pub struct Run {
    inner: Arc<Inner>,
    active: Arc<MemSet>,
    deleted: Arc<[Arc<DeletedRanges>]>,
    position: Position,
    /// The last sequence number applied to each partition, including by this run.
    sequences: Vec<u64>,
    /// Bytes of keys and values applied.
    bytes: u64,
    published: bool,
}

/// Omits keys and values, which are user data.
impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run")
            .field("position", &self.position)
            .field("sequences", &self.sequences)
            .finish_non_exhaustive()
    }
}

impl Run {
    /// Opens a run. The caller must ensure that no other run is open.
    pub(crate) fn begin(
        inner: &Arc<Inner>,
        state: &mut MutexGuard<'_, State>,
        position: Position,
    ) -> Self {
        state.run_open = true;
        Self {
            inner: Arc::clone(inner),
            active: Arc::clone(&state.active),
            deleted: Arc::clone(&state.deleted),
            position,
            sequences: std::mem::take(&mut state.sequences),
            bytes: 0,
            published: false,
        }
    }

    /// Returns the position that the run advances the store to.
    #[must_use]
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Replaces [`Position::extra`], which is often known only after the batches have been applied.
    ///
    /// # Errors
    /// `TooLarge` above [`MAX_EXTRA_BYTES`].
    pub fn set_extra(&mut self, extra: Vec<u8>) -> Result<()> {
        check_extra(&extra)?;
        self.position.extra = extra;
        Ok(())
    }

    /// Applies a batch to a partition at `sequence`, which must be above the partition's last sequence number. All
    /// operations share that number; if several affect the same key, the last one wins.
    ///
    /// # Errors
    /// `AlreadyApplied` if the number is not above the last; `TooLarge` for a key or value above its
    /// limit; `InvalidArgument` for an unknown partition or a number above [`SequenceNumber::MAX`];
    /// `Poisoned`, `Closed`. On error, none of the batch is applied and the run stays open.
    pub fn apply(
        &mut self,
        partition: PartitionId,
        sequence: SequenceNumber,
        ops: &[Op<'_>],
    ) -> Result<()> {
        let last = self.sequences.get_mut(partition.slot()).ok_or_else(|| unknown(partition))?;
        if sequence.0 <= *last {
            return Err(Error::AlreadyApplied {
                what: "sequence number",
                asked: sequence.0,
                last: *last,
            });
        }
        if sequence > SequenceNumber::MAX {
            return Err(Error::InvalidArgument(format!(
                "sequence number {sequence} exceeds 56 bits"
            )));
        }
        check_sizes(ops)?;
        self.inner.check_writable()?;
        *last = sequence.0;
        self.write(partition, sequence.0, ops);
        Ok(())
    }

    /// Extends the run's last batch for a partition with more operations at the same sequence number. Use it for
    /// batches that are too large to build in memory.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown partition, or one that the run has applied nothing to; else as
    /// [`apply`](Run::apply).
    pub fn apply_more(&mut self, partition: PartitionId, ops: &[Op<'_>]) -> Result<()> {
        let last = *self.sequences.get(partition.slot()).ok_or_else(|| unknown(partition))?;
        if last <= self.inner.visible.sequence(partition.slot()) {
            let detail = format!("the run has no batch for {partition} to continue");
            return Err(Error::InvalidArgument(detail));
        }
        check_sizes(ops)?;
        self.inner.check_writable()?;
        self.write(partition, last, ops);
        Ok(())
    }

    fn write(&mut self, partition: PartitionId, sequence: u64, ops: &[Op<'_>]) {
        self.bytes += ops.iter().map(|op| op.bytes() as u64).sum::<u64>();
        if let Some(deleted) = self.deleted.get(partition.slot()) {
            deleted.on_write(sequence, ops);
        }
        self.active.apply(partition.slot(), sequence, ops);
    }

    /// Applies operations from the WAL. A batch may be split over several calls with the same sequence number.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown partition.
    pub(crate) fn apply_logged(
        &mut self,
        partition: PartitionId,
        sequence: SequenceNumber,
        ops: &[Op<'_>],
    ) -> Result<()> {
        let last = self.sequences.get_mut(partition.slot()).ok_or_else(|| unknown(partition))?;
        assert!(
            *last <= sequence.0,
            "sequence numbers of {partition} fall from {last} to {sequence}"
        );
        *last = sequence.0;
        self.write(partition, sequence.0, ops);
        Ok(())
    }

    /// Advances the run's position to `index`.
    pub(crate) fn advance(&mut self, index: u64) {
        self.position.index = index;
    }

    /// Returns the newest version of a key, including the run's own writes.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table; `InvalidArgument` for an unknown partition.
    pub fn get(&self, partition: PartitionId, key: &[u8]) -> Result<Option<Found>> {
        self.check_partition(partition)?;
        self.inner.superversion.load().get(partition.slot(), key, SEQUENCE_ABOVE_ALL)
    }

    /// Like [`get`](Run::get) for many keys. Returns the results in the order of `keys`.
    ///
    /// # Errors
    /// As [`get`](Run::get): one failed key fails the call.
    pub fn multi_get(&self, partition: PartitionId, keys: &[&[u8]]) -> Result<Vec<Option<Found>>> {
        self.check_partition(partition)?;
        self.inner.superversion.load().multi_get(partition.slot(), keys, SEQUENCE_ABOVE_ALL)
    }

    /// Like [`get`](Run::get), but reads a value from its blob file only on request.
    ///
    /// # Errors
    /// As [`get`](Run::get).
    pub fn get_lazy(&self, partition: PartitionId, key: &[u8]) -> Result<Option<LazyValue>> {
        self.check_partition(partition)?;
        self.inner.superversion.load().get(partition.slot(), key, SEQUENCE_ABOVE_ALL)
    }

    /// Like [`multi_get`](Run::multi_get), but reads values from their blob files only on request.
    ///
    /// # Errors
    /// As [`multi_get`](Run::multi_get).
    pub fn multi_get_lazy(
        &self,
        partition: PartitionId,
        keys: &[&[u8]],
    ) -> Result<Vec<Option<LazyValue>>> {
        self.check_partition(partition)?;
        self.inner.superversion.load().multi_get(partition.slot(), keys, SEQUENCE_ABOVE_ALL)
    }

    /// Iterates over the newest versions within bounds, including the run's own writes so far.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown partition.
    pub fn iter(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<Iter> {
        self.iter_with(partition, lower, upper, IterOptions::default())
    }

    /// Like [`iter`](Run::iter), with options.
    ///
    /// # Errors
    /// As [`iter`](Run::iter).
    pub fn iter_with(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        options: IterOptions,
    ) -> Result<Iter> {
        self.check_partition(partition)?;
        let (slot, sequence) = (partition.slot(), self.last_sequence(partition).0);
        let superversion = self.inner.superversion.load();
        Ok(Iter::new(&superversion, slot, sequence, (lower, upper), options))
    }

    /// Iterates over the versions within bounds whose sequence numbers are in `wanted`, including deletes and the run's
    /// own writes. See [`View::changes`](crate::View::changes).
    ///
    /// # Errors
    /// As [`View::changes`](crate::View::changes).
    pub fn changes(
        &self,
        partition: PartitionId,
        wanted: RangeInclusive<SequenceNumber>,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<Versions> {
        self.check_partition(partition)?;
        let wanted = wanted.start().0..=wanted.end().0;
        Versions::complete(&self.inner, partition.slot(), wanted, (lower, upper))
    }

    /// Returns the last sequence number applied to a partition, including by this run.
    #[must_use]
    pub fn last_sequence(&self, partition: PartitionId) -> SequenceNumber {
        SequenceNumber(self.sequences.get(partition.slot()).copied().unwrap_or(0))
    }

    /// Returns whether the memtables will be frozen when the next run begins. If so, data that must be flushed together
    /// with this run's position has to be applied now.
    #[must_use]
    pub fn freeze_is_due(&self) -> bool {
        self.inner.freeze_is_due(&self.active)
    }

    /// Makes all batches and the position visible atomically. This does not make them durable.
    ///
    /// # Errors
    /// `Poisoned`, `Closed`: nothing became visible.
    ///
    /// # Panics
    /// If the visible position would move backwards, which the store rules out when it begins a run.
    pub fn publish(mut self) -> Result<()> {
        let mut state = self.inner.state.lock();
        state.check_writable()?;
        let (before, now) = (self.inner.visible.index(), self.position.index);
        assert!(before <= now, "published position falls from {before} to {now}");
        self.inner.visible.publish(&self.position, &self.sequences);
        state.sequences = std::mem::take(&mut self.sequences);
        self.published = true;
        self.end(state);
        self.inner.counters.runs.add(1);
        self.inner.counters.user_bytes.add(self.bytes);
        Ok(())
    }

    fn end(&self, mut state: MutexGuard<'_, State>) {
        state.run_open = false;
        let waited_for = state.run_waiters > 0;
        drop(state);
        if waited_for {
            self.inner.changed.notify_all();
        }
    }

    fn check_partition(&self, partition: PartitionId) -> Result<()> {
        if partition.slot() < self.sequences.len() { Ok(()) } else { Err(unknown(partition)) }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.published {
            return;
        }
        let position = self.position.index;
        let reason = format!("the run at position {position} was dropped without being published");
        self.inner.poison(&Error::Poisoned { reason });
        self.end(self.inner.state.lock());
    }
}

/// The conditions for freezing the memtables before WAL batches are applied. They are determined when the batches are
/// logged, so that segment boundaries can coincide with memtable boundaries.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Freeze {
    /// Freeze if the memtables are full.
    pub(crate) full: bool,
    /// Freeze regardless, because the log is too large.
    pub(crate) always: bool,
}

impl Store {
    /// Applies back-pressure before batches are logged: waits out any delay and, if the memtables are full, waits until
    /// they can be frozen. Returns whether they are full. Must not be called concurrently.
    ///
    /// # Errors
    /// `Stalled`, `Poisoned`, `Closed`.
    pub(crate) fn make_room(&self) -> Result<bool> {
        let inner = self.inner();
        inner.check_writable()?;
        if let Some(delay) = inner.delay_due() {
            inner.wait_for_delay(delay)?;
        }
        if !inner.freeze_is_due(&inner.superversion.load().active) {
            return Ok(false);
        }
        let state = inner.state.lock();
        state.check_writable()?;
        drop(inner.wait_until_freezable(state)?);
        Ok(true)
    }

    /// Begins a run for batches that are already in the WAL and can no longer be rejected. Full memtables are frozen if
    /// the limit allows; otherwise they keep growing. Must not be called concurrently.
    ///
    /// # Errors
    /// `Poisoned`, `Closed`.
    pub(crate) fn begin_logged(&self, index: u64, freeze: Freeze) -> Result<Run> {
        let inner = self.inner();
        let mut state = inner.state.lock();
        // Only `excise_and_ingest` can be blocking runs here.
        inner.wait_for_run(&mut state);
        state.check_writable()?;
        let due = freeze.always || (freeze.full && inner.freeze_is_due(&state.active));
        if due && state.frozen.len() < inner.options.frozen_max {
            inner.freeze(&mut state);
            if inner.executor == Executor::Inline {
                drop(state);
                // A failed job is recorded and retried at the next freeze.
                let _recorded = inner.work_inline().is_err();
                state = inner.state.lock();
                state.check_writable()?;
            } else {
                inner.schedule_flush();
            }
        }
        Ok(Run::begin(self.inner_arc(), &mut state, Position { index, ..Position::default() }))
    }
}

pub(crate) fn unknown(partition: PartitionId) -> Error {
    Error::InvalidArgument(format!("the store has no {partition}"))
}

pub(crate) fn check_extra(extra: &[u8]) -> Result<()> {
    check_size("extra bytes of a position", extra.len(), MAX_EXTRA_BYTES)
}

fn check_sizes(ops: &[Op<'_>]) -> Result<()> {
    for op in ops {
        check_size("key", op.key().len(), MAX_KEY_BYTES)?;
        match op {
            Op::Put { value, .. } => check_size("value", value.len(), MAX_VALUE_BYTES)?,
            Op::Delete { .. } => {}
        }
    }
    Ok(())
}

fn check_size(what: &'static str, size: usize, limit: usize) -> Result<()> {
    if size <= limit {
        Ok(())
    } else {
        Err(Error::TooLarge { what, size: size as u64, limit: limit as u64 })
    }
}
