//! [`Cache`]: a local copy of a typed keyspace. `updater` keeps it current.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use kv_types::Revision;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::AbortHandle;

use super::key::encoded;
use super::updater::{Mirror, Step, Updater, stopped};
use super::{AsKey, Delta, Key, Keyspace, Snapshot, Versioned};
use crate::error::{Error, Result};

/// A local copy of all values under a prefix, kept current by a watch. Created by [`Keyspace::cache`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let limits = kv.keyspace::<String, u32>("limits/");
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
/// * **A value that cannot be decoded affects only its key.** Reading that key fails, and a warning is logged. To keep the
///   last good value instead, use a [`Config`](super::Config).
/// * **A cluster that was recreated does not empty it.** It keeps its contents, and reports an error until the new cluster has
///   keys under the prefix.
///
/// Clones share the copy and its background task, which stops when the last clone is dropped.
pub struct Cache<K, V> {
    mirror: Mirror<K, V>,
    /// The generation of the contents that [`changed`](Self::changed) last returned.
    seen: u64,
    _task: Arc<AbortOnDrop>,
}

/// A step of a cache: its contents at a revision, and how they differ from those of the previous step.
///
/// [Example](Cache::updates)
#[derive(Debug)]
pub struct Update<K, V> {
    /// The contents, with all of the changes and no later one.
    pub snapshot: Snapshot<K, V>,
    /// The changes, in the order of their keys.
    pub changes: Vec<Delta<K, V>>,
}

#[derive(Debug)]
pub(super) struct AbortOnDrop(pub(super) AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<K: Key, V: Send + Sync + 'static> Keyspace<K, V> {
    /// Loads all values into memory, and spawns a task that keeps them current. [Example](Cache)
    ///
    /// # Errors
    /// Any read error. Values that cannot be decoded are reported when they are read.
    pub async fn cache(&self) -> Result<Cache<K, V>> {
        let (updater, mirror) = Updater::start(self.clone()).await?;
        let task = self.client.background().spawn(updater.run());
        Ok(Cache { mirror, seen: 0, _task: Arc::new(AbortOnDrop(task)) })
    }
}

impl<K, V> Cache<K, V> {
    /// Returns the cached value of a key. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the value cannot be decoded.
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<Arc<Versioned<K, V>>>> {
        Ok(self.mirror.contents.borrow().snapshot.entry(&encoded(&key))?.cloned())
    }

    /// Returns all cached values, at one revision. [Example](Snapshot)
    #[must_use]
    pub fn snapshot(&self) -> Snapshot<K, V> {
        self.mirror.contents.borrow().snapshot.clone()
    }

    /// Waits until a key has changed since the previous call on this handle, or else since the cache was loaded, and returns
    /// the new contents. Changes in quick succession are coalesced; to see each one, use [`updates`](Self::updates). A reload counts as
    /// a change. Cancel safe. [Example](Self)
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the background task has panicked, or the client's runtime was shut down.
    pub async fn changed(&mut self) -> Result<Snapshot<K, V>> {
        let contents = self.mirror.contents.wait_for(|it| it.snapshot.generation != self.seen);
        let contents = contents.await.map_err(|_closed| stopped())?;
        self.seen = contents.snapshot.generation;
        Ok(contents.snapshot.clone())
    }

    /// Waits until the cache has reached a revision, such as that of a write, and returns its contents. The revision need not
    /// have changed a cached key.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let limits = kv.keyspace::<String, u32>("limits/");
    /// let cache = limits.cache().await?;
    /// let revision = limits.put("api", &100).await?;
    /// assert!(cache.wait_for_revision(revision).await?.get("api")?.is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// If the client's timeout passes first: the error that keeps the cache from being updated, or else
    /// [`Timeout`](crate::ErrorKind::Timeout).
    pub async fn wait_for_revision(&self, revision: Revision) -> Result<Snapshot<K, V>> {
        self.mirror.wait_for_revision(revision).await
    }

    /// Waits until the cache includes every write that was acknowledged before this call, and returns its contents. This is a
    /// linearizable read that transfers only what has changed.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let cache = kv.keyspace::<String, u32>("limits/").cache().await?;
    /// kv.put("limits/api", "100").await?;
    /// assert_eq!(cache.sync().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error, and those of [`wait_for_revision`](Self::wait_for_revision).
    pub async fn sync(&self) -> Result<Snapshot<K, V>> {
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
    /// let cache = kv.keyspace::<String, u32>("limits/").cache().await?;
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
    /// the client's timeout, or a revoked permission. It is cleared on recovery. Otherwise, it returns the error of the first
    /// value that cannot be decoded, if there is one. [Example](Self::staleness)
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.mirror.error().or_else(|| Some(self.snapshot().errors().next()?.1.clone()))
    }
}

impl<K: Key, V: Send + Sync + 'static> Cache<K, V> {
    /// Streams the changes of the cache, each with its contents after them. The first update adds all current values, so the
    /// changes alone are enough to maintain an index or other derived state.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    ///
    /// let ports = kv.keyspace::<String, u16>("ports/");
    /// let mut updates = ports.cache().await?.updates();
    /// ports.put("web-7", &8080).await?;
    /// while let Some(update) = updates.next().await {
    ///     for change in update.changes {
    ///         match change.new {
    ///             Ok(Some(port)) => println!("connect to {} at {}", change.key, port.value),
    ///             Ok(None) => println!("disconnect from {}", change.key),
    ///             Err(error) => println!("leave {} as it is: {error}", change.key),
    ///         }
    ///     }
    ///     println!("there are {} services", update.snapshot.len());
    /// #   if update.snapshot.len() == 1 { break }
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// Each later update is one revision. After a reload, or if the reader is more than 256 revisions behind, one update has all
    /// that has changed meanwhile. So no change is missed, and a slow reader holds up nothing. The stream keeps the cache running.
    pub fn updates(&self) -> impl Stream<Item = Update<K, V>> + Send + Unpin + use<K, V> {
        // In this order, every step after the snapshot arrives.
        let (steps, snapshot) = (self.mirror.subscribe(), self.snapshot());
        let start = (self.clone(), steps, snapshot.clone());
        let first = stream::once(async move {
            let changes = snapshot.since(&Snapshot::empty(snapshot.cluster, 0), None);
            Update { snapshot, changes }
        });
        let later = stream::unfold(start, async |(cache, mut steps, last)| {
            let update = cache.next_update(steps.as_mut()?, &last).await?;
            let last = update.snapshot.clone();
            Some((update, (cache, steps, last)))
        });
        first.chain(later).boxed()
    }

    async fn next_update(
        &self,
        steps: &mut broadcast::Receiver<Step<K, V>>,
        last: &Snapshot<K, V>,
    ) -> Option<Update<K, V>> {
        loop {
            let Step { snapshot, keys } = match steps.recv().await {
                Ok(step) => step,
                Err(RecvError::Lagged(_)) => Step { snapshot: self.snapshot(), keys: None },
                Err(RecvError::Closed) => return None,
            };
            if snapshot.generation > last.generation {
                let changes = snapshot.since(last, keys.as_deref());
                return Some(Update { snapshot, changes });
            }
        }
    }
}

impl<K, V> Clone for Cache<K, V> {
    fn clone(&self) -> Self {
        Self { mirror: self.mirror.clone(), seen: self.seen, _task: Arc::clone(&self._task) }
    }
}

impl<K, V> fmt::Debug for Cache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("snapshot", &self.snapshot())
            .field("staleness", &self.staleness())
            .finish_non_exhaustive()
    }
}
