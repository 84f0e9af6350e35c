//! Locks with fencing tokens.
//!
//! Every client that wants a lock joins its queue with a key of its own, attached to a lease. The client with the oldest key
//! holds the lock, and the create revision of that key is the fencing token. Each waits only for its predecessor, so that a
//! release wakes a single client. A holder whose lease expires loses the lock, and all writes [fenced](crate::operation::Put::fenced_by)
//! by it are refused from then on, however late they arrive.
//!
//! Invariant: a client that stops waiting leaves the queue at once. Otherwise its successors would have to wait for its
//! lease to expire.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use kv_types::{KeyValue, Revision};
use tokio::time::sleep;

use crate::client::Client;
use crate::coordination::guard::LockGuard;
use crate::coordination::lock_kind::{Kind, Queue};
use crate::coordination::session::Session;
use crate::coordination::ticket::Ticket;
use crate::error::{Error, Result};
use crate::kv::keys::{IntoBytes, prefix};
use crate::kv::operation::Conditional;
use crate::kv::watch::WatchEvent;
use crate::net::backoff;

/// The default time that a lock stays held after its holder disappears.
const TTL: Duration = Duration::from_secs(10);

/// A lock that may be acquired. Created by [`Client::lock`], or by [`Session::lock`] to share a lease.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::Conditional;
///
/// let guard = kv.lock("nightly").ttl(Duration::from_secs(3)).acquire().await?;
/// println!("holding {:?} with fencing token {}", guard.name(), guard.fence());
/// if let Conditional::Applied(_second) = kv.lock("nightly").try_acquire().await? {
///     unreachable!("it is held");
/// }
///
/// // The store applies this write only if the lock is still held.
/// kv.put("report", "done").fenced_by(&guard).await?;
/// guard.release().await?;
/// # Ok(()) });
/// ```
#[must_use = "nothing is locked until it is acquired"]
#[derive(Clone, Debug)]
pub struct Lock {
    pub(super) client: Client,
    pub(super) name: Bytes,
    pub(super) kind: Kind,
    /// Without one, the lock takes a lease of its own.
    pub(super) session: Option<Session>,
    ttl: Option<Duration>,
    pub(super) value: Bytes,
    pub(super) is_visible_to_etcd: bool,
}

/// The holder of a lock. Created by [`Lock::holder`]. [Example](Lock::value)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The value that the holder set with [`Lock::value`] or [`LockGuard::publish`].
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
            session: None,
            ttl: None,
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

impl Session {
    /// Returns a handle to a lock that shares the lease of this session, and is released when the session is closed. It is
    /// the same lock as [`Client::lock`]. Tasks that share the session exclude each other too. [Example](Self)
    pub fn lock(&self, name: impl IntoBytes) -> Lock {
        Lock { session: Some(self.clone()), ..self.client().lock(name) }
    }

    /// Like [`lock`](Self::lock), for a lock that etcd's clients share. [Example](Client::etcd_lock)
    pub fn etcd_lock(&self, name: impl IntoBytes) -> Lock {
        Lock { kind: Kind::Etcd, ..self.lock(name) }
    }
}

