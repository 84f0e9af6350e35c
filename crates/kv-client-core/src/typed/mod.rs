//! Typed keyspaces: values of your own types under a common prefix. Start at [`Typed`].
//!
//! Values are stored as JSON, or with another [`Codec`]. If a value cannot be decoded, that is an error which names its key.
//! A [`Cache`] keeps a local copy of a keyspace.

mod cache;
mod snapshot;
mod updater;

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::cache::Cache;
pub use self::snapshot::Snapshot;
use crate::KeyValue;
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::{IntoBytes, prefix};
use crate::kv::operation::{Conditional, Deleted};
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

/// A codec that stores values as JSON.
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
        serde_json::to_vec(value).map_err(|error| error.to_string())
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
pub struct Typed<T, C = Json> {
    client: Client,
    prefix: Bytes,
    codec: C,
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
    pub revision: u64,
}

/// An event of a watched keyspace.
///
/// [Example](Typed::watch)
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TypedEvent<T> {
    /// The complete current state: at the beginning, and after changes were missed.
    All(Vec<Versioned<T>>),
    /// A value was stored.
    Put(Versioned<T>),
    /// A value was deleted.
    Deleted {
        /// The key, without the prefix.
        key: Bytes,
        /// The revision that deleted it.
        revision: u64,
    },
}

impl<T, C: Clone> Clone for Typed<T, C> {
    fn clone(&self) -> Self {
        let (client, prefix, codec) =
            (self.client.clone(), self.prefix.clone(), self.codec.clone());
        Self { client, prefix, codec, of: PhantomData }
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
        Typed { client: self.clone(), prefix: prefix.into_bytes(), codec, of: PhantomData }
    }
}

impl<T: Serialize + DeserializeOwned, C: Codec> Typed<T, C> {
    fn key(&self, key: impl IntoBytes) -> Bytes {
        [&*self.prefix, &*key.into_bytes()].concat().into()
    }

    /// Returns a key of this keyspace without the prefix.
    fn relative(&self, key: &Bytes) -> Bytes {
        key.slice(self.prefix.len().min(key.len())..)
    }

    fn encode(&self, key: &Bytes, value: &T) -> Result<Bytes> {
        self.codec.encode(value).map(Bytes::from).map_err(|error| {
            let key = self.client.full_key(key);
            let shown = key.escape_ascii();
            Error::bad_input(
                format!("the value for {shown} cannot be written: {error}"),
                "correct it",
            )
        })
    }

    fn decode(&self, found: &KeyValue) -> Result<Versioned<T>> {
        let key = self.relative(&found.key);
        match self.codec.decode(&found.value) {
            Ok(value) => Ok(Versioned { key, value, revision: found.mod_revision }),
            Err(error) => Err(Error::new(
                ErrorKind::BadInput,
                Effect::None,
                format!(
                    "cannot decode the value of {}: {error}",
                    self.client.full_key(&found.key).escape_ascii()
                ),
                "another client writes under this prefix, or the type has changed",
            )),
        }
    }

