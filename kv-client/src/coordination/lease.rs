//! Leases: keys attached to a lease are deleted when it expires or is revoked.
//!
//! A lease that could not be renewed in time
//! counts as lost ([`Lease::lost`]), even if it has not expired in the cluster yet.
//!
//! Invariant: a lease counts as lost here before it can expire in the cluster. Its TTL is counted from when the last
//! successful renewal was sent, and each waiter has its own timer, which does not depend on responses.

use std::future::IntoFuture;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use kv_types::{Fault, LeaseId, LeaseStatus, Response, WriteOperation, calls};
use tokio::time::{Instant, sleep_until};

use crate::client::{Client, interrupted};
use crate::coordination::keeper::{Kept, RENEWED_AFTER};
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::operation::Deleted;
use crate::kv::ttl::checked_ms;

/// The number of concurrent revocations when a client is closed.
const REVOCATIONS_MAX: usize = 1024;

/// Creates a lease when awaited. Created by [`Client::lease`].
///
/// [Example](Lease)
#[must_use = "no lease is created until it is awaited"]
#[derive(Clone, Debug)]
pub struct Grant {
    client: Client,
    ttl: Duration,
    id: Option<LeaseId>,
    keep_alive: bool,
}

impl Grant {
    pub(crate) fn new(client: Client, ttl: Duration) -> Self {
        Self { client, ttl, id: None, keep_alive: false }
    }

    /// Sets the lease's id, which must be nonzero and unused. By default, the store chooses one.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// # kv.cluster().finish_upgrade().await?;
    /// let mine = kv.lease(Duration::from_secs(10)).id(kv_client::LeaseId(4711)).await?;
    /// assert_eq!(mine.id().0, 4711);
    /// # Ok(()) });
    /// ```
    pub const fn id(mut self, id: LeaseId) -> Self {
        self.id = Some(id);
        self
    }

    /// Renews the lease in the background until the [`Lease`] is dropped. [Example](Lease)
    pub fn keep_alive(mut self) -> Self {
        self.keep_alive = true;
        self
    }
}

impl IntoFuture for Grant {
    type Output = Result<Lease>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if !self.keep_alive {
                return self.run().await;
            }
            self.client.lease_keeper().check_open()?;
            // The renewals must begin on time even if the caller is busy with another branch of its `select!`.
            self.client
                .clone()
                .background()
                .run(self.run())
                .await
                .unwrap_or_else(|| Err(interrupted()))
        })
    }
}

impl Grant {
    async fn run(self) -> Result<Lease> {
        let mut sent_at = Instant::now();
        let operation = match self.id {
            Some(lease) => {
                let ttl_ms = u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX);
                WriteOperation::GrantLeaseAs { lease, ttl_ms }
            }
            None => WriteOperation::GrantLease { ttl_ms: checked_ms(self.ttl)? },
        };
        let granted = self.client.write(operation, None).await?;
        if let (Response::Refused { .. }, Some(id)) = (&granted, self.id) {
            let message = format!("lease {id} exists");
            let advice = "choose another id, or let the store choose one";
            return Err(Error::new(ErrorKind::Refused, Effect::None, message, advice));
        }
        let Response::Lease { lease: id, ttl_ms } = granted else {
            return Err(mismatch(Effect::Unknown));
        };
        let ttl = Duration::from_millis(ttl_ms);
        // The TTL counts from the request, so after a slow grant the lease would be lost before its first renewal.
        let granted_at = Instant::now();
        if self.keep_alive
            && granted_at > sent_at + ttl / RENEWED_AFTER
            && self.client.keep_alive(id).await.is_ok()
        {
            sent_at = granted_at;
        }
        let keep =
            || self.client.lease_keeper().add(&self.client, id, ttl, sent_at, self.id.is_some());
        let kept = self.keep_alive.then(keep).transpose()?;
        let cluster = self.client.directory().cluster_number();
        Ok(Lease { client: self.client, id, ttl, cluster, kept })
    }
}

