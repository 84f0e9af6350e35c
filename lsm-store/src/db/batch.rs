//! [`Batch`]: atomic writes to the trees of a [`Db`](super::Db).

use std::collections::BTreeSet;
use std::mem;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use lsm_table::error::Result;
use lsm_table::types::PartitionId;

use super::Shared;
use super::tree::{Bounds, Tree, starting_with};
use crate::wal::{Durability, WriteBatch};

/// Writes that are applied atomically and in order, with a single sync. Readers see none of them before the commit.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let db = lsm_store::Db::open(&dir)?;
/// let by_colour = db.tree("by colour")?;
///
/// let mut batch = db.batch();
/// batch.put(&db, "apple", "red")?;
/// batch.delete_prefix(&by_colour, "green/");
/// batch.put(&by_colour, "red/apple", "")?;
/// batch.commit()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Its methods panic if they are given a tree of another database.
#[derive(Debug)]
#[must_use = "nothing is written until the batch is committed"]
pub struct Batch {
    db: Arc<Shared>,
    /// Each range delete, with the writes between the previous one and it.
    ranges: Vec<(WriteBatch, Tree, Bounds)>,
    /// The writes after the last range delete.
    writes: WriteBatch,
}

impl Batch {
    pub(super) fn new(db: Arc<Shared>) -> Self {
        Self { db, ranges: Vec::new(), writes: WriteBatch::new() }
    }

    /// Sets the value of a key in `tree`.
    ///
    /// # Errors
    /// `TooLarge` if the key, the value or the batch exceeds its limit. The batch is then unchanged.
    pub fn put(
        &mut self,
        tree: &Tree,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        tree.assert_belongs_to(&self.db);
        self.writes.put(tree.partition, &tree.stored(key.as_ref()), value.as_ref())
    }

    /// Deletes a key of `tree` if it exists.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn delete(&mut self, tree: &Tree, key: impl AsRef<[u8]>) -> Result<()> {
        tree.assert_belongs_to(&self.db);
        self.writes.delete(tree.partition, &tree.stored(key.as_ref()))
    }

    /// Deletes the keys that `tree` has in `range` at the commit, including those that this batch has put so far. They count
    /// towards the size of the batch, and other writers wait during the commit.
    pub fn delete_range<K: AsRef<[u8]>>(&mut self, tree: &Tree, range: impl RangeBounds<K>) {
        tree.assert_belongs_to(&self.db);
        self.ranges.push((mem::take(&mut self.writes), tree.clone(), tree.bounds(range)));
    }

    /// Like [`delete_range`](Self::delete_range), for the keys that start with `prefix`.
    pub fn delete_prefix(&mut self, tree: &Tree, prefix: impl AsRef<[u8]>) {
        self.delete_range(tree, starting_with(prefix.as_ref()));
    }

    /// Applies the writes, and returns once they are durable.
    ///
    /// # Errors
    /// As [`Store::write`](crate::Store::write); `TooLarge` if range deletes make the batch exceed its limit.
    pub fn commit(self) -> Result<()> {
        let Self { db, ranges, writes } = self;
        if ranges.is_empty() {
            let _shared = db.writers.read();
            return db.store.write(writes, Durability::Sync).map(drop);
        }
        let _exclusive = db.writers.write();
        let (mut all, mut put) = (WriteBatch::new(), BTreeSet::new());
        for (earlier, tree, mut bounds) in ranges {
            put.extend(earlier.put_keys().map(|(partition, key)| (partition, key.to_vec())));
            all.append(&earlier)?;
            // The store does not have these keys yet.
            let from_start = (bounds.0.clone().map(|key| (tree.partition, key)), Bound::Unbounded);
            let is_deleted = |(partition, key): &&(PartitionId, Vec<u8>)| {
                *partition == tree.partition && bounds.contains(key)
            };
            for entry in Vec::from_iter(put.range(from_start).take_while(is_deleted).cloned()) {
                all.delete(tree.partition, &entry.1)?;
                put.remove(&entry);
            }
            tree.delete_into(&mut all, &mut bounds)?;
        }
        all.append(&writes)?;
        db.store.write(all, Durability::Sync).map(drop)
    }
}
