//! Typed keyspaces: values of your own types under a common prefix. Start at [`Typed`].
//!
//! Values are stored as JSON, or with another [`Codec`]. If a value cannot be decoded, that is an error which names its key.
//! A [`Cache`] keeps a local copy of a keyspace, and a [`TypedAttempt`] reads and writes one in a transaction.

mod attempt;
mod cache;
mod encoding;
mod finite;
mod options;
mod snapshot;
mod updater;

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use kv_types::{LeaseId, Revision};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::attempt::TypedAttempt;
pub use self::cache::Cache;
pub use self::snapshot::Snapshot;
use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::error::{Error, Result};
use crate::kv::consistency::Consistency;
use crate::kv::keys::{IntoBytes, prefix};
use crate::kv::operation::{Conditional, Deleted, Lifetime};
use crate::kv::optimistic::Retries;
use crate::kv::transaction::{OperationResult, get, key as key_of, put};
use crate::kv::watch::WatchEvent;

/// Encodes and decodes values.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::typed::Codec;
/// use serde::{Serialize, de::DeserializeOwned};
///
/// /// Indented JSON.
/// #[derive(Clone)]
/// struct Pretty;
///
/// impl Codec for Pretty {
///     fn encode<T: Serialize>(&self, value: &T) -> Result<Vec<u8>, String> {
///         serde_json::to_vec_pretty(value).map_err(|error| error.to_string())
///     }
///
///     fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String> {
///         serde_json::from_slice(bytes).map_err(|error| error.to_string())
///     }
/// }
///
/// let words = kv.typed_with::<Vec<String>, _>("words/", Pretty);
/// words.put("few", &vec!["one".to_owned()]).await?;
/// assert!(kv.get("words/few").await?.is_some_and(|found| found.value == "[\n  \"one\"\n]"));
/// # Ok(()) });
/// ```
pub trait Codec: Clone + Send + Sync + 'static {
    /// Encodes a value. [Example](Self)
    ///
    /// # Errors
    /// The reason why it cannot be encoded.
    fn encode<T: Serialize>(&self, value: &T) -> Result<Vec<u8>, String>;

    /// Decodes a value. [Example](Self)
    ///
    /// # Errors
    /// The reason why it cannot be decoded.
    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String>;
}

/// A codec that stores values as JSON. Numbers are read back exactly. JSON has no NaN or infinity, so those are rejected.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::typed::{Json, Typed};
///
/// let ages: Typed<u32, Json> = kv.typed("age/");
/// ages.put("Ada", &36).await?;
/// assert!(kv.get("age/Ada").await?.is_some_and(|found| found.value == "36"));
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Json;

impl Codec for Json {
    fn encode<T: Serialize>(&self, value: &T) -> Result<Vec<u8>, String> {
        let json = serde_json::to_vec(value).map_err(|error| error.to_string())?;
        if json.windows(4).any(|it| it == b"null") {
            value.serialize(finite::Check).map_err(|error| error.to_string())?;
        }
        Ok(json)
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

/// Values of one type under a prefix. Created by [`Client::typed`]; cheap to clone.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Limits {
///     requests: u32,
/// }
///
/// let limits = kv.typed::<Limits>("limits/");
/// limits.put("api", &Limits { requests: 100 }).await?;
/// let found = limits.get("api").await?.ok_or("it was put")?;
/// assert_eq!(found.value.requests, 100);
///
/// // Only if it has not changed in the meantime.
/// let doubled = Limits { requests: 2 * found.value.requests };
/// assert!(limits.replace(&found, &doubled).await?.is_some());
/// assert!(limits.create("api", &doubled).await?.is_none(), "there is one");
///
/// assert_eq!(limits.list().await?.len(), 1);
/// limits.delete("api").await?;
/// # Ok(()) });
/// ```
///
/// Options belong to the handle: [`with_lease`](Self::with_lease), [`with_ttl`](Self::with_ttl),
/// [`fenced_by`](Self::fenced_by) and [`with_timeout`](Self::with_timeout) each return a new one, to use for one call or to
/// keep. To change several values atomically, see [`TypedAttempt`].
pub struct Typed<T, C = Json> {
    client: Client,
    prefix: Bytes,
    codec: C,
    /// The expiry of every key that is written; `None` leaves it to the call.
    lifetime: Option<Lifetime>,
    fence: Option<Fence>,
    of: PhantomData<fn() -> T>,
}

/// A value with its key and revision.
///
/// [Example](Typed)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioned<T> {
    /// The key, without the prefix.
    pub key: Bytes,
    /// The value.
    pub value: T,
    /// The revision that stored it, which [`replace`](Typed::replace) checks.
    pub revision: Revision,
}

/// An event of a watched keyspace.
///
/// [Example](Typed::watch)
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TypedEvent<T> {
    /// The current state: at the beginning, and after changes were missed. It omits the values that cannot be decoded,
    /// which are reported just before it.
    All(Vec<Versioned<T>>),
    /// A value was stored.
    Put(Versioned<T>),
    /// A value was deleted.
    Deleted {
        /// The key, without the prefix.
        key: Bytes,
        /// The revision that deleted it.
        revision: Revision,
    },
}

impl<T, C: Clone> Clone for Typed<T, C> {
    fn clone(&self) -> Self {
        let (client, prefix, codec) =
            (self.client.clone(), self.prefix.clone(), self.codec.clone());
        Self { client, prefix, codec, fence: self.fence.clone(), ..*self }
    }
}

impl<T, C> fmt::Debug for Typed<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Client {
    /// Returns a keyspace of JSON values of one type under `prefix`. [Example](Typed)
    pub fn typed<T: Serialize + DeserializeOwned>(&self, prefix: impl IntoBytes) -> Typed<T> {
        self.typed_with(prefix, Json)
    }

