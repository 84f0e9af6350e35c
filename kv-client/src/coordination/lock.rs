//! Locks with fencing tokens.
//!
//! Every client that wants a lock joins its queue with a key of its own, attached to a lease. The client with the oldest key
//! holds the lock, and the create revision of that key is the fencing token. Each waits only for its predecessor, so that a
//! release wakes a single client. A holder whose lease expires loses the lock, and all writes [fenced](crate::Put::fenced_by)
//! by it are refused from then on, however late they arrive.
//!
//! Invariant: a client that stops waiting leaves the queue at once. Otherwise its successors would have to wait for its
//! lease to expire.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use kv_types::{KeyValue, Relation, Revision};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::lease::Lease;
use crate::coordination::lock_kind::{Kind, Queue, is_free_for_etcd, rivals, wait_for_rival};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::feed::retry_transient;
use crate::kv::keys::{IntoBytes, check_key, prefix};
use crate::kv::watch::WatchEvent;
use crate::kv::{
    operation::Conditional,
    transaction::{Committed, OperationResult, get, key, put},
};

/// The default time that a lock stays held after its holder disappears.
const TTL: Duration = Duration::from_secs(10);

/// A lock that may be acquired. Created by [`Client::lock`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
///
/// let guard = kv.lock("nightly").ttl(Duration::from_secs(3)).acquire().await?;
/// println!("holding {:?} with fencing token {}", guard.name(), guard.fence());
/// assert!(kv.lock("nightly").try_acquire().await?.is_none());
///
/// // The store applies this write only if the lock is still held.
/// kv.put("report", "done").fenced_by(&guard).await?;
/// guard.release().await?;
/// # Ok(()) });
/// ```
#[must_use = "nothing is locked until it is acquired"]
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    name: Bytes,
    kind: Kind,
    ttl: Duration,
    value: Bytes,
    is_visible_to_etcd: bool,
}

/// The holder of a lock. Created by [`Lock::holder`]. [Example](Lock::value)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The value that the holder set with [`Lock::value`].
    pub value: Bytes,
    /// The holder's fencing token.
    pub fence: Revision,
}

impl Client {
    /// Returns a handle to the lock with this name. [Example](Lock)
    ///
    /// It also waits for the [`etcd_lock`](Self::etcd_lock) of that name. etcd's own clients wait for it in turn only if it is
    /// [`visible_to_etcd`](Lock::visible_to_etcd).
    pub fn lock(&self, name: impl IntoBytes) -> Lock {
        Lock {
            client: self.clone(),
            name: name.into_bytes(),
            kind: Kind::Native,
            ttl: TTL,
            value: Bytes::new(),
            is_visible_to_etcd: false,
        }
    }

    /// Returns a handle to the lock that `etcdctl lock` and etcd's client libraries take under this name. With a
    /// [`value`](Lock::value), it takes part in their election of that name.
    ///
    /// As in etcd, every key that starts with the name and a slash counts as a holder or waiter, so store nothing else there.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.etcd_lock("nightly").acquire().await?;
    /// // `etcdctl lock nightly` waits now.
    /// kv.put("report", "done").fenced_by(&guard).await?;
    /// guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub fn etcd_lock(&self, name: impl IntoBytes) -> Lock {
        Lock { kind: Kind::Etcd, ..self.lock(name) }
    }
}

impl Lock {
    /// Sets how long the lock stays held after its holder disappears; 10 s by default. A shorter TTL speeds up
    /// failover, but a briefly suspended holder loses the lock more easily. [Example](Self)
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets a value that identifies the holder to other clients, such as its address. This turns the lock into a leader
    /// election: [`holder`](Self::holder) returns the leader.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    ///
    /// let leader = kv.lock("leader").value("10.0.0.7:80").acquire().await?;
    ///
    /// // In another process:
    /// let holder = kv.lock("leader").holder().await?.ok_or("no leader")?;
    /// assert_eq!((&*holder.value, holder.fence), (&b"10.0.0.7:80"[..], leader.fence()));
    ///
    /// let mut leaders = kv.lock("leader").watch_holder().await?;
    /// assert_eq!(leaders.next().await.transpose()?, Some(Some(holder)));
    /// leader.release().await?;
    /// assert_eq!(leaders.next().await.transpose()?, Some(None));
    /// # Ok(()) });
    /// ```
    pub fn value(mut self, value: impl IntoBytes) -> Self {
        self.value = value.into_bytes();
        self
    }

