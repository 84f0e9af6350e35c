//! Reading a range of keys: a page, all of it as a stream, or only the number of keys.
//!
//! All pages show the store at the same revision: that of the first page, which its [`Cursor`] passes on to the next ones.

use std::future::IntoFuture;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt as _};
use kv_types::{KeyRange, KeyValue, Projection, RangeRequest, Revision, calls};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::consistency::Consistency;
use crate::kv::history::Point;

/// The position after a page, to read the next one at the same revision.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::prefix;
///
/// for number in 0..3 {
///     kv.put(format!("item/{number}"), "").await?;
/// }
/// let first = kv.range(prefix("item/")).limit(2).await?;
/// let next = first.next.ok_or("there is one more")?;
/// assert_eq!(next.revision(), first.revision);
///
/// kv.put("item/3", "too late for this listing").await?;
/// let second = kv.range(prefix("item/")).from(next).await?;
/// assert_eq!(second.items.len(), 1);
/// # Ok(()) });
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Cursor {
    rest: KeyRange,
    reverse: bool,
    revision: Revision,
}

impl Cursor {
    /// Returns the revision of all pages. [Example](Self)
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the position after the last item of a page.
    pub(crate) fn after(last: &Bytes, range: KeyRange, reverse: bool, revision: Revision) -> Self {
        Self { rest: rest_after(range, last, reverse), reverse, revision }
    }

    /// Returns the rest of the range. For [tools](crate::tools).
    #[cfg(feature = "tools")]
    pub const fn rest(&self) -> &KeyRange {
        &self.rest
    }
}

/// A page of keys and values.
///
/// [Example](Cursor)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The items, in the requested order. Values are empty with [`Range::keys_only`].
    pub items: Vec<KeyValue>,
    /// The position of the next page; `None` if this is the last one.
    pub next: Option<Cursor>,
    /// The revision that the page shows.
    pub revision: Revision,
}

/// Reads a page of a range when awaited, or all of it with [`stream`](Range::stream). Created by
/// [`Client::range`]; can be dropped at any time.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::{Consistency, prefix};
///
/// for year in 2024..2027 {
///     kv.put(format!("report/{year}"), "done").await?;
/// }
/// let newest = kv
///     .range(prefix("report/"))
///     .reverse()
///     .limit(1)
///     .keys_only()
///     .consistency(Consistency::Session)
///     .timeout(Duration::from_secs(1))
///     .await?;
/// assert_eq!(newest.items[0].key, "report/2026");
/// assert_eq!(newest.items[0].value, "", "it was left out");
/// # Ok(()) });
/// ```
#[must_use = "nothing is read until it is awaited"]
#[derive(Clone, Debug)]
pub struct Range {
    client: Client,
    range: KeyRange,
    limit: Option<u64>,
    keys_only: bool,
    reverse: bool,
    point: Option<Point>,
    cursor: Option<Cursor>,
    consistency: Option<Consistency>,
    timeout: Option<Duration>,
}

impl Range {
    pub(crate) fn new(client: Client, range: KeyRange) -> Self {
        Self {
            client,
            range,
            limit: None,
            keys_only: false,
            reverse: false,
            point: None,
            cursor: None,
            consistency: None,
            timeout: None,
        }
    }

