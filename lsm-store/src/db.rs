//! [`Db`]: one partition of a store as an ordinary ordered map.

use std::ops::RangeBounds;
use std::path::Path;

use bytes::Bytes;
use lsm_table::error::Result;
use lsm_table::types::PartitionId;

use crate::options::Options;
use crate::store::{Range, Store};
use crate::wal::{Durability, WriteBatch};

/// An ordered map of bytes on disk. Clones share the data, and any number of threads may read and write at once.
///
/// The [crate's documentation](crate) starts with an example.
#[derive(Clone, Debug)]
pub struct Db {
    store: Store,
    partition: PartitionId,
}

impl Db {
    /// Opens the map in `dir`, creating it if necessary. It is [`PartitionId::DEFAULT`] of its store.
    ///
    /// # Errors
    /// As [`Store::open_default`].
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        Ok(Self::new(Store::open_default(dir)?, PartitionId::DEFAULT))
    }

    /// Like [`open`](Self::open), but `configure` may first change the default options. They apply until the map is closed.
    ///
    /// ```
    /// use lsm_store::Db;
    ///
    /// # let dir = tempfile::tempdir()?;
    /// Db::open(&dir)?.put("apple", "red")?;
    ///
    /// let db = Db::open_with(&dir, |options| options.memtable_bytes = 4 << 20)?;
    /// db.put("plum", "blue")?;
    /// assert_eq!(db.iter().collect::<Result<Vec<_>, _>>()?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_with(dir: impl AsRef<Path>, configure: impl FnOnce(&mut Options)) -> Result<Self> {
        Ok(Self::new(Store::open_default_with(dir.as_ref(), configure)?, PartitionId::DEFAULT))
    }

    /// Returns a partition of an open store as a map. Writes require [`Mode::Wal`](crate::Mode::Wal).
    #[must_use]
    pub const fn new(store: Store, partition: PartitionId) -> Self {
        Self { store, partition }
    }

    /// Returns the store, for [atomic batches](Store::write), [consistent reads](Store::view) and maintenance.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.store.get(self.partition, key.as_ref())?.map(|found| found.value))
    }

    /// Sets the value of a key, and returns once it is durable. To load many keys, write [a batch](Store::write) instead.
    ///
    /// # Errors
    /// As [`WriteBatch::put`] and [`Store::write`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.put(self.partition, key.as_ref(), value.as_ref())?;
        self.store.write(batch, Durability::Sync).map(drop)
    }

    /// Deletes a key if it exists, and returns once that is durable.
    ///
    /// # Errors
    /// As [`WriteBatch::delete`] and [`Store::write`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.delete(self.partition, key.as_ref())?;
        self.store.write(batch, Durability::Sync).map(drop)
    }

    /// Returns all entries in the order of their keys, as of this call.
    pub fn iter(&self) -> Range {
        self.prefix([])
    }

    /// Returns the entries whose keys are in `range`, as of this call.
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Range {
        self.store.view().range(self.partition, range)
    }

    /// Returns the entries whose keys start with `prefix`, as of this call.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range {
        self.store.view().prefix(self.partition, prefix)
    }
}
