//! Leases: keys attached to a lease are deleted when it expires or is revoked.
//!
//! The leases of a client are renewed together: one request covers all that are due. A lease that could not be renewed in time
//! counts as lost ([`Lease::lost`]), even if it has not expired in the cluster yet.
//!
//! Invariant: a lease counts as lost here before it can expire in the cluster. Its TTL is counted from when the last
//! successful renewal was sent, and each waiter has its own timer, which does not depend on responses.

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use kv_types::{LeaseId, LeaseStatus, Response, WriteOperation, calls};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::client::{Client, interrupted};
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::operation::Deleted;
use crate::kv::ttl::checked_ms;
use crate::net::background::Resident;

/// A lease is renewed after this fraction of its TTL.
const RENEWED_AFTER: u32 = 3;

/// The pause after a failed renewal.
const RETRY: Duration = Duration::from_millis(200);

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
            && matches!(self.client.keep_alive(&[id]).await.as_deref(), Ok([Some(_)]))
        {
            sent_at = granted_at;
        }
        let keep = || self.client.lease_keeper().add(&self.client, id, ttl, sent_at);
        let kept = self.keep_alive.then(keep);
        Ok(Lease { client: self.client, id, ttl, kept })
    }
}

/// A lease of this client. When it is dropped, it is no longer renewed, and expires; [`revoke`](Self::revoke) ends it at once.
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
pub struct Lease {
    client: Client,
    id: LeaseId,
    ttl: Duration,
    kept: Option<Registration>,
}

#[derive(Debug)]
struct Registration {
    keeper: Arc<LeaseKeeper>,
    id: LeaseId,
    /// The earliest time at which the lease may expire; `None` if it is lost.
    until: watch::Receiver<Option<Instant>>,
    _task: Arc<Resident>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.keeper.kept.lock().leases.remove(&self.id);
    }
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
}

impl Client {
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

    /// Renews leases. Returns the TTL of each, or `None` if it has expired.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// // Another process can renew it too, given the id.
    /// let lease = kv.lease(Duration::from_secs(10)).await?.id();
    /// assert_eq!(kv.keep_alive(&[lease]).await?, [Some(Duration::from_secs(10))]);
    /// assert_eq!(kv.leases().await?.len(), 1);
    /// kv.revoke_lease(lease).await?;
    /// assert_eq!(kv.keep_alive(&[lease]).await?, [None]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn keep_alive(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>> {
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

/// Renews the leases of a client. Its task runs while there are any.
#[derive(Debug, Default)]
pub(crate) struct LeaseKeeper {
    kept: Mutex<Registry>,
    /// Notified when a new lease is due before all others.
    rescheduled: Notify,
}

#[derive(Debug, Default)]
struct Registry {
    leases: BTreeMap<LeaseId, Renewal>,
    /// The time of the next renewal; `None` if there is no lease to renew.
    next: Option<Instant>,
    task: Weak<Resident>,
}

#[derive(Debug)]
struct Renewal {
    ttl: Duration,
    /// The time at which the last successful renewal was sent.
    since: Instant,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the lease belongs to.
    cluster: u64,
    until: watch::Sender<Option<Instant>>,
}

impl Renewal {
    fn due(&self) -> Instant {
        self.since + self.ttl / RENEWED_AFTER
    }

    fn end(&self) -> Instant {
        self.since + self.ttl
    }
}

impl LeaseKeeper {
    fn add(
        self: &Arc<Self>,
        client: &Client,
        id: LeaseId,
        ttl: Duration,
        since: Instant,
    ) -> Registration {
        let (sender, until) = watch::channel(Some(since + ttl));
        let held =
            Renewal { ttl, since, cluster: client.directory().cluster_number(), until: sender };
        let due = held.due();
        let mut kept = self.kept.lock();
        kept.leases.insert(id, held);
        // Avoid waking the task: with thousands of leases, each scan is expensive.
        if kept.next.is_none_or(|next| due < next) {
            self.rescheduled.notify_one();
        }
        let _task = kept.task.upgrade().unwrap_or_else(|| {
            let (keeper, renewer) = (Arc::clone(self), client.for_background());
            client
                .background()
                .keep_running(move || Box::pin(keep(Arc::clone(&keeper), renewer.clone())))
        });
        kept.task = Arc::downgrade(&_task);
        Registration { keeper: Arc::clone(self), id, until, _task }
    }