    /// Limits the number of items, in a page or in the whole stream. A page also ends at 1 MiB. [Example](Self)
    pub fn limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Omits the values. [Example](Self)
    pub fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    /// Returns the items in reverse order. [Example](Self)
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Reads the range as of `revision`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::prefix;
    ///
    /// let written = kv.put("job/1", "new").await?;
    /// kv.delete(prefix("job/")).await?;
    /// assert_eq!(kv.range(prefix("job/")).at(written.revision).await?.items.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn at(mut self, revision: Revision) -> Self {
        self.point = Some(Point::Revision(revision));
        self
    }

    /// Like [`at`](Self::at), with the revision at a time. That takes one more request. [Example](Client::revision_at)
    pub fn at_time(mut self, time: SystemTime) -> Self {
        self.point = Some(Point::Time(time));
        self
    }

    /// Continues after an earlier page, at the same revision and in the same order. This overrides the range,
    /// [`at`](Self::at) and [`reverse`](Self::reverse). [Example](Cursor)
    pub fn from(mut self, cursor: Cursor) -> Self {
        self.cursor = Some(cursor);
        self
    }

    /// Sets the consistency of the first page, instead of the client's. [Example](Self)
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    /// Sets a timeout for each page, retries included, instead of the client's.
    /// [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Reads all items, page by page, at one revision. The stream ends after the first error.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::TryStreamExt as _;
    /// use kv_client::prefix;
    ///
    /// kv.put("item/1", "a").await?;
    /// kv.put("item/2", "b").await?;
    /// let mut items = kv.range(prefix("item/")).stream();
    /// while let Some(item) = items.try_next().await? {
    ///     println!("{:?} at revision {:?}", item.key, items.revision());
    /// }
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn stream(self) -> RangeStream {
        RangeStream {
            left: self.limit,
            state: StreamState::Fetching(Box::pin(self.clone().page())),
            range: self,
        }
    }

    async fn page(self) -> Result<Page> {
        let consistency = self.consistency.unwrap_or(self.client.default_consistency());
        let (range, reverse, revision, consistency) = match self.cursor {
            Some(Cursor { rest, reverse, revision }) => {
                // Any node that has the revision returns the same page. With a single endpoint, a stale read stays
                // stale, so that the node can serve it alone.
                let consistency = match consistency {
                    Consistency::Stale { .. } if self.client.has_one_endpoint() => consistency,
                    Consistency::Stale { .. }
                    | Consistency::Linearizable
                    | Consistency::Session
                    | Consistency::AtLeast(_) => Consistency::AtLeast(revision),
                };
                (rest, reverse, Some(revision), consistency)
            }
            None => {
                (self.range, self.reverse, self.client.revision_of(self.point).await?, consistency)
            }
        };
        let call = calls::page(RangeRequest {
            range: range.clone(),
            limit: self.limit,
            reverse,
            projection: if self.keys_only { Projection::KeysOnly } else { Projection::KeyValues },
            revision,
            consistency: self.client.resolve(Some(consistency)),
        });
        let calls::Page { revision: read_at, items, more } =
            self.client.read(call, self.timeout).await?;
        // Further pages are read at the requested revision, or else at that of the first page.
        let revision = revision.unwrap_or(read_at);
        let next = match (more, items.last()) {
            (false, _) => None,
            (true, Some(last)) => Some(Cursor::after(&last.key, range, reverse, revision)),
            (true, None) => {
                return Err(Error::new(
                    ErrorKind::Protocol,
                    Effect::None,
                    "received an empty page that is not the last one",
                    "request at least one item; otherwise, check the version of the node",
                ));
            }
        };
        Ok(Page { items, next, revision })
    }
}

/// Returns the rest of `range` after `last`.
fn rest_after(range: KeyRange, last: &Bytes, reverse: bool) -> KeyRange {
    if reverse {
        return KeyRange { start: range.start, end: Some(last.clone()) };
    }
    // The smallest key above `last`.
    let mut start = BytesMut::with_capacity(last.len() + 1);
    start.put_slice(last);
    start.put_u8(0);
    KeyRange { start: start.freeze(), end: range.end }
}

impl IntoFuture for Range {
    type Output = Result<Page>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.page())
    }
}

/// The items of a range, read page by page at one revision. Created by [`Range::stream`].
///
/// [Example](Range::stream)
pub struct RangeStream {
    range: Range,
    /// The number of items left to return, if there is a limit.
    left: Option<u64>,
    state: StreamState,
}

enum StreamState {
    Fetching(BoxFuture<'static, Result<Page>>),
    Yielding { items: std::vec::IntoIter<KeyValue>, next: Option<Cursor> },
    Ended,
}

impl RangeStream {
    /// Returns the revision of all items, once the first one has arrived. [Example](Range::stream)
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        match (&self.range.cursor, self.range.point) {
            (Some(Cursor { revision, .. }), _) => Some(*revision),
            (None, Some(Point::Revision(revision))) => Some(revision),
            (None, Some(Point::Time(_)) | None) => None,
        }
    }
}

impl std::fmt::Debug for RangeStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RangeStream")
            .field("range", &self.range)
            .field("left", &self.left)
            .finish_non_exhaustive()
    }
}

impl Stream for RangeStream {
    type Item = Result<KeyValue>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            match &mut this.state {
                StreamState::Ended => return Poll::Ready(None),
                StreamState::Fetching(future) => match future.as_mut().poll(context) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Err(error)) => {
                        this.state = StreamState::Ended;
                        return Poll::Ready(Some(Err(error)));
                    }
                    Poll::Ready(Ok(page)) => {
                        this.range.point = Some(Point::Revision(page.revision));
                        this.state = StreamState::Yielding {
                            items: page.items.into_iter(),
                            next: page.next,
                        };
                    }
                },
                StreamState::Yielding { items, next } => {
                    if let Some(item) = items.next() {
                        this.left = this.left.map(|left| left.saturating_sub(1));
                        return Poll::Ready(Some(Ok(item)));
                    }
                    match next.take() {
                        Some(cursor) if this.left != Some(0) => {
                            this.range.cursor = Some(cursor);
                            this.range.limit = this.left;
                            let page = this.range.clone().page();
                            this.state = StreamState::Fetching(Box::pin(page));
                        }
                        Some(_) | None => this.state = StreamState::Ended,
                    }
                }
            }
        }
    }
}

