//! The background task of a [`Cache`](super::Cache), and the state that it shares with its readers.
//!
//! The task follows a [`Feed`], and applies each update as a whole. A long poll has two blind spots:
//!
//! * It does not return when only other keys change. A reader that waits for such a revision therefore interrupts it, and the
//!   task polls once without waiting.
//! * A node that is cut off from the leader reports no changes, just like an idle one. Only a linearizable read shows that the
//!   copy is current, so the task makes one periodically. That also moves the client to a node that has a leader.

use std::sync::Arc;
use std::time::Duration;

use kv_types::Revision;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::encoding::Decoded;
use super::snapshot::Snapshot;
use super::{Codec, Typed};
use crate::net::backoff;
use crate::{
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
    kv::{
        feed::{Feed, Update},
        keys::prefix,
    },
};
use kv_runtime::jittered;

/// The pause between confirmations of the revision, and the longest pause after an error.
const INTERVAL: Duration = Duration::from_secs(1);

/// The cached values.
pub(super) struct Contents<T> {
    pub(super) snapshot: Snapshot<T>,
    /// Increases when the values change, but not when only the revision does.
    pub(super) generation: u64,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the revision belongs to.
    cluster: u64,
    /// The failure of the latest poll or reload. It is kept here so that an update clears it in the same step.
    error: Option<Error>,
}

/// The readers' side of a cache.
pub(super) struct Mirror<T> {
    pub(super) contents: watch::Receiver<Contents<T>>,
    shared: Arc<Shared>,
}

struct Shared {
    client: Client,
    /// Requests a poll that does not wait for changes.
    poll_now: Notify,
    health: Mutex<Health>,
}

struct Health {
    /// The contents include every write that was acknowledged before this time.
    current_at: Instant,
    /// The failure of the latest confirmation.
    sync_error: Option<Error>,
}

impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        Self { contents: self.contents.clone(), shared: Arc::clone(&self.shared) }
    }
}

impl<T> Mirror<T> {
    pub(super) fn staleness(&self) -> Duration {
        self.shared.health.lock().current_at.elapsed()
    }

    pub(super) fn error(&self) -> Option<Error> {
        if self.contents.has_changed().is_err() {
            return Some(stopped());
        }
        let update_error = self.contents.borrow().error.clone();
        update_error.or_else(|| self.shared.health.lock().sync_error.clone())
    }

    /// Catches up with the store, and records that.
    pub(super) async fn sync(&self) -> Result<Snapshot<T>> {
        let started = Instant::now();
        let snapshot = self.wait_for_revision(self.shared.client.revision().await?).await?;
        let mut health = self.shared.health.lock();
        health.current_at = health.current_at.max(started);
        health.sync_error = None;
        Ok(snapshot)
    }

    pub(super) async fn wait_for_revision(&self, revision: Revision) -> Result<Snapshot<T>> {
        let limit = self.shared.client.default_timeout();
        timeout(limit, self.catch_up(revision)).await.unwrap_or_else(|_elapsed| {
            let contents = self.contents.borrow();
            let reached = contents.snapshot.revision;
            Err(contents.error.clone().unwrap_or_else(|| {
                Error::new(
                    ErrorKind::Timeout,
                    Effect::None,
                    format!("the cache is at revision {reached}, and did not reach {revision} within {limit:?}"),
                    "check that the revision exists, and that the cluster is available",
                )
            }))
        })
    }

    async fn catch_up(&self, revision: Revision) -> Result<Snapshot<T>> {
        let has_reached = |contents: &Contents<T>| {
            contents.snapshot.revision >= revision
                && contents.cluster == self.shared.client.directory().cluster_number()
        };
        let (mut contents, mut backoff) = (self.contents.clone(), backoff::for_connections());
        // One poll is not always enough: the node may lag, or the revision may not exist yet.
        loop {
            if !has_reached(&contents.borrow()) {
                self.shared.poll_now.notify_one();
            }
            if let Ok(reached) = timeout(backoff.next_delay(), contents.wait_for(has_reached)).await
            {
                return Ok(reached.map_err(|_closed| stopped())?.snapshot.clone());
            }
        }
    }

