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

use bytes::Bytes;
use kv_types::{Change, Revision};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, watch};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};

use super::{Key, Keyspace, Snapshot};
use crate::net::backoff;
use crate::net::incompatible::recreated;
use crate::{
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
    kv::{
        consistency::Consistency,
        feed::{Feed, Update},
        keys::prefix,
        operation::restart_if_compacted,
    },
};
use kv_runtime::jittered;

/// The pause between confirmations of the revision, and the longest pause after an error.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of revisions that a reader of updates may lag, before they are merged into one.
const STEPS_MAX: usize = 256;

/// A change of the contents.
pub(super) struct Step<K, V> {
    pub(super) snapshot: Snapshot<K, V>,
    /// The keys that have changed; `None` after a reload.
    pub(super) keys: Option<Arc<[Bytes]>>,
}

impl<K, V> Clone for Step<K, V> {
    fn clone(&self) -> Self {
        Self { snapshot: self.snapshot.clone(), keys: self.keys.clone() }
    }
}

/// The cached values.
pub(super) struct Contents<K, V> {
    pub(super) snapshot: Snapshot<K, V>,
    /// The failure of the latest poll or reload. It is kept here so that an update clears it in the same step.
    error: Option<Error>,
}

/// The readers' side of a cache.
pub(super) struct Mirror<K, V> {
    pub(super) contents: watch::Receiver<Contents<K, V>>,
    steps: broadcast::WeakSender<Step<K, V>>,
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

impl<K, V> Clone for Mirror<K, V> {
    fn clone(&self) -> Self {
        Self {
            contents: self.contents.clone(),
            steps: self.steps.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<K, V> Mirror<K, V> {
    /// Returns the later steps, unless the task has ended.
    pub(super) fn subscribe(&self) -> Option<broadcast::Receiver<Step<K, V>>> {
        self.steps.upgrade().map(|steps| steps.subscribe())
    }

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
    pub(super) async fn sync(&self) -> Result<Snapshot<K, V>> {
        let started = Instant::now();
        let snapshot = self.wait_for_revision(self.shared.client.revision().await?).await?;
        let mut health = self.shared.health.lock();
        health.current_at = health.current_at.max(started);
        health.sync_error = None;
        Ok(snapshot)
    }

    pub(super) async fn wait_for_revision(&self, revision: Revision) -> Result<Snapshot<K, V>> {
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

    async fn catch_up(&self, revision: Revision) -> Result<Snapshot<K, V>> {
        let has_reached = |contents: &Contents<K, V>| {
            contents.snapshot.revision >= revision
                && contents.snapshot.cluster == self.shared.client.directory().cluster_number()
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
    .retryable(false)
}

/// The task's side of a cache.
pub(super) struct Updater<K, V> {
    keyspace: Keyspace<K, V>,
    /// The state that the feed has reached. The readers have the same, unless the cluster was recreated empty.
    snapshot: Snapshot<K, V>,
    contents: watch::Sender<Contents<K, V>>,
    steps: broadcast::Sender<Step<K, V>>,
    mirror: Mirror<K, V>,
    feed: Feed,
}

impl<K: Key, V: 'static> Updater<K, V> {
    /// Loads the keyspace.
    pub(super) async fn start(keyspace: Keyspace<K, V>) -> Result<(Self, Mirror<K, V>)> {
        let health = Health { current_at: Instant::now(), sync_error: None };
        let client = keyspace.client.clone();
        let mut feed = Feed::new(client.watch(prefix(&keyspace.prefix)).resync());
        // Unlike a reload, this has a deadline.
        let snapshot = restart_if_compacted(|| Self::load(&keyspace, feed.cluster())).await?;
        feed.skip_to(snapshot.revision);
        let contents = watch::Sender::new(Contents { snapshot: snapshot.clone(), error: None });
        let steps = broadcast::Sender::new(STEPS_MAX);
        let shared = Arc::new(Shared { client, poll_now: Notify::new(), health: health.into() });
        let mirror = Mirror { contents: contents.subscribe(), steps: steps.downgrade(), shared };
        Ok((Self { keyspace, snapshot, contents, steps, mirror: mirror.clone(), feed }, mirror))
    }

    async fn load(keyspace: &Keyspace<K, V>, cluster: u64) -> Result<Snapshot<K, V>> {
        let range = keyspace.client.range(prefix(&keyspace.prefix));
        let range = range.consistency(Consistency::Linearizable);
        let (mut snapshot, mut page) = (Snapshot::empty(cluster, 0), range.clone().await?);
        snapshot.revision = page.revision;
        loop {
            for item in &page.items {
                snapshot.set(keyspace, &item.key, Some(item));
            }
            let Some(next) = page.next else { return Ok(snapshot) };
            page = range.clone().from(next).await?;
        }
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
                Ok(update) => self.apply(update).await,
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

    async fn apply(&mut self, update: Update) {
        match update {
            Update::State { revision, items } => {
                self.snapshot = Snapshot::empty(self.feed.cluster(), self.snapshot.generation);
                for item in &items {
                    self.snapshot.set(&self.keyspace, &item.key, Some(item));
                }
                self.step(revision, None);
            }
            Update::Changes { revision, changes } => {
                for changes in changes.chunk_by(|a, b| a.revision == b.revision) {
                    let set =
                        |it: &Change| self.snapshot.set(&self.keyspace, &it.key, it.now.as_ref());
                    let keys = changes.iter().map(set).collect();
                    self.step(changes[0].revision, Some(keys));
                    // Lets a reader of updates on this thread keep up.
                    consume_budget().await;
                }
                self.publish(revision);
            }
        }
    }

    /// Publishes a change of the contents.
    fn step(&mut self, revision: Revision, keys: Option<Arc<[Bytes]>>) {
        let is_same_cluster = self.contents.borrow().snapshot.cluster == self.snapshot.cluster;
        self.snapshot.generation += 1;
        if self.publish(revision) {
            let keys = keys.filter(|_| is_same_cluster);
            drop(self.steps.send(Step { snapshot: self.snapshot.clone(), keys }));
        }
    }

    /// Shows the readers the state at `revision`, unless it is empty only because the cluster was recreated.
    fn publish(&mut self, revision: Revision) -> bool {
        self.snapshot.revision = revision;
        let shown = self.contents.borrow().snapshot.clone();
        if shown.cluster != self.snapshot.cluster && self.snapshot.is_empty() && !shown.is_empty() {
            self.report(
                recreated().with_hint("restore the keys; the cache then follows the new cluster"),
            );
            return false;
        }
        self.contents.send_replace(Contents { snapshot: self.snapshot.clone(), error: None });
        true
    }
}
