//! [`Cache`]: a local copy of a typed keyspace. `updater` keeps it current.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kv_types::Revision;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::AbortHandle;

use super::updater::{Mirror, Updater, stopped};
use super::{Codec, Snapshot, Typed, Versioned};
use crate::error::{Error, Result};

/// A local copy of all values under a prefix, kept current by a watch. Created by [`Typed::cache`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let limits = kv.typed::<u32>("limits/");
/// limits.put("api", &100).await?;
///
/// let mut cache = limits.cache().await?;
/// assert_eq!(cache.get("api")?.map(|limit| limit.value), Some(100));
///
/// limits.put("api", &50).await?; // Usually in another process.
/// let now = cache.changed().await?;
/// assert_eq!(now.get("api")?.map(|limit| limit.value), Some(50));
/// # Ok(()) });
/// ```
///
/// * **Reads are local.** They send no request, and keep working while the cluster is unavailable.
/// * **The cache always equals the store at some revision**, so it never shows part of a transaction. Use a
///   [`snapshot`](Self::snapshot) to read several keys at the same revision.
/// * **It can lag**, even behind this client's own writes. [`staleness`](Self::staleness) bounds the lag, and
///   [`sync`](Self::sync) and [`wait_for_revision`](Self::wait_for_revision) wait for the cache to catch up.
/// * **It recovers by itself.** It follows leader changes, reloads if changes that it missed were compacted or are too large
///   for a watch, and retries after any [`error`](Self::error).
/// * **A value that cannot be decoded affects only its key.** Reading that key fails, and a warning is logged.
///
/// Clones share the copy and its background task, which stops when the last clone is dropped.
pub struct Cache<T> {
    mirror: Mirror<T>,
    /// The generation of the contents that [`changed`](Self::changed) last returned.
    seen: u64,
    _task: Arc<AbortOnDrop>,
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static, C: Codec> Typed<T, C> {
    /// Loads all values into memory, and spawns a task that keeps them current. [Example](Cache)
    ///
    /// # Errors
    /// Any read error. Values that cannot be decoded are reported when they are read.
    pub async fn cache(&self) -> Result<Cache<T>> {
        let (updater, mirror) = Updater::start(self.clone()).await?;
        let task = self.client.background().spawn(updater.run());
        Ok(Cache { mirror, seen: 0, _task: Arc::new(AbortOnDrop(task)) })
    }
}

impl<T> Cache<T> {
    /// Returns the cached value of a key, given without the prefix. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the value cannot be decoded.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Arc<Versioned<T>>>> {
        self.mirror.contents.borrow().snapshot.entries.get(key.as_ref()).cloned().transpose()
    }

    /// Returns all cached values, at one revision. [Example](Snapshot)
    #[must_use]
    pub fn snapshot(&self) -> Snapshot<T> {
        self.mirror.contents.borrow().snapshot.clone()
    }

    /// Waits until a key has changed since the previous call on this handle, or else since the cache was loaded, and returns
    /// the new contents. Changes in quick succession are coalesced; to see each one, use [`Typed::watch`]. A reload counts as
    /// a change. Cancel safe. [Example](Self)
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the background task has panicked, or the client's runtime was shut down.
    pub async fn changed(&mut self) -> Result<Snapshot<T>> {
        let contents = self.mirror.contents.wait_for(|contents| contents.generation != self.seen);
        let contents = contents.await.map_err(|_closed| stopped())?;
        self.seen = contents.generation;
        Ok(contents.snapshot.clone())
    }

    /// Waits until the cache has reached a revision, such as that of a write, and returns its contents. The revision need not
    /// have changed a cached key.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let limits = kv.typed::<u32>("limits/");
    /// let cache = limits.cache().await?;
    /// let revision = limits.put("api", &100).await?;
    /// assert!(cache.wait_for_revision(revision).await?.get("api")?.is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// If the client's timeout passes first: the error that keeps the cache from being updated, or else
    /// [`Timeout`](crate::ErrorKind::Timeout).
    pub async fn wait_for_revision(&self, revision: Revision) -> Result<Snapshot<T>> {
        self.mirror.wait_for_revision(revision).await
    }

    /// Waits until the cache includes every write that was acknowledged before this call, and returns its contents. This is a
    /// linearizable read that transfers only what has changed.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let cache = kv.typed::<u32>("limits/").cache().await?;
    /// kv.put("limits/api", "100").await?;
    /// assert_eq!(cache.sync().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error, and those of [`wait_for_revision`](Self::wait_for_revision).
    pub async fn sync(&self) -> Result<Snapshot<T>> {
        self.mirror.sync().await
    }

    /// Returns an upper bound on the lag: the cache includes every write that was acknowledged longer ago than this.
    ///
    /// The cache confirms its revision with a linearizable read every second, so the bound is normally about a second or
    /// less. It keeps growing while the cluster is unreachable or has no quorum.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let cache = kv.typed::<u32>("limits/").cache().await?;
    /// if cache.staleness() > Duration::from_secs(30) {
    ///     println!("the limits may be outdated: {:?}", cache.error());
    /// }
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.mirror.staleness()
    }

    /// Returns the error that currently keeps the cache from being updated or confirmed, such as an outage that has outlasted
    /// the client's timeout, or a revoked permission. It is cleared on recovery. [Example](Self::staleness)
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.mirror.error()
    }
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self { mirror: self.mirror.clone(), seen: self.seen, _task: Arc::clone(&self._task) }
    }
}

impl<T> fmt::Debug for Cache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("snapshot", &self.snapshot())
            .field("staleness", &self.staleness())
            .finish_non_exhaustive()
    }
}
