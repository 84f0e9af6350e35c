//! Views: reads at fixed sequence numbers, isolated from concurrent writes, flushes and compactions.

use std::ops::Bound;
use std::sync::Arc;

use lsm_table::error::{Error, Result};
use lsm_table::types::{Found, PartitionId, Position, SequenceNumber};

use crate::store::inner::Inner;
use crate::store::read::iter::{Iter, IterOptions};
use crate::store::read::lazy::LazyValue;
use crate::store::read::superversion::SuperVersion;
use crate::store::read::versions::Versions;
use crate::store::read::visible::Visible;
use crate::store::write::run::unknown;

/// A consistent read snapshot of all partitions. Cheap to clone. The versions it sees are retained while it is alive,
/// so do not hold it for long. It does not itself pin any files or memtables.
#[derive(Clone, Debug)]
pub struct View(Arc<Pinned>);

#[derive(Debug)]
struct Pinned {
    inner: Arc<Inner>,
    position: Position,
    /// Pinned in `Inner::retention` until drop.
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
    /// Creates a view at the currently visible sequence numbers.
    pub(crate) fn now(inner: Arc<Inner>) -> Self {
        let Visible { position, sequences } = inner.retention.lock().pin_visible(&inner.visible);
        Self(Arc::new(Pinned { inner, position, sequences, origin: None }))
    }

    /// Like [`View::now`], but reads one partition at `sequence`.
    pub(crate) fn at(
        inner: Arc<Inner>,
        partition: PartitionId,
        sequence: SequenceNumber,
    ) -> Result<Self> {
        if partition.slot() >= inner.options.partitions.len() {
            return Err(unknown(partition));
        }
        // Each read loads a superversion after this point, so it covers everything that is visible now.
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

    /// Returns the sequence number at which a partition is read, or 0 for an unknown partition.
    #[must_use]
    pub fn sequence(&self, partition: PartitionId) -> SequenceNumber {
        SequenceNumber(self.number(partition.slot()))
    }

    /// Returns the position that was visible when the view was created.
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.0.position
    }

    /// Returns the newest version of a key that is visible in this view.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table; `InvalidArgument` for an unknown partition.
    pub fn get(&self, partition: PartitionId, key: &[u8]) -> Result<Option<Found>> {
        let sequence = self.checked_sequence(partition)?;
        self.0.inner.superversion.load().get(partition.slot(), key, sequence)
    }

    /// Like [`get`](View::get), but reads a value from its blob file only on request.
    ///
    /// # Errors
    /// As [`get`](View::get).
    pub fn get_lazy(&self, partition: PartitionId, key: &[u8]) -> Result<Option<LazyValue>> {
        let sequence = self.checked_sequence(partition)?;
        self.0.inner.superversion.load().get(partition.slot(), key, sequence)
    }

    /// Like [`get`](View::get), but returns `None` if the lookup might need disk I/O. For threads that must not block.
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

    /// Looks up many keys, given in any order, and returns the results in that order. This is cheaper than one
    /// [`get`](View::get) per key, because keys in the same block share it.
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

    /// Like [`iter`](View::iter), with options.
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

    /// Iterates over all retained versions of the keys within bounds, including deletes, up to the view's number.
    ///
    /// History is complete above the retention floor ([`Store::floor`](crate::Store::floor)). At or below the floor, it
    /// includes at least the versions that a permitted read can see. With
    /// [`Keep::NewestOnly`](crate::Keep::NewestOnly), only the newest version is guaranteed.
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

    /// Iterates over the changes to the keys within bounds, including deletes, from `from` up to the view's number.
    ///
    /// Versions are ordered by key and then newest first; sort by sequence number to get the write order. Tables and
    /// parts of tables that hold only older entries are not read.
    ///
    /// # Errors
    /// `Compacted`, with the smallest available number, if that is above `from`. History is incomplete at or below the
    /// retention floor, and always with [`Keep::NewestOnly`](crate::Keep::NewestOnly);
    /// [`Store::set_floor_keeping_deletes`](crate::Store::set_floor_keeping_deletes) and [`advance`](View::advance)
    /// make more of it available. `InvalidArgument` for an unknown partition.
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

    /// Returns the total size of the tables that lie entirely within the bounds: a cheap estimate of a scan's size.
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

    /// Returns the store's current superversion.
    pub(crate) fn superversion(&self) -> Arc<SuperVersion> {
        self.0.inner.superversion.load_full()
    }

    /// Returns the sequence number of the partition in `slot`, or 0 for an unknown partition.
    pub(crate) fn number(&self, slot: usize) -> u64 {
        self.0.sequences.get(slot).copied().unwrap_or(0)
    }

    fn checked_sequence(&self, partition: PartitionId) -> Result<u64> {
        self.0.sequences.get(partition.slot()).copied().ok_or_else(|| unknown(partition))
    }
}