    async fn keep_confirming(&self) {
        loop {
            sleep(INTERVAL).await;
            let error = self.sync().await.err();
            self.shared.health.lock().sync_error = error;
        }
    }
}

/// Returns the error for a cache whose task has ended.
pub(super) fn stopped() -> Error {
    Error::new(
        ErrorKind::Unavailable,
        Effect::None,
        "the cache is no longer updated: its task has panicked, or its runtime was shut down",
        "create a new cache",
    )
}

/// The task's side of a cache.
pub(super) struct Updater<T, C> {
    keyspace: Typed<T, C>,
    contents: watch::Sender<Contents<T>>,
    mirror: Mirror<T>,
    feed: Feed,
}

impl<T: Serialize + DeserializeOwned, C: Codec> Updater<T, C> {
    /// Loads the keyspace.
    pub(super) async fn start(keyspace: Typed<T, C>) -> Result<(Self, Mirror<T>)> {
        let health = Health { current_at: Instant::now(), sync_error: None };
        let client = keyspace.client.clone();
        let mut feed = Feed::new(client.watch(prefix(&keyspace.prefix)).resync());
        // Unlike a reload, this has a deadline.
        let snapshot = keyspace.snapshot().await?;
        snapshot.errors().for_each(|(_key, error)| warn(error));
        feed.skip_to(snapshot.revision);
        let (contents, receiver) = watch::channel(Contents {
            snapshot,
            generation: 0,
            cluster: feed.cluster(),
            error: None,
        });
        let shared = Shared { client, poll_now: Notify::new(), health: Mutex::new(health) };
        let mirror = Mirror { contents: receiver, shared: Arc::new(shared) };
        Ok((Self { keyspace, contents, mirror: mirror.clone(), feed }, mirror))
    }

    /// Runs until the task is aborted.
    pub(super) async fn run(mut self) {
        let mirror = self.mirror.clone();
        tokio::join!(self.keep_updating(), mirror.keep_confirming());
    }

    async fn keep_updating(&mut self) {
        let shared = Arc::clone(&self.mirror.shared);
        loop {
            match self.feed.next_or_progress(|| shared.poll_now.notified()).await {
                Ok(update) => self.apply(update),
                Err(error) => {
                    self.report(error);
                    sleep(jittered(INTERVAL)).await;
                    // A long poll would delay the news that the error is gone.
                    shared.poll_now.notify_one();
                }
            }
        }
    }

    fn report(&self, error: Error) {
        if self.contents.borrow().error.is_none() {
            tracing::warn!(target: "kv_client::typed::updater", %error, "cannot update a cache, retrying");
        }
        // No reader waits for an error, so none is woken.
        self.contents.send_if_modified(|contents| {
            contents.error = Some(error);
            false
        });
    }

    /// Applies an update as a whole. It decodes first, since readers wait while the contents are locked.
    fn apply(&self, update: Update) {
        let entry = |decoded: Decoded<T>| decoded.map(Arc::new).inspect_err(warn);
        match update {
            Update::State { revision, items } => {
                let entries = self.keyspace.decode_items(&items).map(|(key, it)| (key, entry(it)));
                let snapshot = Snapshot { revision, entries: Arc::new(entries.collect()) };
                let generation = self.contents.borrow().generation + 1;
                let cluster = self.feed.cluster();
                self.contents.send_replace(Contents { snapshot, generation, cluster, error: None });
            }
            Update::Changes { revision, changes } => {
                let changes = self.keyspace.decode_changes(&changes);
                let changes = Vec::from_iter(changes.map(|(key, now)| (key, now.map(entry))));
                self.contents.send_modify(|contents| {
                    contents.snapshot.revision = revision;
                    contents.error = None;
                    contents.generation += u64::from(!changes.is_empty());
                    for (key, entry) in changes {
                        let entries = Arc::make_mut(&mut contents.snapshot.entries);
                        match entry {
                            Some(entry) => entries.insert(key, entry),
                            None => entries.remove(&key),
                        };
                    }
                });
            }
        }
    }
}

/// Logs a malformed value, which would otherwise go unnoticed until its key is read.
fn warn(error: &Error) {
    tracing::warn!(target: "kv_client::typed::updater", "{error}");
}