/// The number of keys in a range.
///
/// [Example](Count)
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Counted {
    /// The number of keys.
    pub count: u64,
    /// The revision of the store at the time of the count.
    pub revision: Revision,
}

/// Counts the keys of a range when awaited. Created by [`Client::count`]; can be dropped at any time.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::{Consistency, prefix};
///
/// let written = kv.put("job/1", "new").await?;
/// let jobs = kv.count(prefix("job/")).consistency(Consistency::Session).timeout(Duration::from_secs(1));
/// let counted = jobs.await?;
/// assert_eq!((counted.count, counted.revision), (1, written.revision));
/// # Ok(()) });
/// ```
#[must_use = "nothing is counted until it is awaited"]
#[derive(Clone, Debug)]
pub struct Count {
    client: Client,
    range: KeyRange,
    point: Option<Point>,
    consistency: Option<Consistency>,
    timeout: Option<Duration>,
}

impl Count {
    pub(crate) fn new(client: Client, range: KeyRange) -> Self {
        Self { client, range, point: None, consistency: None, timeout: None }
    }

    /// Counts the keys as of `revision`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::prefix;
    ///
    /// let written = kv.put("job/1", "new").await?;
    /// kv.delete("job/1").await?;
    /// assert_eq!(kv.count(prefix("job/")).at(written.revision).await?.count, 1);
    /// # Ok(()) });
    /// ```
    pub fn at(mut self, revision: Revision) -> Self {
        self.point = Some(Point::Revision(revision));
        self
    }

    /// Like [`at`](Self::at), with the revision at a time. That takes one more request. [Example](Client::revision_at)
    pub fn at_time(mut self, time: SystemTime) -> Self {
        self.point = Some(Point::Time(time));
        self
    }

    /// Sets the consistency of this read, instead of the client's. [Example](Self)
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

impl IntoFuture for Count {
    type Output = Result<Counted>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let call = calls::count(RangeRequest {
                range: self.range,
                limit: None,
                reverse: false,
                projection: Projection::Count,
                revision: self.client.revision_of(self.point).await?,
                consistency: self.client.resolve(self.consistency),
            });
            let (revision, count) = self.client.read(call, self.timeout).await?;
            Ok(Counted { count, revision })
        })
    }
}

impl Range {
    /// Reads all items, at one revision.
    pub(crate) async fn read_all(self) -> Result<Vec<KeyValue>> {
        restart_if_compacted(|| self.clone().stream().try_collect()).await
    }
}

const RESTARTS_MAX: u32 = 5;

/// Repeats a read of the current state whose revision is compacted between two of its pages.
pub(crate) async fn restart_if_compacted<T, F: Future<Output = Result<T>>>(
    read: impl Fn() -> F,
) -> Result<T> {
    for _ in 0..RESTARTS_MAX {
        match read().await {
            Err(error) if error.kind() == ErrorKind::Compacted => {}
            result => return result,
        }
    }
    read().await.map_err(|error| match error.kind() == ErrorKind::Compacted {
        true => error.with_hint("try again, or keep more history (`history.time`)").retryable(true),
        false => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_continues_after_last_key() {
        let range = crate::between("a", "z");
        let last = Bytes::from_static(b"m");
        assert_eq!(rest_after(range.clone(), &last, false), crate::between(b"m\0", "z"));
        assert_eq!(rest_after(range, &last, true), crate::between("a", "m"));
    }

    #[tokio::test]
    async fn read_restarts_a_bounded_number_of_times() {
        for compactions in [RESTARTS_MAX, RESTARTS_MAX + 1] {
            let reads = std::cell::Cell::new(0);
            let read = async || match reads.replace(reads.get() + 1) < compactions {
                true => Err(Error::new(ErrorKind::Compacted, Effect::None, "compacted", "")),
                false => Ok(()),
            };
            let result = restart_if_compacted(&read).await.map_err(|error| error.is_retryable());
            assert_eq!(result, if compactions == RESTARTS_MAX { Ok(()) } else { Err(true) });
            assert_eq!(reads.get(), RESTARTS_MAX + 1);
        }
    }
}
