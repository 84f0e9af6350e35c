//! Writing a value, with or without a condition.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::{
    Condition, Growing, KeyValue, LeaseId, Response, Revision, TransactionOperation, Update,
    WriteOperation, ttl::Ttls,
};

use super::Conditional;
use super::single::SingleWrite;
use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::guard::LockGuard;
use crate::coordination::lease::Lease;
use crate::error::{Effect, Error, Result, mismatch};
use crate::kv::keys::{IntoBytes, check_key, check_value};
use crate::kv::ttl::checked_ms;

/// The result of a write.
///
/// [Example](Put::previous)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// The revision of this write.
    pub revision: Revision,
    /// The previous key and value, if the key existed and [`previous`](Put::previous) was set.
    pub previous: Option<KeyValue>,
}

/// Stores a value when awaited. Created by [`Client::put`].
///
/// When it returns, the value is on disk on a majority of the nodes. If the future is dropped after it was first polled, the
/// write may or may not take effect.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
///
/// let written = kv.put("key-01", "content 01").timeout(Duration::from_secs(1)).await?;
/// assert!(written.previous.is_none(), "it was not requested");
/// # Ok(()) });
/// ```
#[must_use = "nothing is written until it is awaited"]
#[derive(Clone, Debug)]
pub struct Put {
    client: Client,
    key: Bytes,
    value: Bytes,
    /// True if the key keeps its value; `value` is then empty.
    keep_value: bool,
    return_previous: bool,
    timeout: Option<Duration>,
    pub(crate) lifetime: Lifetime,
    pub(crate) fence: Option<Fence>,
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lifetime {
    Never,
    /// With its current lease.
    Kept,
    /// With this lease.
    Lease(LeaseId),
    /// With a lease of its own.
    Ttl(Duration),
}

impl Put {
    pub(crate) fn new(client: Client, key: Bytes, value: Bytes) -> Self {
        Self {
            client,
            key,
            value,
            keep_value: false,
            return_previous: false,
            timeout: None,
            lifetime: Lifetime::Never,
            fence: None,
        }
    }

    /// Creates a put that only attaches an existing key to another lease.
    pub(crate) fn attach(client: Client, key: Bytes, lease: LeaseId) -> ConditionalPut {
        let put = Self { keep_value: true, ..Self::new(client, key, Bytes::new()) };
        ConditionalPut { put: put.lease_id(lease), condition: Condition::Always }
    }

    /// Expires the key after `ttl`, at least 500 ms, unless it is written again first.
    ///
    /// The key gets a new lease as part of the same write. That ends when its last key is deleted or written again.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    /// use futures::StreamExt as _;
    /// use kv_client::{WatchEvent, only};
    ///
    /// let written = kv.put("online/7", "yes").ttl(Duration::from_millis(500)).await?;
    /// let mut later = kv.watch(only("online/7")).from_revision(written.revision + 1).await?;
    /// let Some(WatchEvent::Changes { changes, .. }) = later.next().await.transpose()? else {
    ///     return Err("it has expired".into());
    /// };
    /// assert!(changes[0].now.is_none());
    /// # Ok(()) });
    /// ```
    #[doc(alias("expire", "setex"))]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lifetime = Lifetime::Ttl(ttl);
        self
    }

    /// Attaches the key to this lease: it is deleted when the lease expires or is revoked.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
    /// kv.put("worker/7", "here").lease(&alive).await?;
    /// alive.revoke().await?;
    /// assert!(kv.get("worker/7").await?.is_none());
    /// # Ok(()) });
    /// ```
    pub fn lease(self, lease: &Lease) -> Self {
        self.lease_id(lease.id())
    }

    /// Attaches the key to the lease with this id. [Example](crate::transaction::Operation::lease)
    pub const fn lease_id(mut self, id: LeaseId) -> Self {
        self.lifetime = Lifetime::Lease(id);
        self
    }

    /// Replaces a value that was read before, if it has not changed since then. The key keeps its lease, unless this put
    /// sets one.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("mode", "on").await?;
    /// let found = kv.get("mode").await?.ok_or("it was written just now")?;
    /// assert!(kv.put("mode", "off").replacing(&found).await?.is_applied());
    /// assert!(!kv.put("mode", "auto").replacing(&found).await?.is_applied());
    /// # Ok(()) });
    /// ```
    pub fn replacing(self, found: &KeyValue) -> ConditionalPut {
        self.inheriting(found.lease).if_revision(found.mod_revision)
    }