impl Lock {
    /// Sets how long the lock stays held after its holder disappears; 10 s by default. A shorter TTL speeds up
    /// failover, but a briefly suspended holder loses the lock more easily. The lock of a session has the session's TTL, and
    /// refuses another. [Example](Self)
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets a value that identifies the holder to other clients, such as its address. This turns the lock into a leader
    /// election: [`holder`](Self::holder) returns the leader, which can [publish](LockGuard::publish) another value later.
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
        let entries = self.queue().entries(&self.client, self.client.default_consistency()).await?;
        Ok(entries.first().map(holder))
    }

    /// Streams the current holder of the lock, then every new one, and every value that one publishes. Ends after the first error. [Example](Self::value)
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

    pub(super) fn queue(&self) -> Queue {
        Queue::new(self.kind, &self.name)
    }

    /// Acquires the lock, waiting until it is free. Clients acquire it in order of arrival. Dropping the future leaves the
    /// queue, so a timeout can simply be wrapped around it.
    ///
    /// The lock of a session waits out any outage, and queues up again if the session loses its lease meanwhile.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let holder = kv.lock("nightly").acquire().await?;
    /// let second = tokio::time::timeout(Duration::from_millis(100), kv.lock("nightly").acquire());
    /// assert!(second.await.is_err(), "it is still held");
    /// holder.release().await?;
    /// kv.lock("nightly").acquire().await?.release().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error; [`Closed`](crate::ErrorKind::Closed). Without a session, a retryable
    /// [`LockLost`](crate::ErrorKind::LockLost) if its lease ends while it waits.
    pub async fn acquire(self) -> Result<LockGuard> {
        self.acquire_reporting(|_ahead| ()).await
    }

    /// Like [`acquire`](Self::acquire), but calls `on_wait` with the entries ahead, the holder first, whenever the queue
    /// advances. For [tools](crate::tools).
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn acquire_reporting(
        self,
        mut on_wait: impl FnMut(&[KeyValue]),
    ) -> Result<LockGuard> {
        self.check_ttl()?;
        let mut backoff = backoff::for_connections();
        loop {
            match self.queue_up(&mut on_wait).await {
                Err(error) if self.session.is_some() && error.is_transient() => {
                    sleep(backoff.next_delay()).await;
                }
                result => return result,
            }
        }
    }

    async fn queue_up(&self, on_wait: impl FnMut(&[KeyValue])) -> Result<LockGuard> {
        let ticket = match &self.session {
            None => self.ticket_with_own_lease().await?,
            Some(session) => {
                let (lease, permit) = loop {
                    let lease = session.live_lease().await?;
                    kv_runtime::select! {
                        biased;
                        () = lease.lost() => {}
                        Ok(permit) = session.semaphore(&lease, &self.name).acquire_owned() => break (lease, permit),
                    }
                };
                Ticket::new(self, lease, Some(permit))
            }
        };
        let ticket = ticket.join().await?;
        match ticket.wait(on_wait).await {
            Ok(()) => Ok(LockGuard::new(ticket)),
            Err(error) => Err(ticket.leave_after(error).await),
        }
    }

    /// Acquires the lock if it is free. A refusal has the holder, unless that has just left. [Example](Self)
    ///
    /// # Errors
    /// Any write error; [`Closed`](crate::ErrorKind::Closed).
    pub async fn try_acquire(self) -> Result<Conditional<LockGuard, Option<Holder>>> {
        self.check_ttl()?;
        let ticket = match &self.session {
            None => self.ticket_with_own_lease().await?,
            Some(session) => {
                let lease = session.live_lease().await?;
                let Ok(permit) = session.semaphore(&lease, &self.name).try_acquire_owned() else {
                    let (revision, current) = (self.client.revision().await?, self.holder().await?);
                    return Ok(Conditional::Refused { revision, current });
                };
                Ticket::new(&self, lease, Some(permit))
            }
        };
        let ticket = ticket.join().await?;
        let (revision, current) = match ticket.ahead().await {
            Ok(ahead) if ahead.is_empty() => {
                return Ok(Conditional::Applied(LockGuard::new(ticket)));
            }
            Ok(ahead) => (ticket.fence, ahead.first().map(holder)),
            Err(error) => return Err(ticket.leave_after(error).await),
        };
        ticket.leave().await.map(|()| Conditional::Refused { revision, current })
    }

    async fn ticket_with_own_lease(&self) -> Result<Ticket> {
        let lease = self.client.lease(self.ttl.unwrap_or(TTL)).keep_alive().await?;
        Ok(Ticket::new(self, lease.into(), None))
    }

    fn check_ttl(&self) -> Result<()> {
        if self.session.is_some() && self.ttl.is_some() {
            let hint = "set the TTL of the session, or take the lock with `Client::lock`";
            return Err(Error::bad_input("the lock of a session cannot have its own TTL", hint));
        }
        Ok(())
    }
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