    /// Makes etcd's clients wait for this lock too, with a second key under `NAME/`. That key is left out if the client may not write
    /// there, or if that prefix holds other data, since it then is no lock of theirs.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("nightly").visible_to_etcd().acquire().await?;
    /// // `etcdctl lock nightly` waits now.
    /// assert!(kv.etcd_lock("nightly").holder().await?.is_some());
    /// guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub const fn visible_to_etcd(mut self) -> Self {
        self.is_visible_to_etcd = true;
        self
    }

    /// Returns the current holder of the lock. [Example](Self::value)
    ///
    /// # Errors
    /// Any read error.
    pub async fn holder(&self) -> Result<Option<Holder>> {
        Ok(entries(&self.client, &self.queue()).await?.first().map(holder))
    }

    /// Streams the current holder of the lock, then every new one. Ends after the first error. [Example](Self::value)
    ///
    /// # Errors
    /// Any read error.
    pub async fn watch_holder(
        &self,
    ) -> Result<impl Stream<Item = Result<Option<Holder>>> + Send + use<>> {
        let queue = self.queue();
        let events = self.client.watch(prefix(&queue.prefix)).with_initial_state().resync().await?;
        let mut observed = QueueView { queue, entries: BTreeMap::new(), reported: None };
        Ok(events
            .filter_map(move |event| ready(event.map(|event| observed.learn(event)).transpose())))
    }

    fn queue(&self) -> Queue {
        Queue::new(self.kind, &self.name)
    }

    /// Acquires the lock, waiting until it is free. Clients acquire it in order of arrival. Dropping the future leaves the
    /// queue, so a timeout can simply be wrapped around it.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let holder = kv.lock("nightly").acquire().await?;
    /// let second = tokio::time::timeout(Duration::from_millis(100), kv.lock("nightly").acquire());
    /// assert!(second.await.is_err(), "it is still held");
    /// holder.release().await?;
    /// kv.lock("nightly").acquire().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn acquire(self) -> Result<LockGuard> {
        match self.acquire_unless(pending::<!>(), |_before| ()).await? {
            Ok(guard) => Ok(guard),
            Err(never) => match never {},
        }
    }

    /// Acquires the lock, unless `stop` completes first, in which case it leaves the queue before returning. While
    /// waiting, it calls `on_wait` with the entries ahead, the holder first, whenever the queue advances.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let holder = kv.lock("nightly").acquire().await?;
    /// let shutdown = async { "stopped" };
    /// let second = kv.lock("nightly").acquire_unless(shutdown, |ahead| println!("{} ahead", ahead.len())).await?;
    /// assert_eq!(second.err(), Some("stopped"));
    /// holder.release().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn acquire_unless<T>(
        self,
        stop: impl Future<Output = T>,
        on_wait: impl FnMut(&[KeyValue]),
    ) -> Result<Result<LockGuard, T>> {
        let mut stop = pin!(stop);
        // A lease without a key blocks no other client.
        let mut guard = kv_runtime::select! {
            guard = self.begin() => guard?,
            stopped = &mut stop => return Ok(Err(stopped)),
        };
        let stopped = kv_runtime::select! {
            taken = guard.wait(&self, on_wait) => return match taken {
                Ok(()) => Ok(Ok(guard.taken())),
                Err(error) => Err(guard.abandon(error).await),
            },
            stopped = &mut stop => stopped,
        };
        guard.release().await?;
        Ok(Err(stopped))
    }

    /// Acquires the lock if it is free. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn try_acquire(self) -> Result<Option<LockGuard>> {
        let mut guard = self.begin().await?;
        let before = async {
            guard.enqueue(&self).await?;
            guard.before(&self).await
        };
        match before.await {
            Ok(before) if before.is_empty() => Ok(Some(guard.taken())),
            Ok(_before) => guard.release().await.map(|()| None),
            Err(error) => Err(guard.abandon(error).await),
        }
    }

    /// Prepares a queue entry: grants a lease, and derives the key from it.
    async fn begin(&self) -> Result<LockGuard> {
        let lease = self.client.lease(self.ttl).keep_alive().await?;
        let entry = self.queue().entry(lease.id());
        Ok(LockGuard {
            client: self.client.clone(),
            name: self.name.clone(),
            entry,
            fence: Revision::ZERO,
            lease,
            removed: AtomicBool::new(false),
            leaves_on_drop: true,
        })
    }
}

