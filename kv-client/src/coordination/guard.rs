//! [`LockGuard`]: a lock that is held.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Relation, Revision};
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::coordination::fence::Fence;
use crate::coordination::keeper::RENEWED_AFTER;
use crate::coordination::ticket::Ticket;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::IntoBytes;
use crate::kv::transaction::{key, put};
use crate::net::background::Resident;

/// A lock that is held. Dropping this releases it in the background. To wait for that, call [`release`](Self::release), or
/// [`Client::close`](crate::Client::close) before the program exits.
///
/// [Example](crate::Lock)
#[derive(Debug)]
#[must_use = "the lock is released when its guard is dropped"]
pub struct LockGuard {
    ticket: Ticket,
    /// It starts with the first check for a loss, so that a holder that makes none costs no watch. In a session it also starts
    /// after a while, since the next task there must wait until the key is known to be gone.
    watch: OnceLock<KeyWatch>,
}

#[derive(Debug)]
struct KeyWatch {
    is_removed: watch::Receiver<bool>,
    is_checked: Arc<SetOnce<()>>,
    _task: Arc<Resident>,
}

impl LockGuard {
    pub(super) fn new(ticket: Ticket) -> Self {
        let guard = Self { ticket, watch: OnceLock::new() };
        if guard.ticket.lock.session.is_some() {
            guard.watch.get_or_init(|| guard.watch_key());
        }
        guard
    }

    /// Returns the fencing token, which exceeds that of every earlier holder. Pass it to resources that the lock
    /// protects.
    /// [Example](crate::Lock)
    #[must_use]
    pub fn fence(&self) -> Revision {
        self.ticket.fence
    }

    /// Returns the name of the lock. [Example](crate::Lock)
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.ticket.lock.name
    }

    /// Replaces the [value](crate::Lock::value) that other clients see for this holder. It keeps the lock and its token.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let leader = kv.lock("leader").value("starting").acquire().await?;
    /// leader.publish("10.0.0.7:80").await?;
    /// assert!(kv.lock("leader").holder().await?.is_some_and(|it| it.value == "10.0.0.7:80"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`LockLost`](ErrorKind::LockLost); or any write error.
    #[doc(alias = "proclaim")]
    pub async fn publish(&self, value: impl IntoBytes) -> Result<()> {
        let (ticket, value) = (&self.ticket, value.into_bytes());
        let puts = ticket.keys().map(|key| put(key, &value).lease(&ticket.lease));
        let publish = ticket.lock.client.txn().then(puts).fenced_by(self);
        publish.commit().await.map(drop)
    }

    /// Returns whether the lock may have been lost, as far as [`lost`](Self::lost) has noticed. The first check
    /// cannot know yet whether the key was deleted, so only a [fence](Self::fence) makes a write safe. [Example](Self::lost)
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.ticket.lease.is_lost() || *self.is_removed().borrow()
    }

    /// Completes when the lock may have been lost, so that another client may hold it: its lease may have expired, or the
    /// lock was broken.
    ///
    /// From the first check on, the guard watches its key in the background. So this is cancel safe, and sends no request
    /// however often a `select!` loop calls it.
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
        let mut is_removed = self.is_removed().clone();
        kv_runtime::select! {
            () = self.ticket.lease.expires_within(time) => {}
            _removed = is_removed.wait_for(|is_removed| *is_removed) => {}
        }
    }

    fn is_removed(&self) -> &watch::Receiver<bool> {
        let watch = self.watch.get_or_init(|| self.watch_key());
        let _was_first = watch.is_checked.set(());
        &watch.is_removed
    }

    fn watch_key(&self) -> KeyWatch {
        let (sender, is_removed) = watch::channel(false);
        let (client, key) = (self.ticket.lock.client.for_background(), self.ticket.key.clone());
        let (fence, pause) = (self.fence(), self.ttl() / RENEWED_AFTER);
        let (is_checked, permit) = (Arc::new(SetOnce::new()), Arc::clone(&self.ticket.permit));
        let start = Arc::clone(&is_checked);
        let _task = self.ticket.lock.client.background().keep_running(move || {
            let (client, key, sender) = (client.clone(), key.clone(), sender.clone());
            let (start, permit) = (Arc::clone(&start), Arc::clone(&permit));
            Box::pin(async move {
                let _checked_or_due = timeout(pause, start.wait()).await;
                // Each attempt begins with a read, so this polls if a limit refuses the watch.
                while let Err(error) = client.wait_for_deletion(&key, Some(fence)).await
                    && error.kind() != ErrorKind::AnotherCluster
                {
                    sleep(pause).await;
                }
                permit.lock().take();
                sender.send_replace(true);
            })
        });
        KeyWatch { is_removed, is_checked, _task }
    }

    /// Returns how long the lock stays held after its holder disappears. [Example](Self::lost_within)
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.ticket.lease.ttl()
    }

    /// Returns the earliest time at which another client may acquire the lock; `None` if it is lost. [Example](Self::lost_within)
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        self.ticket.lease.until().filter(|_| !self.is_lost())
    }

    /// Releases the lock, and waits until the cluster has done so. [Example](crate::Lock)
    ///
    /// # Errors
    /// Any write error. It is not an error if the lock was lost before.
    pub async fn release(self) -> Result<()> {
        drop(self.watch);
        self.ticket.leave().await
    }

    pub(crate) fn to_fence(&self) -> Fence {
        let entry = key(self.ticket.lock.client.full_key(&self.ticket.key));
        Fence::new(entry.created_is(Relation::Equal, self.fence()), self.lost_error())
    }

    /// Returns the error that reports the loss of this lock. [Example](Self::lost_within)
    #[must_use]
    pub fn lost_error(&self) -> Error {
        let name = self.ticket.lock.client.full_key(self.name());
        Error::new(
            ErrorKind::LockLost,
            Effect::None,
            format!("lock {} is no longer held (fence {})", name.escape_ascii(), self.fence()),
            "stop the protected work, and acquire the lock again",
        )
    }
}