/// A lease of this client. When it is dropped, it is no longer renewed, and expires; [`revoke`](Self::revoke) ends it at once.
/// To take a new lease whenever one is lost, use a [`Session`](crate::Session).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
///
/// let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
/// kv.put("worker/7", "here").lease(&alive).await?;
/// println!("lease {} expires within {:?} after this program ends", alive.id(), alive.ttl());
/// assert!(!alive.is_lost());
///
/// assert_eq!(alive.revoke().await?.count, 1);
/// assert!(kv.get("worker/7").await?.is_none());
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a lease is renewed only until it is dropped"]
pub struct Lease {
    client: Client,
    id: LeaseId,
    ttl: Duration,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that it belongs to.
    cluster: u64,
    kept: Option<Kept>,
}

impl Lease {
    /// Returns the lease's id. [Example](Self)
    #[must_use]
    pub const fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns how long the lease lasts without a renewal. [Example](Self)
    #[must_use]
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns whether the lease may have expired. Always false unless it is renewed in the background. [Example](Self)
    #[must_use]
    pub fn is_lost(&self) -> bool {
        let is_expired = |until: Option<Instant>| until.is_none_or(|until| Instant::now() >= until);
        self.kept.as_ref().is_some_and(|kept| is_expired(*kept.until.borrow()))
    }

    /// Completes when the lease may have expired; never, unless it is renewed in the background.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let alive = kv.lease(Duration::from_secs(1)).keep_alive().await?;
    /// # kv.revoke_lease(alive.id()).await?;
    /// tokio::select! {
    ///     () = alive.lost() => println!("others may take over: stop"),
    ///     () = std::future::pending() => println!("the work is done"),
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn lost(&self) {
        self.expires_within(Duration::ZERO).await;
    }

