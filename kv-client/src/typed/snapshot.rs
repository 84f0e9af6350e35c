//! [`Snapshot`]: the contents of a [`Cache`](super::Cache) at one revision, and the difference between two.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{KeyRange, KeyValue, Revision};
use rpds::RedBlackTreeMapSync;

use super::key::encoded;
use super::list::encoded_range;
use super::{AsKey, Key, Keyspace, Versioned};
use crate::error::{Error, Result};

/// All values of a keyspace at one revision. Created by [`Cache::snapshot`](super::Cache::snapshot).
///
/// A snapshot never changes. It shares what has not changed since with the cache, so it is cheap to take, clone and keep.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// kv.put_many([("weight/a", "3"), ("weight/b", "5"), ("weight/c", "heavy")]).await?;
/// let weights = kv.keyspace::<String, u32>("weight/").cache().await?.snapshot();
///
/// assert_eq!(weights.get("a")?.map(|a| a.value), Some(3));
/// assert_eq!(weights.iter().map(|weight| weight.value).sum::<u32>(), 8);
/// assert_eq!(weights.range("b"..).count(), 1);
/// for (key, error) in weights.errors() {
///     println!("ignoring {key:?} at revision {}: {error}", weights.revision());
/// }
/// assert_eq!((weights.len(), weights.is_empty()), (3, false));
/// # Ok(()) });
/// ```
pub struct Snapshot<K, V> {
    pub(super) revision: Revision,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the revision belongs to.
    pub(super) cluster: u64,
    /// Increases when the contents change, but not when only the revision does.
    pub(super) generation: u64,
    /// By encoded key, without the prefix. A key is in at most one of the maps.
    values: RedBlackTreeMapSync<Bytes, Arc<Versioned<K, V>>>,
    errors: RedBlackTreeMapSync<Bytes, Error>,
}

/// The change of one key between two snapshots.
///
/// [Example](super::Cache::updates)
#[derive(Debug)]
pub struct Delta<K, V> {
    /// The key.
    pub key: K,
    /// Its value in the earlier snapshot; `None` if it had none, or one that could not be decoded. So each value appears here
    /// once, and an index by value should drop it then, even if the new one is an error.
    pub old: Option<Arc<Versioned<K, V>>>,
    /// Its value now; `None` if it was deleted, and an error if it cannot be decoded.
    pub new: Result<Option<Arc<Versioned<K, V>>>>,
}

impl<K, V> Snapshot<K, V> {
    pub(super) fn empty(cluster: u64, generation: u64) -> Self {
        let (values, errors) = (RedBlackTreeMapSync::default(), RedBlackTreeMapSync::default());
        Self { revision: Revision::ZERO, cluster, generation, values, errors }
    }

    /// Returns the revision of the store that this snapshot shows. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the value of a key. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the value cannot be decoded.
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<&Versioned<K, V>>> {
        Ok(self.entry(&encoded(&key))?.map(Arc::as_ref))
    }

    pub(super) fn entry(&self, key: &[u8]) -> Result<Option<&Arc<Versioned<K, V>>>> {
        self.errors.get(key).cloned().map_or_else(|| Ok(self.values.get(key)), Err)
    }

    /// Returns the values in key order, except those that [cannot be decoded](Self::errors). [Example](Self)
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Versioned<K, V>> {
        self.values.values().map(Arc::as_ref)
    }

    /// Like [`iter`](Self::iter), for the keys in `range`. [Example](Self)
    pub fn range<Q: AsKey<K>>(
        &self,
        range: impl RangeBounds<Q>,
    ) -> impl DoubleEndedIterator<Item = &Versioned<K, V>> {
        let KeyRange { start, end } = encoded_range(&range);
        let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.max(start.clone())));
        self.values.range((Bound::Included(start), end)).map(|(_key, value)| value.as_ref())
    }

    /// Returns the keys that cannot be decoded, or whose values cannot, as they are stored under the prefix. Each has the reason.
    /// [Example](Self)
    pub fn errors(&self) -> impl Iterator<Item = (&Bytes, &Error)> {
        self.errors.iter()
    }

    /// Returns the number of keys, including those that cannot be decoded. [Example](Self)
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.size() + self.errors.size()
    }

    /// Returns whether there are no keys. [Example](Self)
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Key, V: 'static> Snapshot<K, V> {
    /// Stores or removes a key, and returns it without the prefix.
    pub(super) fn set(
        &mut self,
        keyspace: &Keyspace<K, V>,
        key: &Bytes,
        now: Option<&KeyValue>,
    ) -> Bytes {
        let key = keyspace.relative(key);
        self.errors.remove_mut(&key);
        match now.map(|now| keyspace.decode(now)) {
            Some(Ok(value)) => {
                self.values.insert_mut(key.clone(), Arc::new(Versioned { stored: None, ..value }));
            }
            Some(Err(error)) => {
                // It would otherwise go unnoticed until its key is read.
                tracing::warn!(target: "kv_client::typed::updater", "{error}");
                self.values.remove_mut(&key);
                self.errors.insert_mut(key.clone(), error);
            }
            None => _ = self.values.remove_mut(&key),
        }
        key
    }

    /// Returns the changes since `earlier`, among `keys` if those are known.
    pub(super) fn since(&self, earlier: &Self, keys: Option<&[Bytes]>) -> Vec<Delta<K, V>> {
        let delta = |key: &Bytes| {
            let (old, new) = (earlier.entry(key), self.entry(key));
            let revision = |it: Option<&Arc<Versioned<K, V>>>| it.map(|it| it.revision);
            let is_same = old.clone().map(revision) == new.clone().map(revision);
            if is_same && self.cluster == earlier.cluster {
                return None;
            }
            let (old, new) = (old.ok().flatten().cloned(), new.map(Option::<&_>::cloned));
            Some(Delta { key: K::decode_alone(key)?, old, new })
        };
        let keys = keys.map(BTreeSet::from_iter).unwrap_or_else(|| {
            let both = [earlier, self].map(|it| it.values.keys().chain(it.errors.keys()));
            both.into_iter().flatten().collect()
        });
        keys.into_iter().filter_map(delta).collect()
    }
}

impl<K, V> Clone for Snapshot<K, V> {
    fn clone(&self) -> Self {
        Self { values: self.values.clone(), errors: self.errors.clone(), ..*self }
    }
}

impl<K, V> fmt::Debug for Snapshot<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("revision", &self.revision)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
