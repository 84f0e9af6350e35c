//! [`Client::transact`]: optimistic transactions, retried after a conflict.
//!
//! The body reads a snapshot of the store at one revision, and collects writes. They are applied atomically, on condition that
//! nothing it has read has changed; otherwise the body runs again. So it should have no other side effects: it may run several
//! times, but its writes take effect once.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{
    Check, Compare, CompareKeys, KeyRange, KeyValue, LeaseId, Relation, Response, Revision,
    Transaction, TransactionOperation, WriteOperation, ttl::Ttls,
};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::guard::LockGuard;
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::consistency::Consistency;
use crate::kv::keys::{IntoBytes, check_key, check_value};
use crate::kv::operation::Lifetime;
use crate::kv::optimistic::Retries;
use crate::kv::ttl::checked_ms;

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
    pub(crate) client: Client,
    /// The revision that all reads see.
    revision: Revision,
    read: BTreeMap<Bytes, Read>,
    ranges: Vec<KeyRange>,
    /// The new values; `None` to delete the key.
    written: BTreeMap<Bytes, Option<(Bytes, Lifetime)>>,
    pub(crate) fence: Option<Fence>,
    /// True if a read has failed because the revision was compacted meanwhile.
    is_compacted: bool,
}

/// The state of a key when it was read; all zero if it did not exist.
#[derive(Clone, Copy, Default, Debug)]
struct Read {
    /// The revision of its last change.
    revision: Revision,
    lease: LeaseId,
}

impl From<&KeyValue> for Read {
    fn from(found: &KeyValue) -> Self {
        Self { revision: found.mod_revision, lease: found.lease }
    }
}

impl Attempt {
    async fn begin(client: &Client) -> Result<Self> {
        Ok(Self {
            revision: client.revision().await?,
            client: client.clone(),
            read: BTreeMap::new(),
            ranges: Vec::new(),
            written: BTreeMap::new(),
            fence: None,
            is_compacted: false,
        })
    }

    /// Reads a key: the value that this run has written, or the one in the store when the run began.
    /// [Example](Client::transact)
    ///
    /// # Errors
    /// Any read error. Return them from the body. It runs again only if the history was compacted during this run.
    pub async fn get(&mut self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        if let Some(written) = self.written.get(&key) {
            return Ok(written.as_ref().map(|(value, _lifetime)| value.clone()));
        }
        let found = self.client.get(&key).at(self.revision).consistency(Consistency::Session).await;
        let found = self.note_compaction(found)?;
        self.read.insert(key, found.as_ref().map_or_else(Read::default, Read::from));
        Ok(found.map(|found| found.value))
    }

    /// Reads a range as it was when this run began; its own writes are not included. [Example](Self)
    ///
    /// # Errors
    /// Any read error.
    pub async fn range(&mut self, range: KeyRange) -> Result<Vec<KeyValue>> {
        let first = self.client.range(range.clone()).consistency(Consistency::Session);
        let mut page = self.note_compaction(first.clone().at(self.revision).await)?;
        let mut items = page.items;
        while let Some(next) = page.next {
            page = self.note_compaction(first.clone().from(next).await)?;
            items.append(&mut page.items);
        }
        for item in &items {
            self.read.insert(item.key.clone(), item.into());
        }
        self.ranges.push(range);
        Ok(items)
    }

    fn note_compaction<T>(&mut self, read: Result<T>) -> Result<T> {
        read.inspect_err(|error| self.is_compacted |= error.kind() == ErrorKind::Compacted)
    }

    /// Stores a value if the run succeeds. A key that this run has read stays attached to its lease; any other key is
    /// detached. [Example](Self)
    pub fn put(&mut self, key: impl IntoBytes, value: impl IntoBytes) {
        self.put_with(key.into_bytes(), value.into_bytes(), Lifetime::Kept);
    }

    pub(crate) fn put_with(&mut self, key: Bytes, value: Bytes, lifetime: Lifetime) {
        self.written.insert(key, Some((value, lifetime)));
    }

    /// Deletes a key if the run succeeds. [Example](Self)
    pub fn delete(&mut self, key: impl IntoBytes) {
        self.written.insert(key.into_bytes(), None);
    }

