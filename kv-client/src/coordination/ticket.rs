//! [`Ticket`]: the key of a client in the queue of a lock, from before it is written until it is gone.
//!
//! With a lease of its own, a client leaves by revoking that, which also defeats a write that is still in flight. The lease of a
//! session lives on, so there the client deletes its key, and must first know whether it was written. If it cannot find out, or
//! may not delete it, it gives up the session's lease rather than block the lock.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{KeyValue, Relation, Revision};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::client::interrupted;
use crate::coordination::lease::Lease;
use crate::coordination::lock::Lock;
use crate::coordination::lock_kind::{Kind, Queue, is_free_for_etcd, rivals, wait_for_rival};
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::consistency::Consistency;
use crate::kv::feed::retry_transient;
use crate::kv::keys::check_key;
use crate::kv::operation::Conditional;
use crate::kv::transaction::{Outcome, delete, get, key, put};

/// An [`Entry`] that leaves the queue when it is dropped.
#[derive(Debug)]
pub(super) struct Ticket {
    entry: Entry,
    has_left: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) lock: Lock,
    pub(super) lease: Arc<Lease>,
    pub(super) key: Bytes,
    /// The second key, for a lock that is visible to etcd's clients.
    twin: Option<Bytes>,
    /// The revision that created the key; zero until then.
    pub(super) fence: Revision,
    /// Whether the key may have been written, or may still be, although the fence is zero.
    is_in_doubt: bool,
    /// All tasks of a session would have the same key, so only the one with this permit may write it. It is held until the key is gone.
    pub(super) permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl Ticket {
    pub(super) fn new(
        lock: &Lock,
        lease: Arc<Lease>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let entry = Entry {
            lock: lock.clone(),
            key: lock.queue().entry(lease.id()),
            lease,
            twin: None,
            fence: Revision::ZERO,
            is_in_doubt: false,
            permit: Arc::new(permit.into()),
        };
        Self { entry, has_left: false }
    }

    /// Joins the queue.
    pub(super) async fn join(self) -> Result<Self> {
        if self.lock.session.is_none() {
            return self.write().await;
        }
        let client = self.lock.client.clone();
        client.background().run_to_end(self.write()).await.unwrap_or_else(|| Err(interrupted()))
    }

    async fn write(mut self) -> Result<Self> {
        let lease = Arc::clone(&self.lease);
        let written = kv_runtime::select! {
            biased;
            () = lease.lost() => None,
            written = self.entry.write() => Some(written),
        };
        match written {
            Some(Ok(())) => Ok(self),
            Some(Err(error)) if error.kind() != ErrorKind::LeaseNotFound => {
                Err(self.leave_after(error).await)
            }
            Some(Err(_)) | None => {
                lease.abandon();
                Err(self.displaced())
            }
        }
    }

    /// Leaves the queue. If that fails, a session keeps trying in the background, and a lease of its own expires.
    pub(super) async fn leave(mut self) -> Result<()> {
        let left = self.entry.remove().await;
        self.has_left = left.is_ok() || self.lock.session.is_none();
        left
    }

    /// Leaves the queue after `error`, and returns that. A program may exit on it, before a write in the background is sent.
    pub(super) async fn leave_after(self, error: Error) -> Error {
        if error.is_rejection() {
            drop(self.leave().await);
        }
        error
    }
}

impl Deref for Ticket {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.has_left {
            return;
        }
        let entry = self.entry.clone();
        drop(self.lock.client.background().spawn(async move {
            let left = match entry.lock.session {
                Some(_) => retry_transient(|| entry.remove()).await,
                None => entry.remove().await,
            };
            if let Err(error) = left {
                tracing::debug!(target: "kv_client::lock", %error, "could not leave the queue of a lock: its lease will end");
                entry.lease.abandon();
            }
        }));
    }
}

impl Entry {
    pub(super) fn keys(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        [&self.key].into_iter().chain(&self.twin)
    }