    /// Returns a keyspace of values of one type under `prefix`, encoded by `codec`. [Example](Codec)
    pub fn typed_with<T, C: Codec>(&self, prefix: impl IntoBytes, codec: C) -> Typed<T, C> {
        Typed {
            client: self.clone(),
            prefix: prefix.into_bytes(),
            codec,
            lifetime: None,
            fence: None,
            of: PhantomData,
        }
    }
}

impl<T: Serialize + DeserializeOwned, C: Codec> Typed<T, C> {
    /// Reads a value. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key holds something else; or any read error.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Versioned<T>>> {
        let found = self.client.get(self.key(key)).await?;
        found.map(|found| self.decode(&found)).transpose()
    }

    /// Stores a value. Returns the revision. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn put(&self, key: impl IntoBytes, value: &T) -> Result<Revision> {
        let (key, bytes) = self.encode(key, value)?;
        Ok(self.put_bytes(&self.client, key, bytes).await?.revision)
    }

    /// Stores a value if the key does not exist. Returns the revision; `None` if the key exists. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn create(&self, key: impl IntoBytes, value: &T) -> Result<Option<Revision>> {
        let (key, bytes) = self.encode(key, value)?;
        Ok(revision_if_applied(self.put_bytes(&self.client, key, bytes).if_absent().await?))
    }

    /// Replaces a value that was read before, if it has not changed since then. The key keeps its lease, unless this
    /// handle sets one. Returns the revision; `None` if the value has changed. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn replace(&self, old: &Versioned<T>, new: &T) -> Result<Option<Revision>> {
        let (key, bytes) = self.encode(&old.key, new)?;
        let client = self.client.start_call();
        if self.lifetime.is_some() {
            let put = self.put_bytes(&client, key, bytes).if_revision(old.revision);
            return Ok(revision_if_applied(put.await?));
        }
        // Few keys have a lease. If the response shows one, a second request writes the key.
        let unchanged = key_of(&key).revision(old.revision);
        let mut txn = client.txn();
        txn.fence.clone_from(&self.fence);
        let done = txn
            .when([unchanged, key_of(&key).lease(LeaseId::NONE)])
            .then([put(&key, &bytes)])
            .otherwise([get(&key)])
            .commit()
            .await?;
        let (Conditional::Applied(crate::transaction::Committed { results, .. })
        | Conditional::Refused { current: results, .. }) = done;
        let found = match results.into_iter().next() {
            Some(OperationResult::Written(written)) => return Ok(Some(written.revision)),
            Some(OperationResult::Found(Some(found))) if found.mod_revision == old.revision => {
                found
            }
            _ => return Ok(None),
        };
        Ok(revision_if_applied(self.put_bytes(&client, key, bytes).replacing(&found).await?))
    }

    /// Computes a new value from the current one. After a conflict, it pauses and starts over, within one
    /// [timeout](Self::with_timeout). The key keeps its lease, unless this handle sets one.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let counters = kv.typed::<u64>("counter/");
    /// for _ in 0..3 {
    ///     counters.update("visits", |visits| visits.unwrap_or(0) + 1).await?;
    /// }
    /// assert!(counters.get("visits").await?.is_some_and(|visits| visits.value == 3));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if there was a conflict every time; or any read or write error.
    pub async fn update(
        &self,
        key: impl IntoBytes,
        mut next: impl FnMut(Option<T>) -> T + Send,
    ) -> Result<Versioned<T>> {
        self.try_update(key, move |old| Ok(next(old))).await
    }

    /// Like [`update`](Self::update), but `next` can fail with your own error type. Nothing is written then.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// type Error = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// let stock = kv.typed::<u32>("stock/");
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
        key: impl IntoBytes,
        mut next: impl FnMut(Option<T>) -> Result<T, E> + Send,
    ) -> Result<Versioned<T>, E> {
        let key = key.into_bytes();
        let mut retries = Retries::start(&self.client);
        loop {
            let read = retries.client().get(self.key(&key));
            let found = read.consistency(Consistency::Linearizable).await?;
            let old = found.as_ref().map(|found| self.decode(found)).transpose()?;
            let value = next(old.map(|old| old.value))?;
            let (full, bytes) = self.encode(&key, &value)?;
            let put = self.put_bytes(retries.client(), full, bytes);
            let put = match &found {
                Some(found) => put.replacing(found),
                None => put.if_absent(),
            };
            retries.before_write()?;
            if let Some(revision) = revision_if_applied(put.await?) {
                return Ok(Versioned { key, value, revision });
            }
            retries.after_conflict().await?;
        }
    }

    /// Deletes a value. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<Deleted> {
        self.delete_key(self.key(key)).await
    }

    /// Deletes a value that was read before, if it has not changed since then. Returns the revision; `None` if the value has
    /// changed.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let stock = kv.typed::<u32>("stock/");
    /// let sold_out = stock.update("nails", |_count| 0).await?;
    /// stock.put("nails", &500).await?; // A concurrent write.
    /// assert_eq!(stock.delete_if_unchanged(&sold_out).await?, None);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn delete_if_unchanged(&self, old: &Versioned<T>) -> Result<Option<Revision>> {
        match self.delete_key(self.key(&old.key)).if_revision(old.revision).await? {
            Conditional::Applied(deleted) => Ok(Some(deleted.revision)),
            Conditional::Refused { .. } => Ok(None),
        }
    }

    /// Reads all values, sorted by key, at one revision. To get the intact values even if others cannot be decoded, use
    /// [`snapshot`](Self::snapshot). [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if a key holds something else; or any read error.
    pub async fn list(&self) -> Result<Vec<Versioned<T>>> {
        let items = self.client.range(prefix(&self.prefix)).read_all().await?;
        items.into_iter().map(|found| self.decode(&found)).collect()
    }

    /// Watches the values: their current state, then every change.
    ///
    /// A value that cannot be decoded yields one error, which has its [key](Error::malformed_key), and affects no other value.
    /// The watch continues, and delivers the value once it is corrected. After any other error, the watch ends.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::pin::pin;
    /// use futures::StreamExt as _;
    /// use kv_client::typed::TypedEvent;
    ///
    /// let ages = kv.typed::<u32>("age/");
    /// ages.put("Ada", &36).await?;
    /// let mut events = pin!(ages.watch().await?);
    /// assert!(matches!(events.next().await, Some(Ok(TypedEvent::All(all))) if all.len() == 1));
    ///
    /// kv.put("age/Bob", "forty").await?; // A client that writes another type.
    /// assert!(matches!(events.next().await, Some(Err(_))));
    /// ages.put("Bob", &40).await?;
    /// assert!(matches!(events.next().await, Some(Ok(TypedEvent::Put(bob))) if bob.value == 40));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    pub async fn watch(
        &self,
    ) -> Result<impl Stream<Item = Result<TypedEvent<T>>> + Send + use<T, C>>
    where
        T: Send + 'static,
    {
        let this = self.clone();
        let events = self.client.watch(prefix(&self.prefix)).with_initial_state().resync().await?;
        Ok(events.flat_map(move |event| {
            futures::stream::iter(match event {
                Ok(event) => this.typed_events(event),
                Err(error) => vec![Err(error)],
            })
        }))
    }

    fn typed_events(&self, event: WatchEvent) -> Vec<Result<TypedEvent<T>>> {
        match event {
            WatchEvent::Progress { .. } => Vec::new(),
            WatchEvent::State { items, .. } => {
                let (mut events, mut intact) = (Vec::new(), Vec::new());
                for (_key, decoded) in self.decode_items(&items) {
                    match decoded {
                        Ok(value) => intact.push(value),
                        Err(error) => events.push(Err(error)),
                    }
                }
                // Errors come first, so that a program that stops at one never mistakes a malformed value for a deleted one.
                events.push(Ok(TypedEvent::All(intact)));
                events
            }
            WatchEvent::Changes { revision, changes } => self
                .decode_changes(&changes)
                .map(|(key, now)| match now {
                    Some(decoded) => decoded.map(TypedEvent::Put),
                    None => Ok(TypedEvent::Deleted { key, revision }),
                })
                .collect(),
        }
    }
}

fn revision_if_applied(put: Conditional) -> Option<Revision> {
    match put {
        Conditional::Applied(written) => Some(written.revision),
        Conditional::Refused { .. } => None,
    }
}