    /// Returns the revision that this run reads at. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Commits only if this lock is still held. Otherwise the transaction fails with [`LockLost`](crate::ErrorKind::LockLost),
    /// even if it writes nothing, and is not retried. After several calls, all of the locks must be held.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let guard = kv.lock("nightly").acquire().await?;
    /// kv.transact(async |attempt| {
    ///     attempt.fenced_by(&guard);
    ///     attempt.put("report", "done");
    ///     Ok(())
    /// })
    /// .await?;
    /// # Ok(()) });
    /// ```
    pub fn fenced_by(&mut self, guard: &LockGuard) -> &mut Self {
        guard.to_fence().add_to(&mut self.fence);
        self
    }

    /// Applies the writes. Returns false after a conflict.
    async fn commit(&self) -> Result<bool> {
        let (mut then, mut ttls) = (Vec::with_capacity(self.written.len()), Ttls::default());
        for (key, written) in &self.written {
            check_key(key)?;
            let key = key.clone();
            let Some((value, lifetime)) = written.clone() else {
                then.push(TransactionOperation::Delete { key, return_previous: false });
                continue;
            };
            check_value(&value)?;
            let lease = match lifetime {
                Lifetime::Never => LeaseId::NONE,
                Lifetime::Kept => self.read.get(&key).map_or(LeaseId::NONE, |read| read.lease),
                Lifetime::Lease(id) => id,
                Lifetime::Ttl(ttl) => {
                    ttls.0.push((key.clone(), checked_ms(ttl)?));
                    LeaseId::NONE
                }
            };
            then.push(TransactionOperation::Put { key, value, lease, return_previous: false });
        }
        // Reads alone cannot conflict, since they all saw one revision.
        let when = if then.is_empty() { Vec::new() } else { self.conditions() };
        let operation =
            WriteOperation::Transaction(Transaction { when, then, otherwise: Vec::new() });
        match self.client.write_with_ttls(operation, ttls, self.fence.as_ref()).await? {
            Response::Transaction { result, .. } => Ok(result.succeeded),
            _ => Err(mismatch(Effect::Unknown)),
        }
    }

    /// Returns the conditions that hold if nothing that was read has changed.
    fn conditions(&self) -> Vec<Compare> {
        let unchanged = self.read.iter().map(|(key, read)| Compare {
            keys: CompareKeys::One(key.clone()),
            check: Check::ModRevision(Relation::Equal, read.revision),
        });
        // Existing keys are compared individually above; this detects keys that were added to a range.
        let nothing_new = self.ranges.iter().map(|range| Compare {
            keys: CompareKeys::Range(range.clone()),
            check: Check::ModRevision(Relation::Less, self.revision + 1),
        });
        unchanged.chain(nothing_new).collect()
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
    /// body runs again, after a pause. One [timeout](Self::with_timeout) covers all runs. It does not interrupt the body's own
    /// code, but once it has passed, nothing more is read or written.
    ///
    /// The body is cloned for each run, so let it borrow what it uses. To fail with an error type of your own, use
    /// [`try_transact`](Self::try_transact).
    ///
    /// # Errors
    /// The error that the body returns; a [retryable](Error::is_retryable) [`ConditionFailed`](ErrorKind::ConditionFailed) if
    /// there was a conflict every time; or any read or write error.
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnOnce(&mut Attempt) -> Result<T> + Clone,
    ) -> Result<T> {
        self.try_transact(body).await
    }

    /// Runs a transaction like [`transact`](Self::transact), with a body that returns your own error type. If the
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
        let mut retries = Retries::start(self);
        loop {
            let mut attempt = Attempt::begin(retries.client()).await?;
            let result = match body.clone()(&mut attempt).await {
                // Whatever the body has made of that error, it has not seen the data.
                _ if attempt.is_compacted => None,
                result => Some(result?),
            };
            let Some(result) = result else {
                retries.after_conflict().await?;
                continue;
            };
            if attempt.written.is_empty() && attempt.fence.is_none() {
                return Ok(result);
            }
            retries.before_write()?;
            if attempt.commit().await? {
                return Ok(result);
            }
            retries.after_conflict().await?;
        }
    }
}
