//! [`TypedAttempt`]: typed reads and writes in a transaction.

use std::fmt;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Codec, Json, Typed, Versioned};
use crate::error::{Error, Result};
use crate::kv::keys::{IntoBytes, check_key, prefix};
use crate::kv::operation::Lifetime;
use crate::kv::stm::Attempt;

/// A keyspace within one run of [`Client::transact`](crate::Client::transact). Created by [`Attempt::typed`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let balances = kv.typed::<i64>("balance/");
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
/// Writes get the lease or the TTL of the [`Typed`] handle, and a write through a fenced handle fences the whole transaction.
/// The connection and the timeout are those of the transaction's client. If that client is [scoped](crate::Client::scoped),
/// calls on keys outside its scope fail with [`BadInput`](crate::ErrorKind::BadInput).
pub struct TypedAttempt<'a, T, C = Json> {
    attempt: &'a mut Attempt,
    keyspace: Typed<T, C>,
}

impl Attempt {
    /// Returns typed access to a keyspace in this run. A run can use any number of keyspaces. [Example](TypedAttempt)
    #[must_use]
    pub fn typed<T, C: Codec>(&mut self, keyspace: &Typed<T, C>) -> TypedAttempt<'_, T, C> {
        TypedAttempt { attempt: self, keyspace: keyspace.clone() }
    }
}

impl<T: Serialize + DeserializeOwned, C: Codec> TypedAttempt<'_, T, C> {
    /// Reads a value: the one that this run has written, or the one in the store when the run began. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key holds something else; or any read error.
    pub async fn get(&mut self, key: impl IntoBytes) -> Result<Option<T>> {
        let key = self.keyspace.key(key);
        check_key(&key)?;
        let found = self.attempt.get(self.rescope(&key)?).await?;
        found.map(|value| self.keyspace.decode_value(&key, &value)).transpose()
    }

    /// Reads all values, sorted by key, as they were when this run began; its own writes are not included.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let (orders, totals) = (kv.typed::<u32>("order/"), kv.typed::<u64>("total/"));
    /// orders.put("1", &30).await?;
    /// kv.transact(async |attempt| {
    ///     let mut total = 0;
    ///     for order in attempt.typed(&orders).list().await? {
    ///         total += u64::from(order.value);
    ///         attempt.typed(&orders).delete(order.key)?;
    ///     }
    ///     attempt.typed(&totals).put("today", &total)
    /// })
    /// .await?;
    /// assert!(orders.list().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if a key holds something else; or any read error.
    pub async fn list(&mut self) -> Result<Vec<Versioned<T>>> {
        let mut items = self.attempt.range(prefix(self.rescope(&self.keyspace.prefix)?)).await?;
        let scope = self.keyspace.client.scope();
        items.retain_mut(|item| {
            item.key = self.attempt.client.full_key(&item.key).slice(scope.len()..);
            // The key that equals a scope's prefix is outside that scope.
            !item.key.is_empty()
        });
        items.iter().map(|item| self.keyspace.decode(item)).collect()
    }

    /// Stores a value if the run succeeds. Unless the handle sets a lease or a TTL, a key that this run has read keeps its
    /// lease, and any other key is detached. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key is invalid, or the codec rejects the value.
    pub fn put(&mut self, key: impl IntoBytes, value: &T) -> Result<()> {
        let (key, value) = self.keyspace.encode(key, value)?;
        let key = self.prepare_write(&key)?;
        self.attempt.put_with(key, value, self.keyspace.lifetime.unwrap_or(Lifetime::Kept));
        Ok(())
    }

    /// Deletes a value if the run succeeds. [Example](Self::list)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key is invalid.
    pub fn delete(&mut self, key: impl IntoBytes) -> Result<()> {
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
        let (full, scope) = (self.keyspace.client.full_key(key), self.attempt.client.scope());
        if full.starts_with(scope) {
            return Ok(full.slice(scope.len()..));
        }
        let (key, scope) = (full.escape_ascii(), scope.escape_ascii());
        Err(Error::bad_input(
            format!("{key} is outside the transaction's scope, {scope}"),
            "start the transaction on a client whose scope contains the keyspace",
        ))
    }
}

impl<T, C> fmt::Debug for TypedAttempt<'_, T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedAttempt").field("keyspace", &self.keyspace).finish_non_exhaustive()
    }
}
