//! A view: reads at fixed sequence numbers, whatever is written, flushed or compacted meanwhile.

use std::ops::Bound;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::store::inner::Inner;
use crate::store::read::iter::{Iter, IterOptions};
use crate::store::read::superversion::SuperVersion;
use crate::store::read::versions::Versions;
use crate::store::read::visible::Visible;
use crate::store::write::run::unknown;
use crate::types::{Found, PartitionId, Position, SequenceNumber};

/// Reads at fixed sequence numbers of all partitions. Cheap to clone. While it lives, no version it sees
/// is dropped, so do not keep it for long; it keeps no files or memory alive by itself.
#[derive(Clone, Debug)]
pub struct View(Arc<Pinned>);

#[derive(Debug)]
struct Pinned {
    inner: Arc<Inner>,
    position: Position,
    /// Registered with the retention until dropped.
    sequences: Vec<u64>,
    /// The view that this one was [advanced](View::advance) from, which retains the history in between.
    origin: Option<View>,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.inner.retention.lock().unpin(&self.sequences);
    }
}

impl View {
    /// Fixes what is visible now.
    pub(crate) fn now(inner: Arc<Inner>) -> Self {
        let Visible { position, sequences } = inner.retention.lock().pin_visible(&inner.visible);
        Self(Arc::new(Pinned { inner, position, sequences, origin: None }))
    }

    /// As [`View::now`], with another number of one partition.
    pub(crate) fn at(
        inner: Arc<Inner>,
        partition: PartitionId,
        sequence: SequenceNumber,
    ) -> Result<Self> {
        if partition.slot() >= inner.options.partitions.len() {
            return Err(unknown(partition));
        }
        // A superversion is loaded at each read, hence after this, and holds all that is visible now.
        let mut retention = inner.retention.lock();
        let pinned = retention.pin_at(partition.slot(), sequence.0, &inner.visible);
        drop(retention);
        let Visible { position, sequences } = pinned?;
        Ok(Self(Arc::new(Pinned { inner, position, sequences, origin: None })))
    }

    /// Returns a view with a later sequence number of one partition, even if the floor has passed that number.
    ///
    /// A view retains every version above its own numbers. The new view keeps this one alive, so its
    /// [`changes`](View::changes) reach back to this one. The position and the other partitions stay as they are.
    ///
    /// # Errors
    /// `Compacted` below this view's number, `FutureSequence` above the newest published number; `InvalidArgument` for
    /// an unknown partition.
    pub fn advance(&self, partition: PartitionId, sequence: SequenceNumber) -> Result<Self> {
        let (asked, floor) = (sequence.0, self.checked_sequence(partition)?);
        if asked < floor {
            return Err(Error::Compacted { asked, floor });
        }
        let inner = Arc::clone(&self.0.inner);
        let visible = inner.visible.sequence(partition.slot());
        if asked > visible {
            return Err(Error::FutureSequence { asked, visible });
        }
        let mut sequences = self.0.sequences.clone();
        if let Some(number) = sequences.get_mut(partition.slot()) {
            *number = asked;
        }
        inner.retention.lock().pin(&sequences);
        let origin = Some(self.0.origin.as_ref().unwrap_or(self).clone());
        Ok(Self(Arc::new(Pinned { inner, position: self.0.position.clone(), sequences, origin })))
    }

    /// The number a partition is read at; 0 for an unknown one.
    #[must_use]
    pub fn sequence(&self, partition: PartitionId) -> SequenceNumber {
        SequenceNumber(self.number(partition.slot()))
    }

