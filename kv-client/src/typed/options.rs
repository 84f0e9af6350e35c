//! The options of a [`Keyspace`] handle: a lease or a TTL, a fence, and a timeout.

use std::time::Duration;

use bytes::Bytes;

use super::Keyspace;
use crate::client::Client;
use crate::coordination::guard::LockGuard;
use crate::coordination::lease::Lease;
use crate::kv::operation::{Delete, Lifetime, Put};

impl<K, V> Keyspace<K, V> {
    /// Returns a handle that attaches every key it writes to this lease. The handle does not keep the lease alive. Of this
    /// option and [`with_ttl`](Self::with_ttl), the last one wins.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let ports = kv.keyspace::<String, u16>("port/");
    /// let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
    /// ports.with_lease(&alive).put("worker-7", &8080).await?;
    /// alive.revoke().await?;
    /// assert!(ports.get("worker-7").await?.is_none());
    /// # Ok(()) });
    /// ```
    #[must_use]
    #[doc(alias = "lease")]
    pub fn with_lease(&self, lease: &Lease) -> Self {
        Self { lifetime: Some(Lifetime::Lease(lease.id())), ..self.clone() }
    }

    /// Returns a handle whose keys expire `ttl` after it last wrote them, as with [`Put::ttl`].
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// let failures = kv.keyspace::<String, u32>("failed-logins/").with_ttl(Duration::from_secs(600));
    /// failures.with_timeout(Duration::from_secs(20)).update("root", |count| count.unwrap_or(0) + 1).await?;
    /// # Ok(()) });
    /// ```
    #[must_use]
    #[doc(alias("ttl", "expire"))]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        Self { lifetime: Some(Lifetime::Ttl(ttl)), ..self.clone() }
    }

    /// Returns a handle whose calls have this timeout, retries included, instead of the client's. [Example](Self::with_ttl)
    #[must_use]
    #[doc(alias = "timeout")]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { client: self.client.with_timeout(timeout), ..self.clone() }
    }

    /// Returns a handle that writes and deletes only while this lock is held, and otherwise fails with
    /// [`LockLost`](crate::ErrorKind::LockLost). Reads are not fenced. After several calls, all of the locks must be held.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("billing").acquire().await?;
    /// let totals = kv.keyspace::<String, u64>("total/").fenced_by(&guard);
    /// totals.put("today", &120).await?;
    ///
    /// guard.release().await?;
    /// let error = totals.delete("today").await.expect_err("the lock was released");
    /// assert_eq!(error.kind(), kv_client::ErrorKind::LockLost);
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn fenced_by(&self, guard: &LockGuard) -> Self {
        let mut fenced = self.clone();
        guard.to_fence().add_to(&mut fenced.fence);
        fenced
    }

    /// Returns a handle whose read-modify-writes store exactly what `V` encodes. Use it to remove a field from the stored values,
    /// once no program needs it any more.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Account {}
    ///
    /// kv.put("accounts/ci", r#"{"fax":"none"}"#).await?;
    /// let accounts = kv.keyspace::<String, Account>("accounts/").discarding_unknown();
    /// accounts.update("ci", Option::unwrap_or_default).await?;
    /// assert!(kv.get("accounts/ci").await?.is_some_and(|found| found.value == "{}"));
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn discarding_unknown(&self) -> Self {
        Self { keeps_unknown: false, ..self.clone() }
    }

    /// Returns a put with this handle's options, and the deadline of `client`.
    pub(super) fn put_bytes(&self, client: &Client, key: Bytes, value: Bytes) -> Put {
        let mut put = client.put(key, value);
        put.lifetime = self.lifetime.unwrap_or(Lifetime::Never);
        put.fence.clone_from(&self.fence);
        put
    }

    /// Returns a delete with this handle's options.
    pub(super) fn delete_key(&self, key: Bytes) -> Delete {
        let mut delete = self.client.delete(key);
        delete.fence.clone_from(&self.fence);
        delete
    }
}
