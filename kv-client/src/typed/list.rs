//! [`List`]: reads or counts a range of a keyspace, in a transaction or outside.

use std::fmt;
use std::future::IntoFuture;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _};
use kv_types::{KeyRange, KeyValue};

use super::key::encoded;
use super::{AsKey, Key, KeyPrefix, Keyspace, Versioned};
use crate::error::Result;
use crate::kv::keys::{all, prefix};
use crate::kv::operation::Range;
use crate::kv::stm::{Attempt, Scan};

/// Reads values in the order of their keys, at one revision, when awaited. Created by [`Keyspace::list`] and
/// [`TypedAttempt::list`](super::TypedAttempt::list).
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let jobs = kv.keyspace::<u64, String>("jobs/");
/// for number in [9, 10, 11] {
///     jobs.put(number, &"sweep".to_owned()).await?;
/// }
/// assert_eq!(jobs.list().limit(1).await?[0].key, 9);
/// assert_eq!(jobs.list().range(..11).reverse().await?[0].key, 10);
/// assert_eq!(jobs.list().range(10..).count().await?, 2);
/// # Ok(()) });
/// ```
///
/// If a key or a value cannot be decoded, the call fails rather than return an incomplete list. To get the others, use
/// [`stream`](Self::stream).
#[must_use = "nothing is read until it is awaited"]
pub struct List<'a, K, V> {
    keyspace: Keyspace<K, V>,
    attempt: Option<&'a mut Attempt>,
    /// Without the prefix.
    range: KeyRange,
    limit: Option<u64>,
    reverse: bool,
}

impl<K: Key, V: 'static> Keyspace<K, V> {
    /// Lists or counts the values: all of them, or those of a range. [Example](List)
    #[doc(alias("range", "scan", "count"))]
    pub fn list(&self) -> List<'static, K, V> {
        List::new(self.clone(), None)
    }
}

impl<'a, K: Key, V: 'static> List<'a, K, V> {
    pub(super) fn new(keyspace: Keyspace<K, V>, attempt: Option<&'a mut Attempt>) -> Self {
        Self { keyspace, attempt, range: all(), limit: None, reverse: false }
    }

    /// Keeps only the keys in `range`. [Example](Self)
    pub fn range<Q: AsKey<K>>(self, range: impl RangeBounds<Q>) -> Self {
        self.within(encoded_range(&range))
    }

    /// Keeps only the keys that start with `start`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let orders = kv.keyspace::<(String, u64), u32>("orders/");
    /// for key in [("DE", 9), ("DE", 10), ("DK", 1)] {
    ///     orders.put(key, &1).await?;
    /// }
    /// let latest = orders.list().prefix(("DE",)).reverse().limit(1).await?;
    /// assert_eq!(latest[0].key, ("DE".to_owned(), 10));
    /// # Ok(()) });
    /// ```
    pub fn prefix(self, start: impl KeyPrefix<K>) -> Self {
        self.within(prefix(encoded(&start)))
    }

    /// Stops after this many keys. [Example](Self)
    pub const fn limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Starts with the highest key. [Example](Self)
    pub const fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Counts the keys, up to the [limit](Self::limit), without transferring their values. [Example](Self)
    ///
    /// # Errors
    /// Any read error.
    pub async fn count(mut self) -> Result<u64> {
        match self.in_attempt()? {
            Some((attempt, scan)) => attempt.count(scan).await,
            None => {
                let counted = self.keyspace.client.count(self.under(&self.keyspace.prefix)).await?;
                Ok(counted.count.min(self.limit.unwrap_or(u64::MAX)))
            }
        }
    }

    fn within(mut self, other: KeyRange) -> Self {
        self.range.start = other.start.max(self.range.start);
        self.range.end = other.end.into_iter().chain(self.range.end).min();
        self
    }

    /// Returns the range with `prefix` before its keys.
    fn under(&self, prefix: &Bytes) -> KeyRange {
        // The empty key would be the prefix of a scope, which is outside it.
        let is_empty = self.keyspace.prefix.is_empty() && self.range.start.is_empty();
        let join = |key: &[u8]| Bytes::from([prefix, key].concat());
        let start = join(if is_empty { b"\0" } else { &self.range.start });
        KeyRange { start, end: self.range.end.as_deref().map(join).or(crate::prefix(prefix).end) }
    }

    fn in_attempt(&mut self) -> Result<Option<(&'a mut Attempt, Scan)>> {
        let Some(attempt) = self.attempt.take() else { return Ok(None) };
        let prefix =
            self.keyspace.rescope(&self.keyspace.prefix, &attempt.client, "transaction")?;
        let scan = Scan { range: self.under(&prefix), limit: self.limit, reverse: self.reverse };
        Ok(Some((attempt, scan)))
    }

    /// Returns the read for a list outside a transaction, unless it needs none.
    fn read(&self) -> Option<Range> {
        let read = self.keyspace.client.range(self.under(&self.keyspace.prefix));
        let read = if self.reverse { read.reverse() } else { read };
        match self.limit {
            None => Some(read),
            Some(limit) => (limit > 0).then(|| read.limit(limit)),
        }
    }

    async fn items(&mut self) -> Result<Vec<KeyValue>> {
        let Some((attempt, scan)) = self.in_attempt()? else {
            let Some(read) = self.read() else { return Ok(Vec::new()) };
            return read.read_all().await;
        };
        let mut items = attempt.scan(scan).await?;
        let scope = self.keyspace.client.scope().len();
        items.iter_mut().for_each(|it| it.key = attempt.client.full_key(&it.key).slice(scope..));
        Ok(items)
    }
}

impl<K: Key, V: 'static> List<'static, K, V> {
    /// Reads the values page by page, at one revision. A key or a value that cannot be decoded yields an error
    /// [with its key](crate::Error::malformed_key), and the stream continues. Any other error ends it.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    ///
    /// kv.put_many([("limits/api", "plenty"), ("limits/web", "20")]).await?;
    /// let mut limits = kv.keyspace::<String, u32>("limits/").list().stream();
    /// assert!(limits.next().await.is_some_and(|api| api.is_err()));
    /// assert!(limits.next().await.transpose()?.is_some_and(|web| web.value == 20));
    /// # Ok(()) });
    /// ```
    pub fn stream(self) -> impl Stream<Item = Result<Versioned<K, V>>> + Send + Unpin + use<K, V> {
        let items = futures::stream::iter(self.read().map(Range::stream)).flatten();
        items.map(move |found| self.keyspace.decode(&found?))
    }
}

impl<'a, K: Key, V: 'static> IntoFuture for List<'a, K, V> {
    type Output = Result<Vec<Versioned<K, V>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let items = self.items().await?;
            items.iter().map(|found| self.keyspace.decode(found)).collect()
        })
    }
}

impl<K, V> fmt::Debug for List<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("List").field("keyspace", &self.keyspace).finish_non_exhaustive()
    }
}

/// Encodes a range of keys, without the prefix of their keyspace.
pub(super) fn encoded_range<K, Q: AsKey<K>>(range: &impl RangeBounds<Q>) -> KeyRange {
    let after = |key| Bytes::from([encoded(key), vec![0]].concat());
    let start = match range.start_bound() {
        Bound::Included(key) => encoded(key).into(),
        Bound::Excluded(key) => after(key),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match range.end_bound() {
        Bound::Included(key) => Some(after(key)),
        Bound::Excluded(key) => Some(encoded(key).into()),
        Bound::Unbounded => None,
    };
    KeyRange { start, end }
}
