//! [`Keyspace`]: the reads and writes of single keys.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{KeyValue, LeaseId, Revision};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{AsKey, Codec, Json, Key};
use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::session::Session;
use crate::error::{Error, Result};
use crate::kv::consistency::Consistency;
use crate::kv::keys::IntoBytes;
use crate::kv::operation::{Conditional, Deleted, Lifetime};
use crate::kv::optimistic::Retries;

/// A map from keys of type `K` to values of type `V`, under a prefix. Created by [`Client::keyspace`]; cheap to clone.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Limits {
///     requests: u32,
/// }
///
/// let limits = kv.keyspace::<String, Limits>("limits/");
/// limits.put("api", &Limits { requests: 100 }).await?;
/// let found = limits.get("api").await?.ok_or("it was put")?;
/// assert_eq!(found.value.requests, 100);
///
/// // Only if it has not changed in the meantime.
/// let doubled = Limits { requests: 2 * found.value.requests };
/// limits.replace(&found, &doubled).await?.applied()?;
/// assert!(!limits.create("api", &doubled).await?.is_applied(), "there is one");
///
/// limits.delete("api").await?;
/// # Ok(()) });
/// ```
///
/// Options belong to the handle: [`with_lease`](Self::with_lease), [`with_ttl`](Self::with_ttl),
/// [`fenced_by`](Self::fenced_by) and [`with_timeout`](Self::with_timeout) each return a new one, to use for one call or to
/// keep. To change several values atomically, see [`TypedAttempt`](super::TypedAttempt).
pub struct Keyspace<K, V> {
    pub(super) client: Client,
    pub(super) prefix: Bytes,
    pub(super) codec: Arc<dyn Codec<V>>,
    /// The expiry of every key that is written; `None` leaves it to the call.
    pub(super) lifetime: Option<Lifetime>,
    pub(super) fence: Option<Fence>,
    pub(super) keeps_unknown: bool,
    pub(super) of: PhantomData<fn() -> K>,
}

/// A value with its key and revision.
///
/// [Example](Keyspace)
#[derive(Clone)]
pub struct Versioned<K, V> {
    /// The key.
    pub key: K,
    /// The value.
    pub value: V,
    /// The revision that stored it, which [`replace`](Keyspace::replace) checks.
    pub revision: Revision,
    /// It saves `replace` a read. A cache omits it, which would double its memory.
    pub(super) stored: Option<Stored>,
}

/// The parts of a stored key that a rewrite must know.
#[derive(Clone)]
pub(super) struct Stored {
    value: Bytes,
    lease: LeaseId,
}

impl From<&KeyValue> for Stored {
    fn from(found: &KeyValue) -> Self {
        Self { value: found.value.clone(), lease: found.lease }
    }
}

impl Client {
    /// Returns the keyspace under `prefix`, with values in [JSON](Json). [Example](Keyspace)
    #[doc(alias = "typed")]
    pub fn keyspace<K: Key, V: Serialize + DeserializeOwned>(
        &self,
        prefix: impl IntoBytes,
    ) -> Keyspace<K, V> {
        self.keyspace_with(prefix, Json)
    }

    /// Returns the keyspace under `prefix`, with values that `codec` encodes. [Example](super::Text)
    pub fn keyspace_with<K: Key, V>(
        &self,
        prefix: impl IntoBytes,
        codec: impl Codec<V>,
    ) -> Keyspace<K, V> {
        Keyspace {
            client: self.clone(),
            prefix: prefix.into_bytes(),
            codec: Arc::new(codec),
            lifetime: None,
            fence: None,
            keeps_unknown: true,
            of: PhantomData,
        }
    }
}