    /// Updates and returns the time of the next renewal; `None` if there are no leases left.
    fn next(&self) -> Option<Instant> {
        let mut kept = self.kept.lock();
        kept.next = kept.leases.values().map(Renewal::due).min();
        kept.next
    }

    /// Returns the leases to renew now, including those that are due soon. Marks expired leases as lost, and also those
    /// of a previous cluster, whose ids may belong to other clients in this one.
    fn due(&self, cluster: u64) -> Vec<LeaseId> {
        let now = Instant::now();
        let leases = &mut self.kept.lock().leases;
        leases.retain(|_id, held| {
            let is_expired = now >= held.end() || held.cluster != cluster;
            if is_expired {
                held.until.send_replace(None);
            }
            !is_expired
        });
        let soon = |held: &Renewal| now >= held.since + held.ttl / (2 * RENEWED_AFTER);
        leases.iter().filter(|(_id, held)| soon(held)).map(|(id, _held)| *id).collect()
    }

    fn kept(&self, sent_at: Instant, ids: &[LeaseId], ttls: &[Option<Duration>]) {
        let now = Instant::now();
        let leases = &mut self.kept.lock().leases;
        for (id, ttl) in ids.iter().zip(ttls) {
            match ttl {
                Some(_ttl) => {
                    // A lease that expired before the response arrived stays lost, as the program may have reacted to
                    // that.
                    if let Some(held) = leases.get_mut(id).filter(|held| now < held.end()) {
                        held.since = sent_at;
                        held.until.send_replace(Some(held.end()));
                    }
                }
                None => {
                    if let Some(held) = leases.remove(id) {
                        held.until.send_replace(None);
                    }
                }
            }
        }
    }
}

async fn keep(keeper: Arc<LeaseKeeper>, client: Client) {
    let mut not_before = Instant::now();
    loop {
        let Some(next) = keeper.next() else {
            keeper.rescheduled.notified().await;
            continue;
        };
        kv_runtime::select! {
            () = sleep_until(next.max(not_before)) => {}
            () = keeper.rescheduled.notified() => continue,
        }
        let ids = keeper.due(client.directory().cluster_number());
        if ids.is_empty() {
            continue;
        }
        let sent_at = Instant::now();
        match client.keep_alive(&ids).await {
            Ok(ttls) => keeper.kept(sent_at, &ids, &ttls),
            Err(error) => {
                tracing::warn!(target: "kv_client::lease", %error, leases = ids.len(), "leases could not be renewed yet");
                not_before = Instant::now() + RETRY;
            }
        }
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

    #[tokio::test]
    async fn earlier_lease_reschedules_renewal() {
        let client = Client::builder().endpoints(["127.0.0.1:1"]).connect_lazily().unwrap();
        let (keeper, now) = (client.lease_keeper(), Instant::now());
        let mut held = Vec::new();
        for (id, seconds, next) in [(1, 60, 20), (2, 90, 20), (3, 30, 10)] {
            let kept = keeper.add(&client, LeaseId(id), Duration::from_secs(seconds), now);
            assert_eq!(
                *kept.until.borrow(),
                Some(now + Duration::from_secs(seconds)),
                "lease {id}"
            );
            held.push(kept);
            tokio::task::yield_now().await;
            let found = keeper.kept.lock().next;
            assert_eq!(found, Some(now + Duration::from_secs(next)), "lease {id}");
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
        let kept = Some(client.lease_keeper().add(&client, LeaseId(7), ttl, started));
        let lease = Lease { client, id: LeaseId(7), ttl, kept };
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
