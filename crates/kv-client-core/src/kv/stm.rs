//! [`Client::transact`]: optimistic transactions, retried after a conflict.
//!
//! The body reads a snapshot of the store at one revision, and collects writes. They are applied atomically, on condition that
//! nothing it has read has changed; otherwise the body runs again. So it should have no other side effects: it may run several
//! times, but its writes take effect once.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{
    Check, Compare, CompareKeys, KeyRange, KeyValue, Relation, Response, Transaction,
    TransactionOperation, WriteOperation,
};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::consistency::Consistency;
use crate::kv::keys::{IntoBytes, check_key, check_value};
use crate::kv::operation::mismatch;
use crate::net::backoff::Backoff;

/// One run of the body of [`Client::transact`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::prefix;
///
/// kv.put("stock/nails", "12").await?;
/// kv.put("stock/screws", "7").await?;
/// let moved = kv
///     .transact(async |attempt| {
///         let stock = attempt.range(prefix("stock/")).await?;
///         for item in &stock {
///             attempt.delete(&item.key);
///         }
///         attempt.put("archive", format!("{} kinds", stock.len()));
///         println!("as of revision {}", attempt.revision());
///         Ok(stock.len())
///     })
///     .await?;
/// assert_eq!(moved, 2);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Attempt {
    client: Client,
    /// The revision that all reads see.
    revision: u64,
    read: BTreeMap<Bytes, Read>,
    ranges: Vec<KeyRange>,
    /// The new values; `None` to delete the key.
    written: BTreeMap<Bytes, Option<Bytes>>,
}

/// The state of a key when it was read; all zero if it did not exist.
#[derive(Clone, Copy, Default, Debug)]
struct Read {
    /// The revision of its last change.
    revision: u64,
    lease: u64,
}

impl From<&KeyValue> for Read {
    fn from(found: &KeyValue) -> Self {
        Self { revision: found.mod_revision, lease: found.lease }
    }
}

impl Attempt {
    /// Reads a key: the value that this run has written, or the one in the store when the run began.
    /// [Example](Client::transact)
    ///
    /// # Errors
    /// Any read error. Return them from the body; they do not cause a retry.
    pub async fn get(&mut self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        if let Some(written) = self.written.get(&key) {
            return Ok(written.clone());
        }
        let found =
            self.client.get(&key).at(self.revision).consistency(Consistency::Session).await?;
        self.read.insert(key, found.as_ref().map_or_else(Read::default, Read::from));
        Ok(found.map(|found| found.value))
    }

    /// Reads a range as it was when this run began; its own writes are not included. [Example](Self)
    ///
    /// # Errors
    /// Any read error.
    pub async fn range(&mut self, range: KeyRange) -> Result<Vec<KeyValue>> {
        let first = self.client.range(range.clone()).consistency(Consistency::Session);
        let mut page = first.clone().at(self.revision).await?;
        let mut items = page.items;
        while let Some(next) = page.next {
            page = first.clone().from(next).await?;
            items.append(&mut page.items);
        }
        for item in &items {
            self.read.insert(item.key.clone(), item.into());
        }
        self.ranges.push(range);
        Ok(items)
    }

    /// Stores a value if the run succeeds. A key that this run has read stays attached to its lease; any other key is
    /// detached. [Example](Self)
    pub fn put(&mut self, key: impl IntoBytes, value: impl IntoBytes) {
        self.written.insert(key.into_bytes(), Some(value.into_bytes()));
    }

    /// Deletes a key if the run succeeds. [Example](Self)
    pub fn delete(&mut self, key: impl IntoBytes) {
        self.written.insert(key.into_bytes(), None);
    }

    /// Returns the revision that this run reads at. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    fn transaction(self) -> Result<Transaction> {
        let unchanged = self.read.iter().map(|(key, read)| Compare {
            keys: CompareKeys::One(key.clone()),
            check: Check::ModRevision(Relation::Equal, read.revision),
        });
        // Existing keys are compared individually above; this detects keys that were added to a range.
        let nothing_new = self.ranges.into_iter().map(|range| Compare {
            keys: CompareKeys::Range(range),
            check: Check::ModRevision(Relation::Less, self.revision + 1),
        });
        let mut then = Vec::with_capacity(self.written.len());
        for (key, value) in self.written {
            check_key(&key)?;
            then.push(match value {
                Some(value) => {
                    check_value(&value)?;
                    let lease = self.read.get(&key).map_or(0, |read| read.lease);
                    TransactionOperation::Put { key, value, lease, return_previous: false }
                }
                None => TransactionOperation::Delete { key, return_previous: false },
            });
        }
        Ok(Transaction {
            when: unchanged.chain(nothing_new).collect(),
            then,
            otherwise: Vec::new(),
        })
    }
}

