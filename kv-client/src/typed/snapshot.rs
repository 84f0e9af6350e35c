//! The contents of a keyspace at one revision, read from the store or from a [`Cache`](super::Cache).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::Revision;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Codec, Typed, Versioned};
use crate::error::{Error, Result};
use crate::kv::consistency::Consistency;
use crate::kv::keys::prefix;
use crate::kv::operation::restart_if_compacted;

/// A decoded value, or the reason why it cannot be decoded.
pub(super) type Entry<T> = Result<Arc<Versioned<T>>>;

/// All values of a keyspace at one revision. Created by [`Typed::snapshot`] and
/// [`Cache::snapshot`](super::Cache::snapshot); cheap to clone.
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
    pub(super) revision: Revision,
    /// The entries by key, without the prefix.
    pub(super) entries: Arc<BTreeMap<Bytes, Entry<T>>>,
}

impl<T: Serialize + DeserializeOwned, C: Codec> Typed<T, C> {
    /// Reads all values at the current revision. Unlike with [`list`](Self::list), a value that cannot be decoded affects
    /// only its own key.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put_many([("limits/api", "100"), ("limits/web", "plenty")]).await?;
    /// let limits = kv.typed::<u32>("limits/").snapshot().await?;
    /// assert_eq!((limits.iter().count(), limits.errors().count()), (1, 1));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    pub async fn snapshot(&self) -> Result<Snapshot<T>> {
        restart_if_compacted(|| self.read_pages()).await
    }

    async fn read_pages(&self) -> Result<Snapshot<T>> {
        let range = self.client.range(prefix(&self.prefix)).consistency(Consistency::Linearizable);
        let mut page = range.clone().await?;
        let mut entries = BTreeMap::new();
        loop {
            entries.extend(
                self.decode_items(&page.items).map(|(key, decoded)| (key, decoded.map(Arc::new))),
            );
            let Some(next) = page.next else { break };
            page = range.clone().from(next).await?;
        }
        Ok(Snapshot { revision: page.revision, entries: Arc::new(entries) })
    }
}

impl<T> Snapshot<T> {
    /// Returns the revision of the store that this snapshot shows. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> Revision {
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
