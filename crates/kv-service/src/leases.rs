//! Lease operations, which respect the permissions on the attached keys. The state machine checks revocations.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use kv_runtime::spawn_blocking;
use kv_state::{
    LeaseView, StateReader,
    access::{Keys, Need, Rules},
};
use kv_types::{
    AdminRequest, AdminResponse, Fault, LeaseId, LeaseStatus, Listed, Request, Response, Revision,
    calls::UnexpectedResponse,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{
    Charge, Op, Operation, RequestContext, Service, batch_queue::Queue, renewal_check::Renewer,
};
use kv_node::{auth::AuthContext, base::read_request::Listing};

/// How long renewals are collected for one request. Each request costs a quorum round, and no renewal is urgent.
const COALESCE_FOR: Duration = Duration::from_millis(10);
/// The least interval between two requests with routine renewals, which a crowd of clients would otherwise cause all the time.
const ROUTINE_INTERVAL: Duration = Duration::from_millis(50);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);

/// Authorized renewals that wait for their batch.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    prompt: RenewalQueue,
    routine: RenewalQueue,
    routine_sent_at: Mutex<Option<Instant>>,
}

/// Lease ids, which result in the remaining milliseconds.
type RenewalQueue = Queue<LeaseId, Result<u64, Fault>>;

impl Renewals {
    const fn queue(&self, is_routine: bool) -> &RenewalQueue {
        if is_routine { &self.routine } else { &self.prompt }
    }

    /// Returns when to send a batch that begins now.
    fn schedule(&self, is_routine: bool) -> Instant {
        let soon = Instant::now() + COALESCE_FOR;
        if !is_routine {
            return soon;
        }
        let mut sent_at = self.routine_sent_at.lock();
        let next = sent_at.map_or(soon, |last| soon.max(last + ROUTINE_INTERVAL));
        *sent_at.insert(next)
    }
}

impl Service {
    /// Renews a lease together with others, and returns its TTL in milliseconds, or 0 if it has expired.
    ///
    /// # Errors
    /// The renewal is denied, or there is no leader.
    pub async fn keep_alive(
        self: &Arc<Self>,
        ctx: &RequestContext,
        lease: LeaseId,
    ) -> Result<u64, Fault> {
        self.check_standby(ctx).await?;
        if self.view.is_auth_enabled() {
            let auth = self.auth_of(ctx);
            self.auth.extend_token_of(&ctx.principal);
            let checked =
                Box::pin(self.check_admin(&auth, &AdminRequest::KeepAlive { leases: vec![lease] }))
                    .await;
            checked.inspect_err(|error| self.deny(ctx, Operation::Admin, "renew_lease", error))?;
        }
        self.identify(ctx);
        let is_routine = ctx.conn.client.is_routine_renewal(self.local.clock.now(), lease);
        let flush = || drop(kv_runtime::spawn(Arc::clone(self).flush_renewals(is_routine)));
        let ttl = self.batcher.renewals.queue(is_routine).push(lease, flush);
        ctx.record_requests(1);
        let ttl_ms = ttl.await.unwrap_or(Err(Fault::ShuttingDown { node: self.local.node() }))?;
        ctx.conn.client.record_lease(self.local.clock.now(), lease, ttl_ms);
        Ok(ttl_ms)
    }

    async fn flush_renewals(self: Arc<Self>, is_routine: bool) {
        sleep_until(self.batcher.renewals.schedule(is_routine)).await;
        let renewals = self.batcher.renewals.queue(is_routine).take();
        let deadline = Instant::now() + RENEWAL_TIMEOUT;
        let response =
            self.renew(renewals.iter().map(|(lease, _)| *lease).collect(), deadline).await;
        // The leader gives up early if it cannot decide on one of the leases, which must not hold up the others.
        let splits = matches!(response, Err(Fault::Timeout { .. })) && Instant::now() < deadline;
        let (this, response) = (&self, &response);
        let replies = renewals.into_iter().enumerate().map(|(index, (lease, sender))| async move {
            let (index, response) = match splits {
                // Boxed, or each renewal would take the memory of a whole request.
                true => (0, &Box::pin(this.renew(vec![lease], deadline)).await),
                false => (index, response),
            };
            let ttl_ms = response.as_ref().map(|ttls_ms| ttls_ms.get(index).copied().unwrap_or(0));
            drop(sender.send(ttl_ms.map_err(Fault::clone)));
        });
        join_all(replies).await;
    }

