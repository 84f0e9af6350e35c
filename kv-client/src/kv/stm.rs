//! [`Client::transact`]: optimistic transactions, retried after a conflict.
//!
//! The body reads a snapshot of the store at one revision, and collects writes. They are applied atomically, on condition that
//! nothing it has read has changed; otherwise the body runs again. So it should have no other side effects: it may run several
//! times, but its writes take effect once.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use futures::TryStreamExt as _;
use kv_types::{
    Check, Compare, CompareKeys, KeyRange, KeyValue, LeaseId, Relation, Response, Revision,
    Transaction, TransactionOperation, WriteOperation, ttl::Ttls,
};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::guard::LockGuard;
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::consistency::Consistency;
use crate::kv::keys::{IntoBytes, check_key, check_value, only};
use crate::kv::operation::Lifetime;
use crate::kv::optimistic::Retries;
use crate::kv::ttl::checked_ms;
use crate::net::sendable::OPERATIONS_MAX;

const LONG_LIST_HINT: &str =
    "each key that a transaction lists or counts is one of its operations, so set a limit";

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
    /// The ranges of which all keys are in `read`.
    ranges: Vec<KeyRange>,
    /// The ranges that a node has counted, with their counts. Their keys are fetched only if the run writes.
    counted: Vec<(KeyRange, u64)>,
    /// The new values; `None` to delete the key.
    written: BTreeMap<Bytes, Option<(Bytes, Lifetime)>>,
    pub(crate) fence: Option<Fence>,
    /// True if a read has failed because the revision was compacted meanwhile.
    is_compacted: bool,
}

/// The state of a key when it was read; all zero if it did not exist.
#[derive(Clone, Default, Debug)]
struct Read {
    /// The revision of its last change.
    revision: Revision,
    lease: LeaseId,
    /// `None` also if the key was only counted.
    #[cfg_attr(
        not(feature = "typed"),
        expect(dead_code, reason = "only a typed put needs the old value")
    )]
    value: Option<Bytes>,
}

/// The first keys of a range, from either end.
pub(crate) struct Scan {
    pub(crate) range: KeyRange,
    pub(crate) limit: Option<u64>,
    pub(crate) reverse: bool,
}

impl From<&KeyValue> for Read {
    fn from(found: &KeyValue) -> Self {
        Self { revision: found.mod_revision, lease: found.lease, value: Some(found.value.clone()) }
    }
}

