//! The background task of a [`Cache`](super::Cache), and the state that it shares with its readers.
//!
//! The task long-polls for changes, and applies each response as a whole. A long poll has two blind spots:
//!
//! * It does not return when only other keys change. A reader that waits for such a revision therefore interrupts it, and the
//!   task polls once without waiting.
//! * A node that is cut off from the leader reports no changes, just like an idle one. Only a linearizable read shows that the
//!   copy is current, so the task makes one periodically. That also moves the client to a node that has a leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Response, WatchRequest};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::snapshot::{Entry, Snapshot};
use super::{Codec, Typed};
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::prefix;
use crate::kv::operation::mismatch;
use crate::kv::watch::{POLL_TIMEOUT, was_missed};
use crate::net::backoff::{Backoff, jittered};

/// The pause between confirmations of the revision, and the longest pause after an error.
const INTERVAL: Duration = Duration::from_secs(1);

/// The cached values.
pub(super) struct Contents<T> {
    pub(super) snapshot: Snapshot<T>,
    /// Increases when the values change, but not when only the revision does.
    pub(super) generation: u64,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the revision belongs to.
    cluster: u64,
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
    /// The failure of the latest poll or reload.
    update_error: Option<Error>,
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
        let health = self.shared.health.lock();
        health.update_error.as_ref().or(health.sync_error.as_ref()).cloned()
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

    pub(super) async fn wait_for_revision(&self, revision: u64) -> Result<Snapshot<T>> {
        let limit = self.shared.client.default_timeout();
        timeout(limit, self.catch_up(revision)).await.unwrap_or_else(|_elapsed| {
            let reached = self.contents.borrow().snapshot.revision;
            let update_error = self.shared.health.lock().update_error.clone();
            Err(update_error.unwrap_or_else(|| {
                Error::new(
                    ErrorKind::Timeout,
                    Effect::None,
                    format!("the cache is at revision {reached}, and did not reach {revision} within {limit:?}"),
                    "check that the revision exists, and that the cluster is available",
                )
            }))
        })
    }

    async fn catch_up(&self, revision: u64) -> Result<Snapshot<T>> {
        let has_reached = |contents: &Contents<T>| {
            contents.snapshot.revision >= revision
                && contents.cluster == self.shared.client.directory().cluster_number()
        };
        let (mut contents, mut backoff) = (self.contents.clone(), Backoff::for_connections());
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
}

impl<T: Serialize + DeserializeOwned, C: Codec> Updater<T, C> {
    /// Loads the keyspace.
    pub(super) async fn start(keyspace: Typed<T, C>) -> Result<(Self, Mirror<T>)> {
        let health = Health { current_at: Instant::now(), update_error: None, sync_error: None };
        let (contents, receiver) = watch::channel(load(&keyspace, 0).await?);
        let client = keyspace.client.clone();
        let shared = Shared { client, poll_now: Notify::new(), health: Mutex::new(health) };
        let mirror = Mirror { contents: receiver, shared: Arc::new(shared) };
        Ok((Self { keyspace, contents, mirror: mirror.clone() }, mirror))
    }

    /// Runs until the task is aborted.
    pub(super) async fn run(self) {
        tokio::join!(self.keep_updating(), self.mirror.keep_confirming());
    }

    async fn keep_updating(&self) {
        let shared = &*self.mirror.shared;
        loop {
            let result = kv_runtime::select! {
                biased;
                // This poll runs to completion, or frequent readers could starve it.
                () = shared.poll_now.notified() => self.poll(Duration::ZERO).await,
                result = self.poll(POLL_TIMEOUT) => result,
            };
            let result = match result {
                Ok(Polled::Updated) => Ok(()),
                Ok(Polled::Missed) => self.reload().await,
                Err(error) => Err(error),
            };
            let previous =
                std::mem::replace(&mut shared.health.lock().update_error, result.clone().err());
            if let Err(error) = result {
                if previous.is_none() {
                    tracing::warn!(target: "kv_client::typed::updater", %error, "cannot update a cache, retrying");
                }
                sleep(jittered(INTERVAL)).await;
                // A long poll would delay the news that the error is gone.
                shared.poll_now.notify_one();
            }
        }
    }

    /// Applies the next changes, waiting up to `wait` for any. Cancel safe.
    async fn poll(&self, wait: Duration) -> Result<Polled> {
        let client = &self.keyspace.client;
        let (after, cluster) = {
            let contents = self.contents.borrow();
            (contents.snapshot.revision, contents.cluster)
        };
        if cluster != client.directory().cluster_number() {
            return Ok(Polled::Missed);
        }
        let request = WatchRequest {
            ranges: vec![prefix(&self.keyspace.prefix)],
            after,
            previous: false,
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        };
        let (revision, changes) = match client.changes(request, wait).await {
            Ok(Response::Changes { revision, changes }) => (revision, changes),
            Ok(other) => return Err(mismatch("a watch", &other, Effect::None)),
            Err(error) if was_missed(&error) || error.kind() == ErrorKind::TooLarge => {
                return Ok(Polled::Missed);
            }
            Err(error) => return Err(error),
        };
        // Decode first, since readers wait while the contents are locked.
        let changes: Vec<(Bytes, Option<Entry<T>>)> = self
            .keyspace
            .decode_changes(&changes)
            .map(|(key, now)| (key, now.map(|decoded| decoded.map(Arc::new).inspect_err(warn))))
            .collect();
        self.contents.send_modify(|contents| {
            contents.snapshot.revision = revision.max(after);
            contents.generation += u64::from(!changes.is_empty());
            for (key, entry) in changes {
                let entries = Arc::make_mut(&mut contents.snapshot.entries);
                match entry {
                    Some(entry) => entries.insert(key, entry),
                    None => entries.remove(&key),
                };
            }
        });
        Ok(Polled::Updated)
    }

    /// Replaces the contents with the current state. Readers see the old contents until it is complete.
    async fn reload(&self) -> Result<()> {
        let generation = self.contents.borrow().generation + 1;
        self.contents.send_replace(load(&self.keyspace, generation).await?);
        Ok(())
    }
}

/// The outcome of a poll.
enum Polled {
    Updated,
    /// The changes are no longer in the history, a revision is too large for a watch, or the cluster was recreated.
    Missed,
}

/// Reads the whole keyspace at one revision.
async fn load<T: Serialize + DeserializeOwned, C: Codec>(
    keyspace: &Typed<T, C>,
    generation: u64,
) -> Result<Contents<T>> {
    let cluster = keyspace.client.directory().cluster_number();
    let snapshot = keyspace.snapshot().await?;
    snapshot.errors().for_each(|(_key, error)| warn(error));
    Ok(Contents { snapshot, generation, cluster })
}

/// Logs a malformed value, which would otherwise go unnoticed until its key is read.
fn warn(error: &Error) {
    tracing::warn!(target: "kv_client::typed::updater", "{error}");
}