    /// Completes when the lease may expire within `time`; never, unless it is renewed in the background.
    pub(crate) async fn expires_within(&self, time: Duration) {
        let Some(kept) = &self.kept else { return std::future::pending().await };
        self.client.background().revive();
        let mut until = kept.until.clone();
        loop {
            let Some(end) = *until.borrow_and_update() else { return };
            kv_runtime::select! {
                () = sleep_until(end.checked_sub(time).unwrap_or(end)) => return,
                // An error means that the lease is no longer renewed, and will expire.
                changed = until.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the earliest time at which the lease may expire; `None` if it is lost, or not renewed in the background.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.kept.as_ref().and_then(|kept| *kept.until.borrow())
    }

    /// Revokes the lease, and deletes the keys attached to it. [Example](Self)
    ///
    /// # Errors
    /// [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if it has expired; or any write error.
    pub async fn revoke(self) -> Result<Deleted> {
        self.client.revoke_own_lease(self.id).await
    }

    /// Marks the lease as lost, and stops renewing it.
    pub(super) fn abandon(&self) {
        self.kept.iter().for_each(Kept::abandon);
    }

    /// Abandons the lease, and then revokes it unless it has ended.
    pub(super) async fn end(&self) -> Result<()> {
        self.abandon();
        // In another cluster, the id may belong to another client.
        if self.cluster != self.client.directory().cluster_number() {
            return Ok(());
        }
        self.client.end_lease(self.id).await
    }
}

impl Client {
    /// Ends everything that this client and its clones keep alive, and waits until the cluster has done so: sessions with their
    /// registrations, locks that are held or awaited, and leases that are [renewed](Grant::keep_alive). That includes those that
    /// were just dropped. Call it before the program exits, so that its successor need not wait for a TTL.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("nightly").acquire().await?;
    /// kv.close().await?;
    /// assert!(guard.is_lost() && kv.leases().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// Stop the work that a lock protects first. Afterwards, new sessions, locks and renewed leases fail with
    /// [`Closed`](ErrorKind::Closed). Other calls still work, and the connections end with the last clone.
    ///
    /// # Errors
    /// Any write error. The leases that could not be revoked expire.
    #[doc(alias = "shutdown")]
    pub async fn close(&self) -> Result<()> {
        let leases = self.lease_keeper().close(self.directory().cluster_number());
        let client = self.start_call();
        let ended = stream::iter(leases).map(|lease| client.end_lease(lease));
        ended.buffer_unordered(REVOCATIONS_MAX).fold(Ok(()), async |all, one| all.and(one)).await
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<()> {
        match self.revoke_own_lease(lease).await {
            Err(error) if error.kind() != ErrorKind::LeaseNotFound => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Creates a lease that expires `ttl` after its last renewal; at least 500 ms. [Example](Lease)
    pub fn lease(&self, ttl: Duration) -> Grant {
        Grant::new(self.clone(), ttl)
    }

    /// Revokes a lease by its id, and deletes the keys attached to it. [Example](Self::keep_alive)
    ///
    /// # Errors
    /// [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if there is no such lease;
    /// [`BadInput`](crate::ErrorKind::BadInput) if the client is [scoped](Self::scoped); or any write error.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<Deleted> {
        let (revision, count) = self.call(calls::revoke_lease(lease)).await?;
        Ok(Deleted { revision, count, previous: None })
    }

    /// Revokes a lease that was granted through this client, which a scope allows.
    pub(crate) async fn revoke_own_lease(&self, lease: LeaseId) -> Result<Deleted> {
        self.unscoped().revoke_lease(lease).await
    }

    /// Renews a lease once, by its id. Returns its TTL.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// // Another process can renew it too, given the id.
    /// let lease = kv.lease(Duration::from_secs(10)).await?.id();
    /// assert_eq!(kv.keep_alive(lease).await?, Duration::from_secs(10));
    /// assert_eq!(kv.leases().await?.len(), 1);
    /// kv.revoke_lease(lease).await?;
    /// assert!(kv.keep_alive(lease).await.is_err());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if it has expired; or any write error.
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<Duration> {
        let ttl = self.renew_leases(&[lease]).await?.pop().flatten();
        ttl.ok_or_else(|| Error::from_wire(&Fault::LeaseNotFound { lease }, Effect::None))
    }

    /// Renews leases. Returns the TTL of each, or `None` if it has expired. For [tools](crate::tools).
    ///
    /// # Errors
    /// Any write error.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn renew_leases(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>> {
        let ttls_ms = self.call(calls::keep_alive(leases.to_vec())).await?;
        if ttls_ms.len() != leases.len() {
            return Err(mismatch(Effect::None));
        }
        Ok(ttls_ms.into_iter().map(|ms| (ms > 0).then(|| Duration::from_millis(ms))).collect())
    }

    /// Lists all leases, by id. [Example](Self::keep_alive)
    ///
    /// # Errors
    /// Any read error.
    pub async fn leases(&self) -> Result<Vec<LeaseStatus>> {
        self.call(calls::leases()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Act, Fake};

    impl Lease {
        /// Simulates the response to a renewal that was sent at this time.
        fn record_renewal(&self, sent_at: Instant) {
            let ttls = [Some(self.ttl)];
            self.client.lease_keeper().kept(sent_at, &[self.id], &ttls);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_while_renewal_hangs() {
        let fake = Fake::new(1);
        fake.always(1, Some(Act::Never));
        let client = Client::builder()
            .connector(fake.connector().await)
            .endpoints([fake.address(1)])
            .timeout(Duration::from_secs(60))
            .connect_lazily()
            .unwrap();
        let (started, ttl) = (Instant::now(), Duration::from_secs(6));
        let kept =
            Some(client.lease_keeper().add(&client, LeaseId(7), ttl, started, false).unwrap());
        let lease = Lease { client, id: LeaseId(7), ttl, cluster: 0, kept };
        lease.expires_within(Duration::from_secs(1)).await;
        assert_eq!(started.elapsed().as_secs(), 5, "a second before its end");
        assert!(!lease.is_lost(), "not expired yet");
        lease.lost().await;
        assert_eq!(started.elapsed().as_secs(), 6, "when others may take over");
        assert!(lease.is_lost(), "expired");
        lease.record_renewal(started + Duration::from_secs(2));
        assert!(lease.is_lost(), "a late response does not revive it");
    }
}
