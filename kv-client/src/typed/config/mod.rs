//! [`Config`]: the keys under a prefix as one value of the program's type, kept current.
//!
//! A cache follows the keys. `loader` deserializes and validates each of its revisions with `de`, and publishes those that pass.

mod de;
mod guess;
mod loader;
#[cfg(test)]
mod tests;
mod text;
mod tree;

use std::fmt::{self, Display};
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::Revision;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::Cache;
use super::cache::AbortOnDrop;
use super::updater::stopped;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::keys::IntoBytes;

/// Live configuration: the keys under a prefix, as `kvctl apply` writes them, as one value of type `T`. Created by
/// [`Client::config`]. Clones share the value and its background task, which stops when the last one is dropped.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// #[derive(serde::Deserialize)]
/// struct Settings {
///     version: String,
///     db: Database,
/// }
///
/// #[derive(serde::Deserialize)]
/// struct Database {
///     hosts: Vec<String>,
///     port: u16,
/// }
///
/// kv.put_many([("site/version", "1.10"), ("site/db/hosts/0", "db1"), ("site/db/port", "5432")]).await?;
/// let mut settings = kv.config::<Settings>("site/").await?;
/// assert_eq!(settings.get().version, "1.10");
///
/// kv.put("site/db/port", "54EE").await?;
/// let error = settings.rejected().await?;
/// assert!(error.malformed_key().is_some_and(|key| key == "db/port"));
/// assert_eq!((settings.get().db.port, settings.error()), (5432, Some(error)));
///
/// let corrected = kv.put("site/db/port", "5433").await?;
/// assert_eq!(settings.changed().await?.db.port, 5433);
/// assert_eq!(settings.revision(), corrected.revision);
/// # Ok(()) });
/// ```
///
/// * **It changes by whole revisions**, so it never shows part of an `apply`. Reads are local, and work during an outage.
/// * **It keeps the last good value.** A revision is rejected if it does not fit `T`, fails the [validation](LoadConfig::validate),
///   or leaves the prefix [without keys](LoadConfig::allow_empty). So is a cluster that was recreated without them. That is logged
///   as a warning, and reported by [`error`](Self::error). A program that starts meanwhile takes the last good value from the history.
/// * **The type decides what text means.** `1.10` is a string for a `String`, and a number for an `f64`. A type that accepts
///   anything, such as an untagged enum, gets a number or a boolean only if that has exactly the same text.
/// * **Lists are JSON, or keys with the names 0, 1 and so on.** In the latter layout an empty list has no key, so a list or a map
///   without keys is empty unless it has a default.
pub struct Config<T> {
    state: watch::Receiver<State<T>>,
    /// The numbers of values and rejections that this handle has returned.
    seen: (u64, u64),
    keys: Cache<Bytes, Bytes>,
    _task: Arc<AbortOnDrop>,
}

struct State<T> {
    value: Arc<T>,
    revision: Revision,
    /// The reason why the latest revision is not the value.
    rejection: Option<Error>,
    /// The numbers of values and rejections since the start.
    counts: (u64, u64),
}

/// Loads a [`Config`] when awaited. Created by [`Client::config`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// #[derive(Default, serde::Deserialize)]
/// #[serde(default)]
/// struct Pool {
///     min: u32,
///     max: u32,
/// }
///
/// let check = |pool: &Pool| if pool.min <= pool.max { Ok(()) } else { Err("min exceeds max") };
/// let pool = kv.config("pool/").validate(check).allow_empty().await?;
/// assert_eq!(pool.get().max, 0);
/// # Ok(()) });
/// ```
///
/// It fails with [`BadInput`](crate::ErrorKind::BadInput) if the keys are rejected, and the history has no earlier state that
/// is not; or with any read error.
#[must_use = "nothing is loaded until it is awaited"]
pub struct LoadConfig<T> {
    client: Client,
    prefix: Bytes,
    checks: Vec<Check<T>>,
    allows_empty: bool,
}

type Check<T> = Box<dyn Fn(&T) -> Result<(), String> + Send + Sync>;

impl Client {
    /// Loads the configuration under `prefix`, which ends with a separator such as `/`, and keeps it current. [Example](Config)
    pub fn config<T: DeserializeOwned>(&self, prefix: impl IntoBytes) -> LoadConfig<T> {
        let (client, prefix) = (self.clone(), prefix.into_bytes());
        LoadConfig { client, prefix, checks: Vec::new(), allows_empty: false }
    }
}

impl<T> LoadConfig<T> {
    /// Rejects the values for which `check` fails. After several calls, all checks must pass. [Example](Self)
    pub fn validate<E: Display>(
        mut self,
        check: impl Fn(&T) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self {
        self.checks.push(Box::new(move |value| check(value).map_err(|error| error.to_string())));
        self
    }

    /// Accepts a prefix without keys, for a type whose fields all have defaults. Otherwise that is taken for a mistake, such as a
    /// wrong prefix or a deleted one. [Example](Self)
    pub const fn allow_empty(mut self) -> Self {
        self.allows_empty = true;
        self
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> IntoFuture for LoadConfig<T> {
    type Output = Result<Config<T>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.load())
    }
}

impl<T> Config<T> {
    /// Returns the last good value. It does not change, so call this again for each piece of work. [Example](Self)
    #[must_use]
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.state.borrow().value)
    }

    /// Returns the revision at which the store had that value. [Example](Self)
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.borrow().revision
    }

    /// Waits until there is a new good value since the previous call on this handle, or else since the configuration was loaded,
    /// and returns it. Changes in quick succession are coalesced. Cancel safe. [Example](Self)
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the validation has panicked, or the client's runtime was shut down. A
    /// rejected revision is no error here.
    pub async fn changed(&mut self) -> Result<Arc<T>> {
        let state = self.state.wait_for(|state| state.counts.0 != self.seen.0).await;
        let state = state.map_err(|_closed| stopped())?;
        self.seen.0 = state.counts.0;
        Ok(Arc::clone(&state.value))
    }

    /// Waits until the latest revision is rejected, and returns the reason. It returns each rejection once. Cancel safe.
    /// [Example](Self)
    ///
    /// # Errors
    /// The same as [`changed`](Self::changed).
    pub async fn rejected(&mut self) -> Result<Error> {
        let is_new = |state: &State<T>| state.counts.1 != self.seen.1 && state.rejection.is_some();
        let state = self.state.wait_for(is_new).await.map_err(|_closed| stopped())?;
        self.seen.1 = state.counts.1;
        state.rejection.clone().ok_or_else(stopped)
    }

    /// Returns the reason why the value may not be the store's current one: an [error of the cache](Cache::error) that follows
    /// the keys, or a rejection. It is cleared on recovery. [Example](Self)
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        if self.state.has_changed().is_err() {
            return Some(stopped());
        }
        self.keys.error().or_else(|| self.state.borrow().rejection.clone())
    }

    /// Returns an upper bound on the time since a change that has not arrived yet, as [a cache does](Cache::staleness).
    /// [Example](Cache::staleness)
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.keys.staleness()
    }
}

impl<T> Clone for Config<T> {
    fn clone(&self) -> Self {
        let (state, keys) = (self.state.clone(), self.keys.clone());
        Self { state, seen: self.seen, keys, _task: Arc::clone(&self._task) }
    }
}

/// Omits the value, which may have secrets.
impl<T> fmt::Debug for Config<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("revision", &self.revision())
            .field("error", &self.error())
            .finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for LoadConfig<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadConfig").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}