    /// Renews leases in one request, and returns their TTLs.
    async fn renew(
        self: &Arc<Self>,
        leases: Vec<LeaseId>,
        deadline: Instant,
    ) -> Result<Vec<u64>, Fault> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let op = Op::new(Request::Admin(AdminRequest::KeepAlive { leases }), timeout);
        let response = self.call(&self.internal_context(), op).await?;
        let Response::Admin(AdminResponse::KeptAlive { ttls_ms }) = response else {
            return Err(Fault::Timeout { node: self.local.node() });
        };
        Ok(ttls_ms)
    }

    /// Checks that a principal may write all keys that a renewal would keep alive.
    pub(super) async fn check_renewal(
        &self,
        auth: &AuthContext,
        leases: &[LeaseId],
    ) -> Result<(), Fault> {
        if auth.permits(Need::Write(Keys::ALL)) {
            return Ok(());
        }
        let renewer = (self.state.clone(), auth.clone());
        self.renewal_check.check(self.local.node(), auth.user(), renewer, leases).await
    }

    /// Removes from a listing the leases of others that hold a key which the principal may not read. Under etcd's rules, any
    /// lease with such a key denies the whole listing.
    pub(super) async fn restrict_leases(
        &self,
        auth: &Arc<AuthContext>,
        leases: &mut Vec<LeaseStatus>,
    ) -> Result<(), Fault> {
        if auth.permits(Need::Operate) || auth.permits(Need::Read(Keys::ALL)) {
            return Ok(());
        }
        let (state, viewer, mut all) =
            (self.state.clone(), Arc::clone(auth), std::mem::take(leases));
        let count = all.len();
        let visible = spawn_blocking(move || {
            let auth = viewer;
            let is_own = |lease| {
                auth.rules() == Rules::Native
                    && auth.user() != kv_state::NOBODY
                    && state.access().lease_owner(lease) == auth.user()
            };
            let may_read = |key: Bytes| auth.permits(Need::Read(Keys::One(&key)));
            let is_readable = |lease| {
                let keys = LeaseView::new(&state, lease).keys();
                keys.is_ok_and(|mut keys| keys.all(|key| key.is_ok_and(may_read)))
            };
            all.retain(|it| is_own(it.lease) || is_readable(it.lease));
            all
        });
        *leases = visible.await.unwrap_or_default();
        match auth.rules() {
            // The error must not name a hidden key.
            Rules::Etcd if leases.len() < count => auth.check(Need::Read(Keys::ALL)),
            Rules::Etcd | Rules::Native => Ok(()),
        }
    }

    /// Reads a lease linearizably. Returns the store's revision and, if the lease exists, its keys, or none unless `with_keys`.
    ///
    /// # Errors
    /// The principal may not read one of the keys, there is no memory for them, or there is no leader.
    pub async fn lease(
        &self,
        ctx: &RequestContext,
        lease: LeaseId,
        with_keys: bool,
        timeout: Duration,
    ) -> Result<(Revision, Option<(Vec<Bytes>, Charge)>), Fault> {
        self.pace_read(ctx, Operation::Lease, timeout).await?;
        let listing = if with_keys { Listing::LeaseKeys(lease) } else { Listing::Lease(lease) };
        let (Listed::Lease { revision, keys }, memory) = self.list(ctx, listing, timeout).await?
        else {
            return Err(UnexpectedResponse.into());
        };
        Ok((revision, keys.map(|keys| (keys, memory))))
    }

    /// Reads the store's revision and the sorted ids of all leases linearizably. Authorize a client before disclosing them.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn lease_ids(&self, timeout: Duration) -> Result<(Revision, Vec<LeaseId>), Fault> {
        let Listed::LeaseIds { revision, ids } =
            self.list_internal(Listing::LeaseIds, timeout).await?
        else {
            return Err(UnexpectedResponse.into());
        };
        Ok((revision, ids))
    }

    async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let result = spawn_blocking(read).await;
        result.map_err(|_cancelled| Fault::ShuttingDown { node: self.local.node() })?
    }

    /// Returns the first `limit` keys of each lease from the local state, without those that the principal may not read.
    ///
    /// # Errors
    /// `Storage`, or the node is stopping.
    pub async fn sample_lease_keys(
        &self,
        ctx: &RequestContext,
        leases: Vec<LeaseId>,
        limit: usize,
    ) -> Result<Vec<Vec<Bytes>>, Fault> {
        let (state, auth) = (self.state.clone(), self.auth_of(ctx));
        let sample = move |lease| {
            let mut keys = state.first_keys_of_lease(lease, limit)?;
            keys.retain(|key| auth.permits(Need::Read(Keys::One(key))));
            Ok(keys)
        };
        self.read_blocking(move || leases.into_iter().map(sample).collect()).await
    }
}

impl Renewer for (StateReader, AuthContext) {
    fn keys(&self, lease: LeaseId) -> Result<impl Iterator<Item = Result<Bytes, Fault>>, Fault> {
        LeaseView::new(&self.0, lease).keys()
    }

    fn may_write(&self, keys: Keys<'_>) -> bool {
        self.1.permits(Need::Write(keys))
    }

    fn check_write(&self, key: &[u8]) -> Result<(), Fault> {
        let mut result = self.1.check(Need::Write(Keys::One(key)));
        // The user has named only the lease, and may have no right to know its keys.
        if let Err(Fault::Denied { reason, .. }) = &mut result
            && !self.1.permits(Need::Read(Keys::One(key)))
        {
            *reason = "renewing a lease needs permission to write all its keys".to_owned();
        }
        result
    }
}
