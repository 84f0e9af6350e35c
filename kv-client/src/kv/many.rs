//! Shortcuts for common tasks: several keys at once, whether a key exists, counters.

use std::str;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_types::{KeyValue, Revision, ValueError};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::consistency::Consistency;
use crate::kv::keys::{IntoBytes, check_key, only};
use crate::kv::operation::Get;
use crate::kv::transaction;

/// The maximum number of concurrent reads in [`read_together`].
const READS_MAX: usize = 1024;

impl Client {
    /// Returns whether a key exists, without transferring its value.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("job/1", "new").await?;
    /// assert!(kv.exists("job/1").await?);
    /// assert!(!kv.exists("job/2").await?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    pub async fn exists(&self, key: impl IntoBytes) -> Result<bool> {
        let key = key.into_bytes();
        check_key(&key)?;
        Ok(self.count(only(key)).await?.count > 0)
    }

    /// Reads several keys as of one revision, in the order given; `None` for each that does not exist.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put_many([("stock/nails", "12"), ("stock/screws", "7")]).await?;
    /// let stock = kv.get_many(["stock/screws", "stock/glue", "stock/nails"]).await?;
    /// let stock: Vec<_> = stock.iter().map(|item| item.as_ref().map(|item| &item.value[..])).collect();
    /// assert_eq!(stock, [Some(&b"7"[..]), None, Some(b"12")]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    #[doc(alias = "mget")]
    pub async fn get_many<K: IntoBytes>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<KeyValue>>> {
        read_together(keys.into_iter().map(|key| self.get(key)).collect(), None).await
    }

    /// Stores several values atomically, and returns their revision. For more than fit into a
    /// [transaction](crate::kv::transaction), call [`put`](Self::put) concurrently.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let revision = kv.put_many([("stock/nails", "12"), ("stock/screws", "7")]).await?;
    /// let nails = kv.get("stock/nails").await?;
    /// assert_eq!(nails.map(|nails| nails.mod_revision), Some(revision));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`Txn::commit`](transaction::Txn::commit).
    #[doc(alias = "mset")]
    pub async fn put_many<K: IntoBytes, V: IntoBytes>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Revision> {
        let puts = pairs.into_iter().map(|(key, value)| transaction::put(key, value));
        Ok(self.txn().then(puts).commit().await?.revision)
    }

    /// Adds to an integer that is stored as text, and returns the sum. A key that does not exist counts as 0; a key
    /// with a lease keeps it. Concurrent increments are all counted.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// assert_eq!(kv.increment("visits", 1).await?, 1);
    /// assert_eq!(kv.increment("visits", -3).await?, -2);
    ///
    /// kv.put("visits", "many").await?;
    /// let error = kv.increment("visits", 1).await.expect_err("that is no number");
    /// assert_eq!(error.kind(), kv_client::ErrorKind::BadInput);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if the key holds something else, or the sum exceeds 64 bits; or any error of
    /// [`transact`](Self::transact).
    #[doc(alias("incr", "incrby", "decrement", "counter"))]
    pub async fn increment(&self, key: impl IntoBytes, by: i64) -> Result<i64> {
        let key = key.into_bytes();
        let shown = self.full_key(&key);
        self.transact(async |attempt| {
            let last = match attempt.get(&key).await? {
                None => 0,
                Some(value) => {
                    let number = str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
                    number.ok_or_else(|| {
                        Error::bad_input(
                            format!("{shown:?} does not hold a whole number"),
                            "increment only keys that were written by increment, or as digits",
                        )
                    })?
                }
            };
            let sum = i64::checked_add(last, by).ok_or_else(|| {
                Error::bad_input(
                    format!("{shown:?} holds {last}: adding {by} exceeds 64 bits"),
                    "start again from a smaller number",
                )
            })?;
            attempt.put(&key, sum.to_string());
            Ok(sum)
        })
        .await
    }
}

/// Performs several reads at one revision: the given one, or else that of the first read. Only the first read's
/// consistency applies.
///
/// # Errors
/// Returns the first error of a read.
pub async fn read_together(
    reads: Vec<Get>,
    revision: Option<Revision>,
) -> Result<Vec<Option<KeyValue>>> {
    let mut reads = reads.into_iter();
    let Some(mut first) = reads.next() else { return Ok(Vec::new()) };
    if let Some(revision) = revision {
        first = first.at(revision);
    }
    let first = first.with_revision().await?;
    let revision = revision.unwrap_or(first.revision);
    // The client has seen that revision, so any node that has it may serve the reads.
    let others =
        reads.map(|read| read.at(revision).consistency(Consistency::Session).into_future());
    let others: Vec<_> = stream::iter(others).buffered(READS_MAX).try_collect().await?;
    Ok(std::iter::once(first.found).chain(others).collect())
}

impl From<ValueError> for Error {
    fn from(error: ValueError) -> Self {
        Self::bad_input(error.to_string(), "read the value as the type that it was written as")
    }
}