/// A lock that is held. When this is dropped, the lock becomes free once its lease expires; [`release`](Self::release) frees it
/// at once.
///
/// [Example](Lock)
#[derive(Debug)]
pub struct LockGuard {
    client: Client,
    name: Bytes,
    entry: Bytes,
    fence: Revision,
    lease: Lease,
    /// True once the queue entry is known to be deleted.
    removed: AtomicBool,
    /// True while waiting for the lock, and while releasing it.
    leaves_on_drop: bool,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if self.leaves_on_drop {
            let (client, lease) = (self.client.for_background(), self.lease.id());
            drop(self.client.background().spawn(async move {
                if let Err(error) = client.revoke_own_lease(lease).await {
                    tracing::debug!(target: "kv_client::lock", %error, lease = lease.0, "could not leave the queue of a lock: the lease will expire");
                }
            }));
        }
    }
}

impl LockGuard {
    /// Returns the fencing token, which exceeds that of every earlier holder. Pass it to resources that the lock
    /// protects.
    /// [Example](Lock)
    #[must_use]
    pub const fn fence(&self) -> Revision {
        self.fence
    }

    /// Returns the name of the lock. [Example](Lock)
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns whether the lock may have been lost. [Example](Self::lost)
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost() || self.removed.load(Ordering::Relaxed)
    }

    /// Completes when the lock may have been lost, so that another client may hold it. Unlike [`is_lost`](Self::is_lost), this
    /// also notices at once if the lock is broken, that is, if its key is deleted or its lease revoked.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("nightly").acquire().await?;
    /// # for lease in kv.leases().await? { kv.revoke_lease(lease.lease).await?; }
    /// tokio::select! {
    ///     () = guard.lost() => assert!(guard.is_lost()),
    ///     () = std::future::pending() => println!("the work is done"),
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn lost(&self) {
        self.lost_within(Duration::ZERO).await;
    }

    /// Completes when another client may acquire the lock within this time.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("nightly").acquire().await?;
    /// println!("safe until {:?}", guard.until());
    /// tokio::select! {
    ///     () = guard.lost_within(guard.ttl() / 4) => return Err(guard.lost_error().into()),
    ///     () = async { /* the work */ } => {}
    /// }
    /// guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn lost_within(&self, time: Duration) {
        kv_runtime::select! {
            () = self.lease.expires_within(time) => {}
            () = self.removed() => {}
        }
    }

    /// Completes when the key in the queue is deleted.
    async fn removed(&self) {
        match self.client.wait_for_deletion(&self.entry, self.fence).await {
            Ok(()) => self.removed.store(true, Ordering::Relaxed),
            Err(error) if error.kind() == ErrorKind::AnotherCluster => {
                self.removed.store(true, Ordering::Relaxed);
            }
            // The key cannot be watched, but its lease still can.
            Err(_error) => pending().await,
        }
    }

    /// Returns how long the lock stays held after its holder disappears. [Example](Self::lost_within)
    pub const fn ttl(&self) -> Duration {
        self.lease.ttl()
    }

    /// Returns the earliest time at which another client may acquire the lock; `None` if it is lost. [Example](Self::lost_within)
    pub fn until(&self) -> Option<tokio::time::Instant> {
        self.lease.until().filter(|_| !self.is_lost())
    }

    /// Releases the lock. [Example](Lock)
    ///
    /// # Errors
    /// Any write error. It is not an error if the lock was lost before.
    pub async fn release(mut self) -> Result<()> {
        self.leaves_on_drop = true;
        let revoked = self.client.revoke_own_lease(self.lease.id()).await;
        self.leaves_on_drop = false;
        match revoked {
            Ok(_removed) => Ok(()),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn to_fence(&self) -> Fence {
        let held = key(self.client.full_key(&self.entry)).created_is(Relation::Equal, self.fence);
        Fence::new(held, self.lost_error())
    }

    /// Returns the error that reports the loss of this lock. [Example](Self::lost_within)
    pub fn lost_error(&self) -> Error {
        let name = self.client.full_key(&self.name);
        Error::new(
            ErrorKind::LockLost,
            Effect::None,
            format!("lock {} is no longer held (fence {})", name.escape_ascii(), self.fence),
            "stop the protected work, and acquire the lock again",
        )
    }

    /// Marks the lock as held: dropping it does not revoke the lease any more.
    fn taken(mut self) -> Self {
        self.leaves_on_drop = false;
        self
    }

    /// Leaves the queue after `error`, and returns that. A program may exit on it, before a revocation in the background is sent.
    async fn abandon(self, error: Error) -> Error {
        if error.is_rejection() {
            // If this fails too, the lease expires.
            drop(self.release().await);
        }
        error
    }

    /// Joins the queue, and that of etcd's clients at the same revision if the lock is to be visible to them.
    async fn enqueue(&mut self, lock: &Lock) -> Result<()> {
        check_key(&self.entry)?;
        let join = |twin: Option<Bytes>| {
            let entries = [self.entry.clone()].into_iter().chain(twin);
            self.client
                .txn()
                .when([key(&self.entry).absent()])
                .then(entries.map(|entry| put(entry, &lock.value).lease(&self.lease)))
                .otherwise([get(&self.entry)])
                .commit()
        };
        let has_twin = lock.is_visible_to_etcd
            && lock.kind == Kind::Native
            && is_free_for_etcd(&self.client, &lock.name).await?;
        let twin = has_twin.then(|| Queue::new(Kind::Etcd, &lock.name).entry(self.lease.id()));
        let created = match join(twin).await {
            // The job that needs the lock may be the one that makes room there.
            Err(error) if has_twin && error.kind() == ErrorKind::LimitExceeded => join(None).await,
            created => created,
        }?;
        let (Conditional::Applied(Committed { results, .. })
        | Conditional::Refused { current: results, .. }) = created;
        self.fence = match results.first() {
            Some(OperationResult::Written(written)) => written.revision,
            Some(OperationResult::Found(Some(found))) => found.create_revision,
            _ => {
                let what = "unexpected answer when joining the queue of a lock";
                let hint = "the client and the node are incompatible; check their versions";
                return Err(Error::new(ErrorKind::Protocol, Effect::Unknown, what, hint));
            }
        };
        Ok(())
    }

    /// Waits in the queue until this client is the first. Outages are tolerated until the lease is lost.
    async fn wait(&mut self, lock: &Lock, mut on_wait: impl FnMut(&[KeyValue])) -> Result<()> {
        self.enqueue(lock).await?;
        let this = &*self;
        let turn = async {
            loop {
                let before = retry_transient(|| this.before(lock)).await?;
                let Some(last) = before.last() else { return Ok(()) };
                on_wait(&before);
                // Watch only the predecessor, so that a release wakes a single waiter.
                match lock.queue().contains(&last.key) {
                    true => this.client.wait_for_deletion(&last.key, last.create_revision).await?,
                    false => wait_for_rival(&this.client, lock.kind, &lock.name, last).await?,
                }
            }
        };
        kv_runtime::select! {
            turn = turn => turn,
            () = this.lease.lost() => Err(this.lost_error()),
        }
    }

    /// Returns an entry for each client ahead of this one in either kind of lock, the holder first.
    async fn before(&self, lock: &Lock) -> Result<Vec<KeyValue>> {
        let queue = lock.queue();
        let (mut entries, rivals) = tokio::try_join!(
            entries(&self.client, &queue),
            rivals(&self.client, lock.kind, &lock.name)
        )?;
        if !entries.iter().any(|entry| entry.key == self.entry) {
            return Err(self.lost_error());
        }
        entries.extend(rivals);
        entries.retain(|entry| entry.create_revision < self.fence);
        entries.sort_by_key(|entry| entry.create_revision);
        entries.dedup_by_key(|entry| (entry.create_revision, entry.lease));
        Ok(entries)
    }
}

/// Returns the entries of a queue, in order of arrival.
async fn entries(client: &Client, queue: &Queue) -> Result<Vec<KeyValue>> {
    let mut entries = client.read_all(prefix(&queue.prefix)).await?;
    entries.retain(|entry| queue.contains(&entry.key));
    entries.sort_by_key(|entry| entry.create_revision);
    Ok(entries)
}

fn holder(first: &KeyValue) -> Holder {
    Holder { value: first.value.clone(), fence: first.create_revision }
}

/// A watcher's copy of a lock's queue.
struct QueueView {
    queue: Queue,
    /// The entries, by create revision.
    entries: BTreeMap<Revision, KeyValue>,
    reported: Option<Option<Holder>>,
}

impl QueueView {
    /// Applies an event, and returns the holder if it has changed.
    fn learn(&mut self, event: WatchEvent) -> Option<Option<Holder>> {
        let changes = match event {
            WatchEvent::State { items, .. } => {
                self.entries.clear();
                items.into_iter().map(|entry| (entry.key.clone(), Some(entry))).collect()
            }
            WatchEvent::Changes { changes, .. } => {
                changes.into_iter().map(|change| (change.key, change.now)).collect()
            }
            WatchEvent::Progress { .. } => Vec::new(),
        };
        for (key, now) in changes {
            self.entries.retain(|_, entry| entry.key != key);
            if let Some(entry) = now.filter(|_| self.queue.contains(&key)) {
                self.entries.insert(entry.create_revision, entry);
            }
        }
        let first = self.entries.values().next().map(holder);
        let has_changed = self.reported.as_ref() != Some(&first);
        has_changed.then(|| {
            self.reported = Some(first.clone());
            first
        })
    }
}