impl Client {
    /// Reads and writes in isolation from other clients.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let next = kv
    ///     .transact(async |attempt| {
    ///         let found = attempt.get("counter").await?;
    ///         let count = found.map_or(0, |text| String::from_utf8_lossy(&text).parse().unwrap_or(0));
    ///         let next: u64 = count + 1;
    ///         attempt.put("counter", next.to_string());
    ///         Ok(next)
    ///     })
    ///     .await?;
    /// assert_eq!(next, 1);
    /// # Ok(()) });
    /// ```
    ///
    /// The writes are applied atomically, provided that nothing the body has read has changed in the meantime. Otherwise the
    /// body runs again, until the client's timeout has passed.
    ///
    /// In a spawned task, the body must own what it captures (`async move`), or the compiler reports that an implementation
    /// "is not general enough". To borrow there, use [`transact_scoped`](Self::transact_scoped). To fail with an error type of
    /// your own, use [`try_transact`](Self::try_transact).
    ///
    /// # Errors
    /// The error that the body returns; [`ConditionFailed`](ErrorKind::ConditionFailed) if there was a conflict every time; or
    /// any write error.
    pub async fn transact<T>(&self, body: impl AsyncFn(&mut Attempt) -> Result<T>) -> Result<T> {
        self.transact_scoped(&body).await
    }

    /// Runs a transaction like [`transact`](Self::transact), with a body that may borrow local variables even in a spawned
    /// task. The body is cloned for each attempt, which only copies its references.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let (from, to) = (String::from("drafts/1"), String::from("posts/1"));
    /// let task = tokio::spawn(async move {
    ///     kv.transact_scoped(async |attempt| {
    ///         if let Some(text) = attempt.get(&from).await? {
    ///             attempt.put(&to, text);
    ///             attempt.delete(&from);
    ///         }
    ///         Ok(())
    ///     })
    ///     .await
    /// });
    /// task.await.expect("no panic")?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`transact`](Self::transact).
    pub async fn transact_scoped<T>(
        &self,
        body: impl AsyncFnOnce(&mut Attempt) -> Result<T> + Clone,
    ) -> Result<T> {
        self.try_transact(body).await
    }

    /// Runs a transaction like [`transact_scoped`](Self::transact_scoped), with a body that returns your own error type. If the
    /// body fails, nothing is written, and it is not retried. The store's errors are converted with [`From`].
    ///
    /// ```
    /// #[derive(Debug)]
    /// enum PaymentError {
    ///     InsufficientFunds,
    ///     Store(kv_client::Error),
    /// }
    ///
    /// impl From<kv_client::Error> for PaymentError {
    ///     fn from(error: kv_client::Error) -> Self {
    ///         Self::Store(error)
    ///     }
    /// }
    ///
    /// # kv_server::testing::run(async |kv| {
    /// let paid = kv.try_transact(async |attempt| {
    ///     if attempt.get("voucher/7").await?.is_none() {
    ///         return Err(PaymentError::InsufficientFunds);
    ///     }
    ///     attempt.delete("voucher/7");
    ///     attempt.put("order/1", "paid");
    ///     Ok(())
    /// });
    /// assert!(matches!(paid.await, Err(PaymentError::InsufficientFunds)));
    /// # Ok(()) });
    /// ```
    ///
    /// `Box<dyn Error>` and `anyhow::Error` work too. If the body only uses `?`, name the type at its end:
    /// `Ok::<_, PaymentError>(())`.
    ///
    /// # Errors
    /// The same as [`transact`](Self::transact).
    // The compiler cannot prove `Send` for the future of an `AsyncFn` that captures references, but can for an `AsyncFnOnce`.
    pub async fn try_transact<T, E: From<Error>>(
        &self,
        body: impl AsyncFnOnce(&mut Attempt) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let until = Instant::now() + self.default_timeout();
        let mut backoff = Backoff::for_attempts();
        loop {
            let revision = self.revision().await?;
            let mut attempt = Attempt {
                client: self.clone(),
                revision,
                read: BTreeMap::new(),
                ranges: Vec::new(),
                written: BTreeMap::new(),
            };
            let result = body.clone()(&mut attempt).await?;
            if attempt.written.is_empty() {
                return Ok(result);
            }
            let operation = WriteOperation::Transaction(attempt.transaction()?);
            match self.write(operation, None).await? {
                Response::Transaction { result: done, .. } if done.succeeded => return Ok(result),
                Response::Transaction { .. } => {}
                other => return Err(mismatch("a transaction", &other, Effect::Unknown).into()),
            }
            let pause = backoff.next_delay();
            if Instant::now() + pause >= until {
                return Err(Error::new(
                    ErrorKind::ConditionFailed,
                    Effect::None,
                    format!("conflicts with other writes for {:?}", self.default_timeout()),
                    "raise the timeout, or reduce concurrent writes to the same keys",
                )
                .into());
            }
            sleep(pause).await;
        }
    }
}