impl Attempt {
    async fn begin(client: &Client) -> Result<Self> {
        Ok(Self {
            revision: client.revision().await?,
            client: client.clone(),
            read: BTreeMap::new(),
            ranges: Vec::new(),
            counted: Vec::new(),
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

    /// Reads a range as it was when this run began, with its own writes applied. Those have the revision 0. [Example](Self)
    ///
    /// # Errors
    /// Any read error.
    pub async fn range(&mut self, range: KeyRange) -> Result<Vec<KeyValue>> {
        self.scan(Scan { range, limit: None, reverse: false }).await
    }

    pub(crate) async fn scan(&mut self, scan: Scan) -> Result<Vec<KeyValue>> {
        self.scan_with_own_writes(scan, true).await
    }

    #[cfg(feature = "typed")]
    pub(crate) async fn count(&mut self, scan: Scan) -> Result<u64> {
        if scan.limit.is_some() || self.written_in(&scan.range).next().is_some() {
            return Ok(self.scan_with_own_writes(scan, false).await?.len() as u64);
        }
        let count = self.client.count(scan.range.clone()).at(self.revision);
        let count = self.note_compaction(count.consistency(Consistency::Session).await)?.count;
        self.counted.push((scan.range, count));
        Ok(count)
    }

    async fn scan_with_own_writes(
        &mut self,
        scan: Scan,
        has_values: bool,
    ) -> Result<Vec<KeyValue>> {
        let deleted = self.written_in(&scan.range).filter(|(_key, it)| it.is_none()).count() as u64;
        let enough = scan.limit.map(|limit| limit.saturating_add(deleted));
        let stored =
            self.fetch(Scan { range: scan.range.clone(), limit: enough, ..scan }, has_values);
        let mut items =
            BTreeMap::from_iter(stored.await?.into_iter().map(|it| (it.key.clone(), it)));
        for (key, written) in self.written_in(&scan.range) {
            match written.clone() {
                Some((value, _lifetime)) => items.insert(key.clone(), uncommitted(key, value)),
                None => items.remove(key),
            };
        }
        let mut items = Vec::from_iter(items.into_values());
        if scan.reverse {
            items.reverse();
        }
        items.truncate(scan.limit.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX));
        Ok(items)
    }

    /// Reads keys from the store, and makes the commit depend on them, and on there being no others up to the last one.
    async fn fetch(&mut self, scan: Scan, has_values: bool) -> Result<Vec<KeyValue>> {
        let Scan { mut range, limit, reverse } = scan;
        if limit == Some(0) {
            return Ok(Vec::new());
        }
        let read = self.client.range(range.clone()).at(self.revision);
        let read = read.limit(limit.unwrap_or(u64::MAX)).consistency(Consistency::Session);
        let read = if reverse { read.reverse() } else { read };
        let read = if has_values { read } else { read.keys_only() };
        let items: Vec<_> = self.note_compaction(read.stream().try_collect().await)?;
        for item in &items {
            let read = self.read.entry(item.key.clone()).or_default();
            read.revision = item.mod_revision;
            if has_values {
                *read = item.into();
            }
        }
        match items.last().filter(|_| limit == Some(items.len() as u64)) {
            Some(last) if reverse => range.start = last.key.clone(),
            Some(last) => range.end = only(&last.key).end,
            None => {}
        }
        self.ranges.push(range);
        Ok(items)
    }

    /// Fetches the keys that were counted. Only a condition on each notices its deletion.
    async fn fetch_counted(&mut self) -> Result<()> {
        for (range, count) in std::mem::take(&mut self.counted) {
            if count > OPERATIONS_MAX as u64 {
                let message = format!("a transaction that writes cannot depend on {count} keys");
                return Err(Error::new(ErrorKind::TooLarge, Effect::None, message, LONG_LIST_HINT));
            }
            self.fetch(Scan { range, limit: None, reverse: false }, false).await?;
        }
        Ok(())
    }

    fn written_in<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Option<(Bytes, Lifetime)>)> {
        let from_start =
            self.written.range::<Bytes, _>((Bound::Included(&range.start), Bound::Unbounded));
        from_start.take_while(|(key, _written)| range.contains(key))
    }

    /// Returns the value of a key, if this run has read or written it.
    #[cfg(feature = "typed")]
    pub(crate) fn seen(&self, key: &Bytes) -> Option<&Bytes> {
        match self.written.get(key) {
            Some(written) => written.as_ref().map(|(value, _lifetime)| value),
            None => self.read.get(key)?.value.as_ref(),
        }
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
        match self.client.write_with_ttls(operation, ttls, self.fence.as_ref()).await {
            Ok(Response::Transaction { result, .. }) => Ok(result.succeeded),
            Err(error)
                if matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::BadInput)
                    && self.read.len() > self.written.len()
                    && !self.ranges.is_empty() =>
            {
                let hint = format!("{}; {LONG_LIST_HINT}", error.hint());
                Err(error.with_hint(hint))
            }
            Err(error) => Err(error),
            Ok(_) => Err(mismatch(Effect::Unknown)),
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

/// Returns a key that a run has written, as its own ranges show it.
fn uncommitted(key: &Bytes, value: Bytes) -> KeyValue {
    let (key, none) = (key.clone(), Revision::ZERO);
    KeyValue {
        key,
        value,
        create_revision: none,
        mod_revision: none,
        version: 0,
        lease: LeaseId::NONE,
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
            if !attempt.written.is_empty() {
                match attempt.fetch_counted().await {
                    Err(_) if attempt.is_compacted => {
                        retries.after_conflict().await?;
                        continue;
                    }
                    fetched => fetched?,
                }
            }
            retries.before_write()?;
            if attempt.commit().await? {
                return Ok(result);
            }
            retries.after_conflict().await?;
        }
    }
}