    /// Attaches the key to the lease that it was read with, unless this put sets one.
    pub(crate) fn inheriting(self, lease: LeaseId) -> Self {
        let is_unset = matches!(self.lifetime, Lifetime::Never | Lifetime::Kept);
        if is_unset && lease != LeaseId::NONE { self.lease_id(lease) } else { self }
    }

    /// Keeps the key attached to its lease, if any; a put detaches it otherwise. Of [`ttl`](Self::ttl),
    /// [`lease`](Self::lease) and this option, the last one wins. Cannot be combined with
    /// [`fenced_by`](Self::fenced_by).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// # kv.cluster().finish_upgrade().await?;
    /// let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
    /// kv.put("worker/7", "idle").lease(&alive).await?;
    /// kv.put("worker/7", "busy").keep_lease().await?;
    /// let worker = kv.get("worker/7").await?.ok_or("it was written just now")?;
    /// assert_eq!((worker.lease, &*worker.value), (alive.id(), &b"busy"[..]));
    /// # Ok(()) });
    /// ```
    pub fn keep_lease(mut self) -> Self {
        self.lifetime = Lifetime::Kept;
        self
    }

    /// Writes only if this lock is still held, and otherwise fails with [`LockLost`](crate::ErrorKind::LockLost). The
    /// store checks this as it applies the write, so a former holder cannot overwrite the work of its successor.
    ///
    /// After several calls, all of the locks must be held.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::ErrorKind;
    ///
    /// let guard = kv.lock("nightly").acquire().await?;
    /// kv.put("report", "begun").fenced_by(&guard).await?;
    ///
    /// // This is what happens to a holder that was suspended for too long.
    /// for lease in kv.leases().await? {
    ///     kv.revoke_lease(lease.lease).await?;
    /// }
    /// let error = kv.put("report", "done").fenced_by(&guard).await.expect_err("the lock is lost");
    /// assert_eq!(error.kind(), ErrorKind::LockLost);
    /// # Ok(()) });
    /// ```
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        guard.to_fence().add_to(&mut self.fence);
        self
    }

    /// Also returns the previous value.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("mode", "on").await?;
    /// let written = kv.put("mode", "off").previous().await?;
    /// assert!(written.previous.is_some_and(|before| before.value == "on"));
    /// # Ok(()) });
    /// ```
    pub fn previous(mut self) -> Self {
        self.return_previous = true;
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Writes only if the key does not exist.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let first = kv.put("job/1", "mine").if_absent().await?;
    /// let second = kv.put("job/1", "mine").if_absent().await?;
    /// assert!(first.is_applied() && !second.is_applied());
    /// # Ok(()) });
    /// ```
    #[doc(alias("setnx", "create"))]
    pub fn if_absent(self) -> ConditionalPut {
        ConditionalPut { put: self, condition: Condition::Absent }
    }

    /// Writes only if the key's `mod_revision` is `revision`, that is, if it has not changed since then.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let seen = kv.put("counter", "1").await?;
    /// kv.put("counter", "2").await?; // A concurrent write.
    /// assert!(!kv.put("counter", "2").if_revision(seen.revision).await?.is_applied());
    /// # Ok(()) });
    /// ```
    #[doc(alias("cas", "compare_and_swap"))]
    pub fn if_revision(self, revision: Revision) -> ConditionalPut {
        ConditionalPut { put: self, condition: Condition::Revision(revision) }
    }

    /// Writes only if the current value is `expected`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("mode", "on").await?;
    /// assert!(kv.put("mode", "off").if_value("on").await?.is_applied());
    /// # Ok(()) });
    /// ```
    pub fn if_value(self, expected: impl IntoBytes) -> ConditionalPut {
        ConditionalPut { put: self, condition: Condition::Value(expected.into_bytes()) }
    }

    async fn run(mut self, condition: Condition) -> Result<Response> {
        check_key(&self.key)?;
        check_value(&self.value)?;
        let is_update = self.keep_value || matches!(self.lifetime, Lifetime::Kept);
        if is_update && self.fence.is_some() {
            return Err(Error::bad_input(
                "a write that keeps the value or the lease of a key cannot be fenced",
                "read the key, and write both in a fenced transaction",
            ));
        }
        if is_update || self.fence.is_some() || !matches!(self.lifetime, Lifetime::Never) {
            self.client = self.client.start_call_within(self.timeout);
            let (lease, ttls) = match self.lifetime {
                Lifetime::Never | Lifetime::Kept => (LeaseId::NONE, Ttls::default()),
                Lifetime::Lease(id) => (id, Ttls::default()),
                Lifetime::Ttl(ttl) => {
                    (LeaseId::NONE, Ttls(vec![(self.key.clone(), checked_ms(ttl)?)]))
                }
            };
            // An update is cheaper than a transaction, but cannot be fenced.
            return match is_update || !ttls.is_empty() && self.fence.is_none() {
                true => self.run_as_update(condition, lease, ttls).await,
                false => self.run_as_transaction(condition, lease, ttls).await,
            };
        }
        let operation = WriteOperation::Put {
            key: self.key,
            value: self.value,
            condition,
            return_previous: self.return_previous,
        };
        self.client.write(operation, self.timeout).await
    }

    async fn run_as_update(
        self,
        condition: Condition,
        lease: LeaseId,
        ttls: Ttls,
    ) -> Result<Response> {
        let update = Update {
            lease,
            key: self.key,
            value: self.value,
            condition,
            return_previous: self.return_previous,
            keep_value: self.keep_value,
            keep_lease: matches!(self.lifetime, Lifetime::Kept),
        };
        self.client.write_with_ttls(WriteOperation::Update(Growing(update)), ttls, None).await
    }

    /// Performs the write as a transaction, and converts the response to that of a plain put.
    async fn run_as_transaction(
        self,
        condition: Condition,
        lease: LeaseId,
        ttls: Ttls,
    ) -> Result<Response> {
        let Self { client, key, value, return_previous, fence, .. } = self;
        let put = TransactionOperation::Put { key: key.clone(), value, lease, return_previous };
        SingleWrite::new(put).when(key, condition).commit(&client, ttls, fence.as_ref()).await
    }
}

