//! The contents of a [`Cache`](super::Cache) at one revision.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::Versioned;
use crate::error::{Error, Result};

/// A decoded value, or the reason why it cannot be decoded.
pub(super) type Entry<T> = Result<Arc<Versioned<T>>>;

/// All values of a keyspace at one revision. Created by [`Cache::snapshot`](super::Cache::snapshot); cheap to clone.
///
/// A snapshot never changes. If one is still held when the cache is updated, the cache first copies its index, though not
/// the values. So with many keys and frequent writes, drop snapshots promptly.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// kv.put_many([("weight/a", "3"), ("weight/b", "5"), ("weight/c", "heavy")]).await?;
/// let weights = kv.typed::<u32>("weight/").cache().await?.snapshot();
///
/// assert_eq!(weights.get("a")?.map(|a| a.value), Some(3));
/// assert_eq!(weights.iter().map(|weight| weight.value).sum::<u32>(), 8);
/// for (key, error) in weights.errors() {
///     println!("ignoring {key:?} at revision {}: {error}", weights.revision());
/// }
/// assert_eq!((weights.len(), weights.is_empty()), (3, false));
/// # Ok(()) });
/// ```
pub struct Snapshot<T> {
    pub(super) revision: u64,
    /// The entries by key, without the prefix.
    pub(super) entries: Arc<BTreeMap<Bytes, Entry<T>>>,
}

impl<T> Snapshot<T> {
    /// Returns the revision of the store that this snapshot shows. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the value of a key, given without the prefix. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the value cannot be decoded.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<&Versioned<T>>> {
        self.entries
            .get(key.as_ref())
            .map(|entry| entry.as_deref().map_err(Error::clone))
            .transpose()
    }

    /// Returns the values in key order, except those that [cannot be decoded](Self::errors). [Example](Self)
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Versioned<T>> {
        self.entries.values().filter_map(|entry| entry.as_deref().ok())
    }

    /// Returns the keys whose values cannot be decoded, each with the reason. [Example](Self)
    pub fn errors(&self) -> impl Iterator<Item = (&Bytes, &Error)> {
        self.entries.iter().filter_map(|(key, entry)| Some((key, entry.as_ref().err()?)))
    }

    /// Returns the number of keys, including those whose values cannot be decoded. [Example](Self)
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no keys. [Example](Self)
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl<T> Clone for Snapshot<T> {
    fn clone(&self) -> Self {
        Self { revision: self.revision, entries: Arc::clone(&self.entries) }
    }
}

impl<T> fmt::Debug for Snapshot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("revision", &self.revision)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
