//! [`Snapshot`]: the trees of a [`Db`](super::Db) at one moment.

use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::Result;

use super::Shared;
use super::tree::{Tree, starting_with};
use crate::store::{Range, View};

/// The state of all trees at one moment. It keeps the old values from being discarded, so do not hold it for long.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let db = lsm_store::Db::open(&dir)?;
/// db.put("apple", "red")?;
/// let before = db.snapshot();
/// db.delete("apple")?;
/// assert_eq!(before.get(&db, "apple")?, Some("red".into()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Its methods panic if they are given a tree of another database.
#[derive(Clone, Debug)]
pub struct Snapshot {
    view: View,
    db: Arc<Shared>,
}

impl Snapshot {
    pub(super) fn new(db: Arc<Shared>) -> Self {
        Self { view: db.store.view(), db }
    }

    /// Returns the value of a key in `tree`.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn get(&self, tree: &Tree, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        tree.assert_belongs_to(&self.db);
        let found = self.view.get(tree.partition, &tree.stored(key.as_ref()))?;
        Ok(found.map(|found| found.value))
    }

    /// Returns all entries of `tree`, in the order of their keys.
    pub fn iter(&self, tree: &Tree) -> Range {
        self.prefix(tree, [])
    }

    /// Returns the entries of `tree` whose keys are in `range`.
    pub fn range<K: AsRef<[u8]>>(&self, tree: &Tree, range: impl RangeBounds<K>) -> Range {
        tree.assert_belongs_to(&self.db);
        tree.range_in(&self.view, range)
    }

    /// Returns the entries of `tree` whose keys start with `prefix`.
    pub fn prefix(&self, tree: &Tree, prefix: impl AsRef<[u8]>) -> Range {
        self.range(tree, starting_with(prefix.as_ref()))
    }
}
