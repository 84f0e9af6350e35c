//! Deleting a key, with or without a condition, or a range of keys.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::{
    Condition, KeyRange, KeyValue, Response, Revision, TransactionOperation, WriteOperation,
    ttl::Ttls,
};

use super::Conditional;
use super::single::SingleWrite;
use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::guard::LockGuard;
use crate::error::{Effect, Error, Result, mismatch};
use crate::kv::keys::{IntoBytes, check_key};

/// Keys per request of [`DeleteRange::in_batches`]; within the server's limits even for the longest keys.
const BATCH_KEYS: u64 = 10_000;

/// The result of a delete.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// kv.put("job/1", "done").await?;
/// let deleted = kv.delete("job/1").previous().await?;
/// assert_eq!(deleted.count, 1);
/// assert!(deleted.previous.is_some_and(|before| before.value == "done"));
///
/// // It is not an error if the key does not exist.
/// let again = kv.delete("job/1").await?;
/// assert_eq!((again.count, again.revision), (0, deleted.revision));
/// # Ok(()) });
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// The revision of this write; if nothing was deleted, the current revision of the store.
    pub revision: Revision,
    /// The number of keys deleted.
    pub count: u64,
    /// The previous key and value, if the key existed and [`previous`](Delete::previous) was set.
    pub previous: Option<KeyValue>,
}

/// The target of a delete: a key, or a range from [`prefix`](crate::prefix), [`between`](crate::between),
/// [`starting_at`](crate::starting_at) or [`all`](crate::all).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Client, Deleted, Result, operation::DeleteTarget, prefix};
///
/// /// Deletes a key or range, and prints the number of keys.
/// async fn forget<T>(kv: &Client, target: T) -> Result<()>
/// where
///     T: DeleteTarget<Operation: IntoFuture<Output = Result<Deleted>>>,
/// {
///     let deleted = target.delete_with(kv.clone()).await?;
///     println!("deleted {} keys", deleted.count);
///     Ok(())
/// }
///
/// forget(&kv, "job/1").await?;
/// forget(&kv, prefix("job/")).await?;
/// # Ok(()) });
/// ```
pub trait DeleteTarget {
    /// The operation that deletes it. [Example](Self)
    type Operation;

    /// Creates the operation. [Example](Self)
    fn delete_with(self, client: Client) -> Self::Operation;
}

impl<K: IntoBytes> DeleteTarget for K {
    type Operation = Delete;

    fn delete_with(self, client: Client) -> Delete {
        Delete {
            client,
            key: self.into_bytes(),
            return_previous: false,
            fence: None,
            timeout: None,
        }
    }
}

impl DeleteTarget for KeyRange {
    type Operation = DeleteRange;

    fn delete_with(self, client: Client) -> DeleteRange {
        DeleteRange { client, range: self, fence: None, timeout: None }
    }
}

/// Deletes a key when awaited. Created by [`Client::delete`].
///
/// When it returns, the deletion is on disk on a majority of the nodes. If the future is dropped after it was first polled, the
/// deletion may or may not take effect.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
///
/// kv.put("job/1", "done").await?;
/// let deleted = kv.delete("job/1").previous().timeout(Duration::from_secs(1)).await?;
/// assert!(deleted.previous.is_some_and(|before| before.value == "done"));
/// # Ok(()) });
/// ```
#[must_use = "nothing is deleted until it is awaited"]
#[derive(Clone, Debug)]
pub struct Delete {
    client: Client,
    key: Bytes,
    return_previous: bool,
    pub(crate) fence: Option<Fence>,
    timeout: Option<Duration>,
}

impl Delete {
    /// Also returns the previous value. [Example](Self)
    pub fn previous(mut self) -> Self {
        self.return_previous = true;
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Deletes the key only if this lock is still held, and otherwise fails with [`LockLost`](crate::ErrorKind::LockLost). The
    /// store checks the lock as it applies the delete, so a former holder cannot remove the work of its successor.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("job/1", "done").await?;
    /// let guard = kv.lock("cleanup").acquire().await?;
    /// assert_eq!(kv.delete("job/1").fenced_by(&guard).await?.count, 1);
    /// # Ok(()) });
    /// ```
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        guard.to_fence().add_to(&mut self.fence);
        self
    }

    /// Deletes the key only if its `mod_revision` is `revision`, that is, if it has not changed since then.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let seen = kv.put("job/1", "done").await?;
    /// kv.put("job/1", "once more").await?; // A concurrent write.
    /// assert!(!kv.delete("job/1").if_revision(seen.revision).await?.is_applied());
    /// # Ok(()) });
    /// ```
    pub fn if_revision(self, revision: Revision) -> ConditionalDelete {
        ConditionalDelete { delete: self, condition: Condition::Revision(revision) }
    }

    /// Deletes the key only if its value is `expected`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("job/1", "done").await?;
    /// assert!(kv.delete("job/1").if_value("done").await?.is_applied());
    /// # Ok(()) });
    /// ```
    pub fn if_value(self, expected: impl IntoBytes) -> ConditionalDelete {
        ConditionalDelete { delete: self, condition: Condition::Value(expected.into_bytes()) }
    }

    async fn run(self, condition: Condition) -> Result<Response> {
        let Self { client, key, return_previous, fence, timeout } = self;
        check_key(&key)?;
        if fence.is_some() {
            let delete = TransactionOperation::Delete { key: key.clone(), return_previous };
            let delete = SingleWrite::new(delete).when(key, condition);
            return delete
                .commit(&client.start_call_within(timeout), Ttls::default(), fence.as_ref())
                .await;
        }
        client.write(WriteOperation::Delete { key, condition, return_previous }, timeout).await
    }
}