    /// The position that was visible when the view was made.
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.0.position
    }

    /// The newest version of a key at the view's number.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table; `InvalidArgument` for an unknown partition.
    pub fn get(&self, partition: PartitionId, key: &[u8]) -> Result<Option<Found>> {
        let sequence = self.checked_sequence(partition)?;
        self.0.inner.superversion.load().get(partition.slot(), key, sequence)
    }

    /// As [`get`](View::get), but `None` if it might have to wait for the disk: for threads that must not.
    ///
    /// # Errors
    /// As [`get`](View::get).
    #[must_use]
    pub fn get_in_memory(
        &self,
        partition: PartitionId,
        key: &[u8],
    ) -> Option<Result<Option<Found>>> {
        let sequence = self.checked_sequence(partition);
        let find = |sequence| {
            self.0.inner.superversion.load().get_in_memory(partition.slot(), key, sequence)
        };
        sequence.map_or_else(|error| Some(Err(error)), find)
    }

    /// [`get`](View::get) for many keys, in any order; results in the order of the keys. Keys in one block
    /// share it, so this costs less than one call per key.
    ///
    /// # Errors
    /// As [`get`](View::get): one failed key fails the call.
    pub fn multi_get(&self, partition: PartitionId, keys: &[&[u8]]) -> Result<Vec<Option<Found>>> {
        let sequence = self.checked_sequence(partition)?;
        self.0.inner.superversion.load().multi_get(partition.slot(), keys, sequence)
    }

    /// Iterates a partition within bounds.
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

    /// [`iter`](View::iter) with options.
    ///
    /// # Errors
    /// As [`iter`](View::iter).
    pub fn iter_with(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        options: IterOptions,
    ) -> Result<Iter> {
        let sequence = self.checked_sequence(partition)?;
        let superversion = self.0.inner.superversion.load();
        Ok(Iter::new(&superversion, partition.slot(), sequence, (lower, upper), options))
    }

    /// Every version that is left of the keys within bounds, at or below the view's number, deletes included.
    ///
    /// Above the retention floor ([`Store::floor`](crate::Store::floor)) that is the whole history; of what is at or below it, at
    /// least what any permitted read finds. With [`Keep::NewestOnly`](crate::Keep::NewestOnly) nothing but the newest is sure to be there.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown partition.
    pub fn versions(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<Versions> {
        let sequence = self.checked_sequence(partition)?;
        let superversion = self.0.inner.superversion.load();
        Ok(Versions::new(&superversion, partition.slot(), 0..=sequence, (lower, upper)))
    }

    /// Every version of the keys within bounds from `from` up to the view's number, deletes included: what is new to
    /// somebody who knows everything below `from`.
    ///
    /// The order is by key, and newest first within a key, not by sequence number: whoever needs the order of
    /// the writes sorts them. Tables and parts of tables whose entries are all older are not read.
    ///
    /// # Errors
    /// `Compacted` with the smallest number that can be asked for, if that is above `from`: what is at or below the
    /// retention floor is not complete, nor is anything with [`Keep::NewestOnly`](crate::Keep::NewestOnly). `InvalidArgument` for
    /// an unknown partition. [`Store::set_floor_keeping_deletes`](crate::Store::set_floor_keeping_deletes) and
    /// [`advance`](View::advance) make more history available.
    pub fn changes(
        &self,
        partition: PartitionId,
        from: SequenceNumber,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<Versions> {
        let sequence = self.checked_sequence(partition)?;
        let (slot, wanted) = (partition.slot(), from.0..=sequence);
        if self.0.origin.as_ref().is_some_and(|origin| origin.number(slot) < from.0) {
            return Ok(Versions::new(&self.superversion(), slot, wanted, (lower, upper)));
        }
        Versions::complete(&self.0.inner, slot, wanted, (lower, upper))
    }

    /// Bytes of the tables that hold nothing but keys within these bounds: a quick answer to whether there is much to read.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown partition.
    pub fn bytes_within(
        &self,
        partition: PartitionId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> Result<u64> {
        self.checked_sequence(partition)?;
        let superversion = self.0.inner.superversion.load();
        Ok(superversion.bytes_within(partition.slot(), (lower, upper)))
    }

    /// What the store holds now.
    pub(crate) fn superversion(&self) -> Arc<SuperVersion> {
        self.0.inner.superversion.load_full()
    }

    /// The number a partition (by slot) is read at; 0 for an unknown one.
    pub(crate) fn number(&self, slot: usize) -> u64 {
        self.0.sequences.get(slot).copied().unwrap_or(0)
    }

    fn checked_sequence(&self, partition: PartitionId) -> Result<u64> {
        self.0.sequences.get(partition.slot()).copied().ok_or_else(|| unknown(partition))
    }
}