impl<K: Key, V: 'static> Keyspace<K, V> {
    /// Reads a value. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key holds something else; or any read error.
    pub async fn get(&self, key: impl AsKey<K>) -> Result<Option<Versioned<K, V>>> {
        let found = self.client.get(self.key(key)).await?;
        found.map(|found| self.decode(&found)).transpose()
    }

    /// Stores a value, replacing any existing one. Returns the revision. To change a part of a value, use
    /// [`update`](Self::update), which loses neither a concurrent write nor a field of a newer program. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn put(&self, key: impl AsKey<K>, value: &V) -> Result<Revision> {
        let (key, bytes) = self.encode(key, value)?;
        Ok(self.put_bytes(&self.client, key, bytes).await?.revision)
    }

    /// Stores a value if the key does not exist. Returns the revision. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn create(&self, key: impl AsKey<K>, value: &V) -> Result<Conditional<Revision>> {
        let (key, bytes) = self.encode(key, value)?;
        let created = self.put_bytes(&self.client, key, bytes).if_absent().await?;
        Ok(created.map(|written| written.revision))
    }

    /// Replaces a value that was read before, if it has not changed since then. Returns the revision. Like
    /// [`update`](Self::update), it keeps the key's lease and unknown fields. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if unknown fields cannot be kept; or any write error.
    pub async fn replace(&self, old: &Versioned<K, V>, new: &V) -> Result<Conditional<Revision>> {
        let (client, key) = (self.client.start_call(), self.key(&old.key));
        let stored = match old.stored.clone() {
            Some(stored) => stored,
            None => {
                let read = client.get(&key).consistency(Consistency::Linearizable);
                let read = read.with_revision().await?;
                match read.found {
                    Some(found) if found.mod_revision == old.revision => Stored::from(&found),
                    current => {
                        return Ok(Conditional::Refused { revision: read.revision, current });
                    }
                }
            }
        };
        let bytes = self.encode_value(&key, new, Some(&stored.value))?;
        let put = self.put_bytes(&client, key, bytes).inheriting(stored.lease);
        Ok(put.if_revision(old.revision).await?.map(|written| written.revision))
    }

    /// Computes a new value from the current one. After a conflict, it pauses and starts over, within one
    /// [timeout](Self::with_timeout). The key keeps its lease, unless this handle sets one, and the value keeps
    /// [the fields that `V` does not know](Codec::rewrite).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let counters = kv.keyspace::<String, u64>("counter/");
    /// for _ in 0..3 {
    ///     counters.update("visits", |visits| visits.unwrap_or(0) + 1).await?;
    /// }
    /// assert!(counters.get("visits").await?.is_some_and(|visits| visits.value == 3));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// A retryable [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if there was a conflict every time;
    /// [`BadInput`](crate::ErrorKind::BadInput) if unknown fields cannot be kept; or any read or write error.
    pub async fn update(
        &self,
        key: impl AsKey<K>,
        mut next: impl FnMut(Option<V>) -> V + Send,
    ) -> Result<Versioned<K, V>> {
        self.try_update(key, move |old| Ok(next(old))).await
    }

    /// Like [`update`](Self::update), but `next` can fail with your own error type. Nothing is written then.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// type Error = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// let stock = kv.keyspace::<String, u32>("stock/");
    /// let sold = stock.try_update("nails", |count| {
    ///     count.unwrap_or(0).checked_sub(1).ok_or(Error::from("sold out"))
    /// });
    /// assert!(sold.await.is_err_and(|error| error.to_string() == "sold out"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The error that `next` returns, or any error of [`update`](Self::update).
    pub async fn try_update<E: From<Error>>(
        &self,
        key: impl AsKey<K>,
        mut next: impl FnMut(Option<V>) -> Result<V, E> + Send,
    ) -> Result<Versioned<K, V>, E> {
        let full = self.key(key);
        let (key, mut retries) = (self.decode_key(&full)?, Retries::start(&self.client));
        loop {
            let found = retries.client().get(&full).consistency(Consistency::Linearizable).await?;
            let stored = found.as_ref().map(|found| &found.value);
            let value = next(stored.map(|it| self.decode_value(&full, it)).transpose()?)?;
            let bytes = self.encode_value(&full, &value, stored)?;
            let put = self.put_bytes(retries.client(), full.clone(), bytes);
            let put = match &found {
                Some(found) => put.replacing(found),
                None => put.if_absent(),
            };
            retries.before_write()?;
            if let Conditional::Applied(written) = put.await? {
                return Ok(Versioned { key, value, revision: written.revision, stored: None });
            }
            retries.after_conflict().await?;
        }
    }

    /// Deletes a value. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn delete(&self, key: impl AsKey<K>) -> Result<Deleted> {
        self.delete_key(self.key(key)).await
    }

    /// Deletes a value that was read before, if it has not changed since then. Returns the revision.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let stock = kv.keyspace::<String, u32>("stock/");
    /// let sold_out = stock.update("nails", |_count| 0).await?;
    /// stock.put("nails", &500).await?; // A concurrent write.
    /// assert!(!stock.delete_if_unchanged(&sold_out).await?.is_applied());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn delete_if_unchanged(
        &self,
        old: &Versioned<K, V>,
    ) -> Result<Conditional<Revision>> {
        let deleted = self.delete_key(self.key(&old.key)).if_revision(old.revision).await?;
        Ok(deleted.map(|deleted| deleted.revision))
    }

    /// [Registers](Session::register) a value for as long as `session` lasts. The options of this handle do not apply.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let ports = kv.keyspace::<String, u16>("ports/");
    /// let session = kv.session(std::time::Duration::from_secs(10)).await?;
    /// ports.register(&session, "web-7", &8080).await?;
    /// assert_eq!(ports.list().count().await?, 1);
    /// ports.unregister(&session, "web-7").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// As [`Session::register`]; [`BadInput`](crate::ErrorKind::BadInput) if the key is outside the session's scope.
    pub async fn register(&self, session: &Session, key: impl AsKey<K>, value: &V) -> Result<()> {
        let (key, bytes) = self.encode(key, value)?;
        session.register(self.rescope(&key, session.client(), "session")?, bytes).await
    }

    /// Ends a [registration](Self::register). [Example](Self::register)
    ///
    /// # Errors
    /// As [`register`](Self::register).
    pub async fn unregister(&self, session: &Session, key: impl AsKey<K>) -> Result<()> {
        session.unregister(self.rescope(&self.key(key), session.client(), "session")?).await
    }
}

impl<K, V> Clone for Keyspace<K, V> {
    fn clone(&self) -> Self {
        let (client, prefix) = (self.client.clone(), self.prefix.clone());
        Self { client, prefix, codec: Arc::clone(&self.codec), fence: self.fence.clone(), ..*self }
    }
}

impl<K, V> fmt::Debug for Keyspace<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyspace").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Versioned<K, V> {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.value, self.revision) == (&other.key, &other.value, other.revision)
    }
}

impl<K: Eq, V: Eq> Eq for Versioned<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Versioned<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versioned")
            .field("key", &self.key)
            .field("value", &self.value)
            .field("revision", &self.revision)
            .finish()
    }
}