impl IntoFuture for Delete {
    type Output = Result<Deleted>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let response = self.run(Condition::Always).await?;
            if let Response::Deleted { revision, count, previous } = response {
                Ok(Deleted { revision, count, previous })
            } else {
                Err(mismatch(Effect::Unknown))
            }
        })
    }
}

/// Deletes a key, if a condition holds, when awaited. Created by [`Delete::if_revision`] and [`Delete::if_value`]. Dropping the
/// future has the same effect as for [`Delete`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::Conditional;
///
/// kv.put("job/1", "done").await?;
/// let delete = kv.delete("job/1").if_value("done").previous().timeout(Duration::from_secs(1));
/// let Conditional::Applied(deleted) = delete.await? else { return Err("it was done".into()) };
/// assert!(deleted.previous.is_some());
/// # Ok(()) });
/// ```
#[must_use = "nothing is deleted until it is awaited"]
#[derive(Clone, Debug)]
pub struct ConditionalDelete {
    delete: Delete,
    condition: Condition,
}

impl ConditionalDelete {
    /// Like [`Delete::fenced_by`]. A lost lock is an error, whether or not the condition holds. [Example](Delete::fenced_by)
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        self.delete = self.delete.fenced_by(guard);
        self
    }

    /// Also returns the previous value. [Example](Self)
    pub fn previous(mut self) -> Self {
        self.delete = self.delete.previous();
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.delete = self.delete.timeout(timeout);
        self
    }
}

impl IntoFuture for ConditionalDelete {
    type Output = Result<Conditional<Deleted>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.delete.run(self.condition).await? {
                Response::Deleted { revision, count, previous } => {
                    Ok(Conditional::Applied(Deleted { revision, count, previous }))
                }
                Response::Refused { revision, current } => {
                    Ok(Conditional::Refused { revision, current })
                }
                _ => Err(mismatch(Effect::Unknown)),
            }
        })
    }
}

/// Deletes all keys of a range, in one revision, when awaited. Created by [`Client::delete`].
///
/// When it returns, the deletion is on disk on a majority of the nodes. If the future is dropped after it was first polled, the
/// deletion may or may not take effect. A range of more than 500,000 keys is rejected, because it would hold up all other
/// writes: delete it [in batches](Self::in_batches).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::prefix;
///
/// kv.put("tmp/1", "").await?;
/// kv.put("tmp/2", "").await?;
/// let deleted = kv.delete(prefix("tmp/")).timeout(Duration::from_secs(10)).await?;
/// assert_eq!(deleted.count, 2);
/// # Ok(()) });
/// ```
#[must_use = "nothing is deleted until it is awaited"]
#[derive(Clone, Debug)]
pub struct DeleteRange {
    client: Client,
    range: KeyRange,
    fence: Option<Fence>,
    timeout: Option<Duration>,
}

impl DeleteRange {
    /// Like [`Delete::fenced_by`]. With [`in_batches`](Self::in_batches), the lock is checked for each batch.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("tmp/1", "").await?;
    /// let guard = kv.lock("cleanup").acquire().await?;
    /// assert_eq!(kv.delete(kv_client::prefix("tmp/")).fenced_by(&guard).await?.count, 1);
    /// # Ok(()) });
    /// ```
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        guard.to_fence().add_to(&mut self.fence);
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Deletes a range of any size in key order, in one revision for each batch of keys. This is not atomic: a key that is
    /// written meanwhile may remain. The timeout applies to each request.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("tmp/1", "").await?;
    /// assert_eq!(kv.delete(kv_client::prefix("tmp/")).in_batches().await?.count, 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The first failure of a read or a delete. Earlier batches stay deleted, and calling it again is safe.
    pub async fn in_batches(mut self) -> Result<Deleted> {
        let mut count = 0;
        loop {
            match self.delete_batch().await {
                Ok((deleted, Some(next))) => {
                    count += deleted.count;
                    self.range.start = next;
                }
                Ok((last, None)) => return Ok(Deleted { count: count + last.count, ..last }),
                Err(error) if count == 0 => return Err(error),
                Err(error) => {
                    let message = format!("{error}, after {count} keys were deleted");
                    let hint = "repeat the delete to remove the rest";
                    return Err(Error::new(error.kind(), Effect::Unknown, message, hint));
                }
            }
        }
    }

    /// Deletes the first keys of the range. Also returns the key after them, if there is one.
    async fn delete_batch(&self) -> Result<(Deleted, Option<Bytes>)> {
        let mut read = self.client.range(self.range.clone()).keys_only().limit(BATCH_KEYS);
        if let Some(timeout) = self.timeout {
            read = read.timeout(timeout);
        }
        let page = read.await?;
        let next = page
            .items
            .last()
            .filter(|_| page.next.is_some())
            .and_then(|it| kv_types::only(&it.key).end);
        let mut batch = self.clone();
        batch.range.end = next.clone().or(batch.range.end);
        Ok((batch.await?, next))
    }
}

impl IntoFuture for DeleteRange {
    type Output = Result<Deleted>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self { client, range, fence, timeout } = self;
            let response = if fence.is_some() {
                let delete = SingleWrite::new(TransactionOperation::DeleteRange { range });
                delete
                    .commit(&client.start_call_within(timeout), Ttls::default(), fence.as_ref())
                    .await?
            } else {
                client.write(WriteOperation::DeleteRange { range }, timeout).await?
            };
            if let Response::Deleted { revision, count, previous } = response {
                Ok(Deleted { revision, count, previous })
            } else {
                Err(mismatch(Effect::Unknown))
            }
        })
    }
}