    /// Reads a value. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](ErrorKind::BadInput) if the key holds something else; or any read error.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Versioned<T>>> {
        let found = self.client.get(self.key(key)).await?;
        found.map(|found| self.decode(&found)).transpose()
    }

    /// Stores a value. Returns the revision. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn put(&self, key: impl IntoBytes, value: &T) -> Result<u64> {
        let key = self.key(key);
        let bytes = self.encode(&key, value)?;
        Ok(self.client.put(key, bytes).await?.revision)
    }

    /// Stores a value if the key does not exist. Returns the revision; `None` if the key exists. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn create(&self, key: impl IntoBytes, value: &T) -> Result<Option<u64>> {
        let key = self.key(key);
        let bytes = self.encode(&key, value)?;
        match self.client.put(key, bytes).if_absent().await? {
            Conditional::Applied(written) => Ok(Some(written.revision)),
            Conditional::Refused { .. } => Ok(None),
        }
    }

    /// Replaces a value that was read before, if it has not changed since then. The key keeps its lease. Returns the revision;
    /// `None` if the value has changed. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn replace(&self, old: &Versioned<T>, new: &T) -> Result<Option<u64>> {
        let key = self.key(&old.key);
        let bytes = self.encode(&key, new)?;
        // Few keys have a lease. If the response shows one, a second request writes the key.
        let unchanged = key_of(&key).revision(old.revision);
        let done = self
            .client
            .txn()
            .when([unchanged, key_of(&key).lease(0)])
            .then([put(&key, &bytes)])
            .otherwise([get(&key)])
            .commit()
            .await?;
        let found = match done.results.into_iter().next() {
            Some(OperationResult::Written(written)) => return Ok(Some(written.revision)),
            Some(OperationResult::Found(Some(found))) if found.mod_revision == old.revision => {
                found
            }
            _ => return Ok(None),
        };
        match self.client.put(key, bytes).replacing(&found).await? {
            Conditional::Applied(written) => Ok(Some(written.revision)),
            Conditional::Refused { .. } => Ok(None),
        }
    }

    /// Computes a new value from the current one, and retries after a conflict. The key keeps its lease.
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
    /// Any read or write error.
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
    /// The error that `next` returns, or any read or write error.
    pub async fn try_update<E: From<Error>>(
        &self,
        key: impl IntoBytes,
        mut next: impl FnMut(Option<T>) -> Result<T, E> + Send,
    ) -> Result<Versioned<T>, E> {
        let key = key.into_bytes();
        let full = self.key(&key);
        let mut found = self.client.get(&full).await?;
        loop {
            let old = found.as_ref().map(|found| self.decode(found)).transpose()?;
            let value = next(old.map(|old| old.value))?;
            let put = self.client.put(&full, self.encode(&full, &value)?);
            let put = match &found {
                Some(found) => put.replacing(found),
                None => put.if_absent(),
            };
            match put.await? {
                Conditional::Applied(written) => {
                    return Ok(Versioned { key, value, revision: written.revision });
                }
                Conditional::Refused { current, .. } => found = current,
            }
        }
    }

    /// Deletes a value. [Example](Self)
    ///
    /// # Errors
    /// Any write error.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<Deleted> {
        self.client.delete(self.key(key)).await
    }

    /// Reads all values, sorted by key, at one revision. [Example](Self)
    ///
    /// # Errors
    /// [`BadInput`](ErrorKind::BadInput) if a key holds something else; or any read error.
    pub async fn list(&self) -> Result<Vec<Versioned<T>>> {
        let mut items = self.client.range(prefix(&self.prefix)).stream();
        let mut all = Vec::new();
        while let Some(found) = items.next().await {
            all.push(self.decode(&found?)?);
        }
        Ok(all)
    }

    /// Watches the values: their current state, then every change. After a value that cannot be decoded, the watch continues;
    /// after any other error it ends.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::pin::pin;
    /// use futures::StreamExt as _;
    /// use kv_client::typed::TypedEvent;
    ///
    /// let ages = kv.typed::<u32>("age/");
    /// ages.put("Ada", &36).await?;
    /// let mut events = pin!(ages.watch());
    /// assert!(matches!(events.next().await, Some(Ok(TypedEvent::All(all))) if all.len() == 1));
    ///
    /// kv.put("age/Bob", "forty").await?; // A client that writes another type.
    /// assert!(matches!(events.next().await, Some(Err(_))));
    /// ages.put("Bob", &40).await?;
    /// assert!(matches!(events.next().await, Some(Ok(TypedEvent::Put(bob))) if bob.value == 40));
    /// # Ok(()) });
    /// ```
    pub fn watch(&self) -> impl Stream<Item = Result<TypedEvent<T>>> + Send + use<T, C>
    where
        T: Send + 'static,
    {
        let this = self.clone();
        let events = self.client.watch(prefix(&self.prefix)).with_initial_state().resync().open();
        events.flat_map(move |event| {
            let converted: Vec<Result<TypedEvent<T>>> = match event {
                Err(error) => vec![Err(error)],
                Ok(WatchEvent::Progress { .. }) => Vec::new(),
                Ok(WatchEvent::State { items, .. }) => {
                    let all: Result<Vec<_>> = items.iter().map(|it| this.decode(it)).collect();
                    vec![all.map(TypedEvent::All)]
                }
                Ok(WatchEvent::Changes { changes, .. }) => {
                    let each = |change: &crate::Change| match &change.now {
                        Some(now) => this.decode(now).map(TypedEvent::Put),
                        None => Ok(TypedEvent::Deleted {
                            key: this.relative(&change.key),
                            revision: change.revision,
                        }),
                    };
                    changes.iter().map(each).collect()
                }
            };
            futures::stream::iter(converted)
        })
    }
}
