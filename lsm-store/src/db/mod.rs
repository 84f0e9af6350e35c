//! [`Db`]: a store as ordinary ordered maps.
//!
//! The default tree is a partition of its own. All named trees share another one, in which each key starts with the length and
//! the name of its tree. So a tree costs nothing until it has keys, and their number is not limited.

mod batch;
mod open;
mod snapshot;
mod tree;

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, Result};
use lsm_table::types::PartitionId;
use parking_lot::RwLock;

pub use self::{batch::Batch, snapshot::Snapshot, tree::Tree};
use crate::store::Store;

/// The name of the partition with the named trees.
const TREES: &str = "trees";

/// Ordered maps of bytes on disk. A `Db` dereferences to its default [`Tree`], and can have any number of
/// [named ones](Self::tree). Clones share the data, and any number of threads may read and write at once.
///
/// The [crate's documentation](crate) starts with an example.
#[derive(Clone, Debug)]
pub struct Db(Tree);

/// The state that the trees of a database share.
#[derive(Debug)]
struct Shared {
    store: Store,
    /// Held exclusively by a range delete, so that no key appears between its scan and its write.
    writers: RwLock<()>,
}

impl Db {
    /// Returns an open store as a database, with `partition` as its default tree. Writes require
    /// [`Mode::Wal`](crate::Mode::Wal), and named trees a partition with the name `trees`.
    #[must_use]
    pub fn new(store: Store, partition: PartitionId) -> Self {
        let db = Arc::new(Shared { store, writers: RwLock::default() });
        Self(Tree { db, partition, prefix: Bytes::new() })
    }

    /// Returns the store, for maintenance and metrics.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.db.store
    }

    /// Returns the tree with this name: a map with keys of its own. It is empty until it is written to, so a later release of a
    /// program can simply start to use it.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let db = lsm_store::Db::open(&dir)?;
    /// db.tree("colours")?.put("apple", "red")?;
    /// assert_eq!(db.get("apple")?, None);
    /// assert_eq!(db.tree("colours")?.get("apple")?, Some("red".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// `TooLarge` for a name of more than 255 bytes; `InvalidArgument` if the store [has no partition for it](Self::new).
    pub fn tree(&self, name: &str) -> Result<Tree> {
        let length = u8::try_from(name.len()).map_err(|_overflow| Error::TooLarge {
            what: "tree name",
            size: name.len() as u64,
            limit: u8::MAX.into(),
        })?;
        let partitions = self.store().inner().options.partitions.iter().zip(0..);
        let Some((_options, id)) = partitions.filter(|(it, _id)| it.name == TREES).last() else {
            let detail = format!("named trees need a partition {TREES:?}: add it to the options");
            return Err(Error::InvalidArgument(detail));
        };
        let prefix = [&[length], name.as_bytes()].concat().into();
        Ok(Tree { db: Arc::clone(&self.db), partition: PartitionId(id), prefix })
    }

    /// Starts a batch of writes to any of the trees.
    pub fn batch(&self) -> Batch {
        Batch::new(Arc::clone(&self.db))
    }

    /// Returns the current state of all trees, for several reads that must agree with each other.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(Arc::clone(&self.db))
    }
}

impl Deref for Db {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.0
    }
}