    /// Writes the key, and that for etcd's clients at the same revision if the lock is to be visible to them.
    async fn write(&mut self) -> Result<()> {
        check_key(&self.key)?;
        let Lock { client, name, kind, is_visible_to_etcd, .. } = &self.lock;
        if *is_visible_to_etcd && *kind == Kind::Native && is_free_for_etcd(client, name).await? {
            self.twin = Some(Queue::new(Kind::Etcd, name).entry(self.lease.id()));
        }
        self.is_in_doubt = true;
        let mut created = self.create().await;
        // The job that needs the lock may be the one that frees capacity there.
        if created.as_ref().is_err_and(|error| error.kind() == ErrorKind::LimitExceeded)
            && self.twin.take().is_some()
        {
            created = self.create().await;
        }
        self.is_in_doubt = created.as_ref().is_err_and(|error| error.effect() == Effect::Unknown);
        self.fence = match created? {
            Conditional::Applied(committed) => committed.revision,
            Conditional::Refused { current, .. } => {
                let found = current.first().and_then(|result| result.found());
                found.ok_or_else(|| mismatch(Effect::Unknown))?.create_revision
            }
        };
        Ok(())
    }

    async fn create(&self) -> Result<Outcome> {
        let Lock { client, value, session, .. } = &self.lock;
        // A session tries for as long as its lease would last, since an unknown outcome ends that.
        let ttl = session.as_ref().map(|_| self.lease.ttl()).unwrap_or_default();
        let create = client.txn().when([key(&self.key).absent()]).otherwise([get(&self.key)]);
        let create = create.then(self.keys().map(|key| put(key, value).lease(&self.lease)));
        create.timeout(client.default_timeout().max(ttl)).commit().await
    }

    async fn remove(&self) -> Result<()> {
        if self.lock.session.is_none() {
            return self.lease.end().await;
        }
        if self.is_in_doubt {
            self.lease.abandon();
        }
        // The session revokes a lease that it has lost.
        if self.fence == Revision::ZERO || self.lease.is_lost() {
            return Ok(());
        }
        // The condition keeps a late attempt from deleting the session's next entry. No rate limits a write of this form.
        for it in self.keys().rev() {
            let is_same = key(it).created_is(Relation::Equal, self.fence);
            drop(self.lock.client.txn().when([is_same]).then([delete(it)]).commit().await?);
        }
        Ok(())
    }

    /// Waits until this entry is the first. Outages are tolerated until the lease is lost.
    pub(super) async fn wait(&self, mut on_wait: impl FnMut(&[KeyValue])) -> Result<()> {
        let Lock { client, name, kind, .. } = &self.lock;
        let first = async {
            loop {
                let ahead = retry_transient(|| self.read_ahead()).await?;
                let ahead = ahead.ok_or_else(|| self.displaced())?;
                let Some(last) = ahead.last() else { return Ok(()) };
                on_wait(&ahead);
                // Watch only the predecessor, so that a release wakes a single waiter.
                match self.lock.queue().contains(&last.key) {
                    true => client.wait_for_deletion(&last.key, Some(last.create_revision)).await?,
                    false => wait_for_rival(client, *kind, name, last).await?,
                }
            }
        };
        kv_runtime::select! {
            biased;
            () = self.lease.lost() => Err(self.displaced()),
            first = first => first,
        }
    }

    /// Returns an entry for each client ahead of this one in either kind of lock, the holder first.
    pub(super) async fn ahead(&self) -> Result<Vec<KeyValue>> {
        self.read_ahead().await?.ok_or_else(|| self.displaced())
    }

    /// Like [`ahead`](Self::ahead), but returns `None` if this entry is gone.
    async fn read_ahead(&self) -> Result<Option<Vec<KeyValue>>> {
        let (Lock { client, name, kind, .. }, queue) = (&self.lock, self.lock.queue());
        let (mut entries, rivals) = tokio::try_join!(
            queue.entries(client, Consistency::Linearizable),
            rivals(client, *kind, name)
        )?;
        if !entries.iter().any(|entry| entry.key == self.key) {
            return Ok(None);
        }
        entries.extend(rivals);
        entries.retain(|entry| entry.create_revision < self.fence);
        entries.sort_by_key(|entry| entry.create_revision);
        entries.dedup_by_key(|entry| (entry.create_revision, entry.lease));
        Ok(Some(entries))
    }

    /// Returns the error for a waiter whose key is gone, or may be.
    fn displaced(&self) -> Error {
        if let Err(closed) = self.lock.client.lease_keeper().check_open() {
            return closed;
        }
        let name = self.lock.client.full_key(&self.lock.name);
        let message = format!("no longer in the queue of lock {}", name.escape_ascii());
        let hint = "acquire the lock again; a longer TTL outlasts longer outages";
        Error::new(ErrorKind::LockLost, Effect::None, message, hint).retryable(true)
    }
}