impl IntoFuture for Put {
    type Output = Result<Written>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let response = self.run(Condition::Always).await?;
            if let Response::Written { revision, previous } = response {
                Ok(Written { revision, previous })
            } else {
                Err(mismatch(Effect::Unknown))
            }
        })
    }
}

/// Stores a value, if a condition holds, when awaited. Created by [`Put::if_absent`], [`Put::if_revision`]
/// and [`Put::if_value`], and by [`Client::attach`], whose condition is that the key exists.
///
/// The condition is checked and the value written atomically. Dropping the future has the same effect as for [`Put`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::Conditional;
///
/// kv.put("mode", "on").await?;
/// let guard = kv.lock("mode").acquire().await?;
/// let put = kv
///     .put("mode", "off")
///     .if_value("on")
///     .ttl(Duration::from_secs(60))
///     .fenced_by(&guard)
///     .previous()
///     .timeout(Duration::from_secs(1));
/// let Conditional::Applied(written) = put.await? else { return Err("it was on".into()) };
/// assert!(written.previous.is_some_and(|before| before.value == "on"));
/// # Ok(()) });
/// ```
#[must_use = "nothing is written until it is awaited"]
#[derive(Clone, Debug)]
pub struct ConditionalPut {
    put: Put,
    condition: Condition,
}

impl ConditionalPut {
    /// Like [`Put::ttl`]. [Example](Self)
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.put = self.put.ttl(ttl);
        self
    }

    /// Like [`Put::lease`]. [Example](Put::lease)
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.put = self.put.lease(lease);
        self
    }

    /// Like [`Put::keep_lease`].
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// use std::time::Duration;
    ///
    /// kv.put("session/7", "new").ttl(Duration::from_secs(600)).await?;
    /// assert!(kv.put("session/7", "signed in").if_value("new").keep_lease().await?.is_applied());
    /// assert!(kv.get("session/7").await?.is_some_and(|session| session.lease != kv_client::LeaseId::NONE));
    /// # Ok(()) });
    /// ```
    pub fn keep_lease(mut self) -> Self {
        self.put = self.put.keep_lease();
        self
    }

    /// Like [`Put::fenced_by`]. [Example](Self)
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        self.put = self.put.fenced_by(guard);
        self
    }

    /// Also returns the previous value. [Example](Self)
    pub fn previous(mut self) -> Self {
        self.put = self.put.previous();
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.put = self.put.timeout(timeout);
        self
    }
}

impl IntoFuture for ConditionalPut {
    type Output = Result<Conditional<Written>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.put.run(self.condition).await? {
                Response::Written { revision, previous } => {
                    Ok(Conditional::Applied(Written { revision, previous }))
                }
                Response::Refused { revision, current } => {
                    Ok(Conditional::Refused { revision, current })
                }
                _ => Err(mismatch(Effect::Unknown)),
            }
        })
    }
}
