//! [`Tree`]: one ordered map of a [`Db`](super::Db).

use std::borrow::Cow;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, Result};
use lsm_table::types::PartitionId;

use super::{Batch, Shared};
use crate::store::{Range, View, end_of_prefix};
use crate::wal::{Durability, WriteBatch};

/// A range of keys as they are stored.
pub(super) type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// An ordered map of bytes in a [`Db`](super::Db). Clones share the data, and keep the database open.
#[derive(Clone, Debug)]
pub struct Tree {
    pub(super) db: Arc<Shared>,
    pub(super) partition: PartitionId,
    /// The start of its keys in the partition.
    pub(super) prefix: Bytes,
}

impl Tree {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// As [`Store::get`](crate::Store::get).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let found = self.db.store.get(self.partition, &self.stored(key.as_ref()))?;
        Ok(found.map(|found| found.value))
    }

    /// Sets the value of a key, and returns once it is durable. To load many keys, write a [`Batch`] instead.
    ///
    /// # Errors
    /// As [`Batch::put`] and [`Batch::commit`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let mut batch = Batch::new(Arc::clone(&self.db));
        batch.put(self, key, value)?;
        batch.commit()
    }

    /// Deletes a key if it exists, and returns once that is durable.
    ///
    /// # Errors
    /// As [`Batch::delete`] and [`Batch::commit`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let mut batch = Batch::new(Arc::clone(&self.db));
        batch.delete(self, key)?;
        batch.commit()
    }

    /// Deletes the keys in `range`, and returns their number once that is durable.
    ///
    /// This takes time for each key, during which other writers wait. It is atomic if the keys fit into
    /// [one batch](crate::MAX_BATCH_BYTES). Otherwise they are deleted in order, in several batches.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let db = lsm_store::Db::open(&dir)?;
    /// for month in ["log/2026-11", "log/2026-12", "log/2027-01"] {
    ///     db.put(month, "…")?;
    /// }
    /// assert_eq!(db.delete_range("log/".."log/2027")?, 2);
    /// assert_eq!(db.delete_prefix("log/")?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`get`](Self::get) and [`Store::write`](crate::Store::write). Earlier batches stay deleted.
    pub fn delete_range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Result<u64> {
        let (mut rest, mut count) = (self.bounds(range), 0);
        loop {
            let (_exclusive, mut batch) = (self.db.writers.write(), WriteBatch::new());
            let added = self.delete_into(&mut batch, &mut rest);
            let is_full = matches!(added, Err(Error::TooLarge { .. }));
            if !is_full {
                added?;
            }
            count += batch.len();
            self.db.store.write(batch, Durability::Sync)?;
            if !is_full {
                return Ok(count);
            }
        }
    }

    /// Like [`delete_range`](Self::delete_range), for the keys that start with `prefix`. An empty prefix clears the tree.
    ///
    /// # Errors
    /// As [`delete_range`](Self::delete_range).
    pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        self.delete_range(starting_with(prefix.as_ref()))
    }

    /// Returns all entries in the order of their keys, as of this call.
    pub fn iter(&self) -> Range {
        self.prefix([])
    }

    /// Returns the entries whose keys are in `range`, as of this call.
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Range {
        self.range_in(&self.db.store.view(), range)
    }

    /// Returns the entries whose keys start with `prefix`, as of this call.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range {
        self.range(starting_with(prefix.as_ref()))
    }

    pub(super) fn range_in<K: AsRef<[u8]>>(
        &self,
        view: &View,
        range: impl RangeBounds<K>,
    ) -> Range {
        view.range(self.partition, self.bounds(range)).without_prefix(self.prefix.len())
    }

    /// Adds a delete to `batch` for each key within `rest`. If the batch gets full, `rest` is left with the other keys.
    pub(super) fn delete_into(&self, batch: &mut WriteBatch, rest: &mut Bounds) -> Result<()> {
        let [lower, upper] = [&rest.0, &rest.1].map(|bound| bound.as_ref().map(Vec::as_slice));
        let mut keys = self.db.store.view().iter(self.partition, lower, upper)?.lazy();
        while keys.next()? {
            batch
                .delete(self.partition, keys.key())
                .inspect_err(|_full| rest.0 = Bound::Included(keys.key().to_vec()))?;
        }
        Ok(())
    }

    /// Returns a key as it is stored.
    pub(super) fn stored<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        if self.prefix.is_empty() { key.into() } else { [&self.prefix, key].concat().into() }
    }

    pub(super) fn bounds<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Bounds {
        let (first, end) = starting_with(&self.prefix);
        let stored = |bound: Bound<&K>, outermost| match bound {
            Bound::Unbounded => outermost,
            bound @ (Bound::Included(_) | Bound::Excluded(_)) => {
                bound.map(|key| self.stored(key.as_ref()).into_owned())
            }
        };
        (stored(range.start_bound(), first), stored(range.end_bound(), end))
    }

    pub(super) fn assert_belongs_to(&self, db: &Arc<Shared>) {
        assert!(Arc::ptr_eq(&self.db, db), "the tree belongs to another database");
    }
}

/// Returns the range of the keys that start with `prefix`.
pub(super) fn starting_with(prefix: &[u8]) -> Bounds {
    (Bound::Included(prefix.to_vec()), end_of_prefix(prefix))
}
