//! [`TypedAttempt`]: typed reads and writes in a transaction.

use std::fmt;

use bytes::Bytes;

use super::{AsKey, Key, Keyspace, List};
use crate::error::Result;
use crate::kv::keys::check_key;
use crate::kv::operation::Lifetime;
use crate::kv::stm::Attempt;

/// A keyspace within one run of [`Client::transact`](crate::Client::transact). Created by [`Attempt::typed`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let balances = kv.keyspace::<String, i64>("balance/");
/// let guard = kv.lock("billing").acquire().await?;
/// kv.transact(async |attempt| {
///     let mut balances = attempt.fenced_by(&guard).typed(&balances);
///     let buyer = balances.get("buyer").await?.unwrap_or(0);
///     let seller = balances.get("seller").await?.unwrap_or(0);
///     balances.put("buyer", &(buyer - 30))?;
///     balances.put("seller", &(seller + 30))
/// })
/// .await?;
/// assert!(balances.get("seller").await?.is_some_and(|balance| balance.value == 30));
/// # Ok(()) });
/// ```
///
/// Writes get the lease or the TTL of the [`Keyspace`] handle, and a write through a fenced handle fences the whole transaction.
/// The connection and the timeout are those of the transaction's client. If that client is [scoped](crate::Client::scoped),
/// calls on keys outside its scope fail with [`BadInput`](crate::ErrorKind::BadInput).
pub struct TypedAttempt<'a, K, V> {
    attempt: &'a mut Attempt,
    keyspace: Keyspace<K, V>,
}

impl Attempt {
    /// Returns typed access to a keyspace in this run. A run can use any number of keyspaces. [Example](TypedAttempt)
    #[must_use]
    pub fn typed<K, V>(&mut self, keyspace: &Keyspace<K, V>) -> TypedAttempt<'_, K, V> {
        TypedAttempt { attempt: self, keyspace: keyspace.clone() }
    }
}

impl<K: Key, V: 'static> TypedAttempt<'_, K, V> {
    /// Reads a value: the one that this run has written, or the one in the store when the run began. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key holds something else; or any read error.
    pub async fn get(&mut self, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = self.keyspace.key(key);
        check_key(&key)?;
        let found = self.attempt.get(self.rescope(&key)?).await?;
        found.map(|value| self.keyspace.decode_value(&key, &value)).transpose()
    }

    /// Lists or counts the values as they were when this run began, with its own writes applied. Those have the revision 0.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let jobs = kv.keyspace::<u64, String>("jobs/");
    /// jobs.put(1, &"sweep".to_owned()).await?;
    /// let first = kv.transact(async |attempt| {
    ///     let mut jobs = attempt.typed(&jobs);
    ///     let Some(job) = jobs.list().limit(1).await?.pop() else { return Ok(None) };
    ///     jobs.delete(job.key)?;
    ///     Ok(Some(job.value))
    /// });
    /// assert_eq!(first.await?.as_deref(), Some("sweep"));
    /// # Ok(()) });
    /// ```
    ///
    /// If the transaction writes, each key that it has listed or counted is one of its 10,000 operations, so give a long list a
    /// [limit](List::limit). Writes beyond the last key within the limit are no conflict.
    pub fn list(&mut self) -> List<'_, K, V> {
        List::new(self.keyspace.clone(), Some(self.attempt))
    }

    /// Stores a value if the run succeeds. Unless the handle sets a lease or a TTL, a key that this run has read keeps its
    /// lease, and any other key is detached. A value that it has read keeps the fields that `V` does not know. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key is invalid, or the codec rejects the value.
    pub fn put(&mut self, key: impl AsKey<K>, value: &V) -> Result<()> {
        let own = self.keyspace.key(key);
        let key = self.prepare_write(&own)?;
        let value = self.keyspace.encode_value(&own, value, self.attempt.seen(&key))?;
        self.attempt.put_with(key, value, self.keyspace.lifetime.unwrap_or(Lifetime::Kept));
        Ok(())
    }

    /// Deletes a value if the run succeeds. [Example](Self::list)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key is invalid.
    pub fn delete(&mut self, key: impl AsKey<K>) -> Result<()> {
        let key = self.prepare_write(&self.keyspace.key(key))?;
        self.attempt.delete(key);
        Ok(())
    }

    /// Adds the handle's fence to the transaction, and returns the key in the transaction's scope.
    fn prepare_write(&mut self, key: &Bytes) -> Result<Bytes> {
        check_key(key)?;
        if let Some(fence) = &self.keyspace.fence {
            fence.add_to(&mut self.attempt.fence);
        }
        self.rescope(key)
    }

    /// Converts a key from the scope of the keyspace's client to that of the transaction's client.
    fn rescope(&self, key: &[u8]) -> Result<Bytes> {
        self.keyspace.rescope(key, &self.attempt.client, "transaction")
    }
}

impl<K, V> fmt::Debug for TypedAttempt<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedAttempt").field("keyspace", &self.keyspace).finish_non_exhaustive()
    }
}
