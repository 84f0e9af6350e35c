//! Reads of a single key.

use std::future::IntoFuture;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::{GetRequest, KeyValue, Revision, calls};

use crate::client::Client;
use crate::error::Result;
use crate::kv::consistency::Consistency;
use crate::kv::history::Point;
use crate::kv::keys::check_key;

/// Reads a key when awaited. Created by [`Client::get`]; can be dropped at any time.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::Consistency;
///
/// kv.put("mode", "on").await?;
/// let mode = kv.get("mode").consistency(Consistency::Session).timeout(Duration::from_secs(1));
/// assert!(mode.await?.is_some_and(|found| found.value == "on"));
/// # Ok(()) });
/// ```
#[must_use = "nothing is read until it is awaited"]
#[derive(Clone, Debug)]
pub struct Get {
    client: Client,
    key: Bytes,
    point: Option<Point>,
    consistency: Option<Consistency>,
    timeout: Option<Duration>,
}

/// The result of a read, with its revision.
///
/// [Example](Get::with_revision)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadAt {
    /// The revision of the store at the time of the read.
    pub revision: Revision,
    /// The key with its value; `None` if it did not exist.
    pub found: Option<KeyValue>,
}

impl Get {
    pub(crate) fn new(client: Client, key: Bytes) -> Self {
        Self { client, key, point: None, consistency: None, timeout: None }
    }

    /// Reads the key as of `revision`.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let first = kv.put("mode", "on").await?;
    /// kv.put("mode", "off").await?;
    /// let found = kv.get("mode").at(first.revision).await?;
    /// assert!(found.is_some_and(|found| found.value == "on"));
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

    /// Also returns the revision of the store at the time of the read.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::only;
    ///
    /// let read = kv.get("mode").with_revision().await?;
    /// assert!(read.found.is_none());
    /// // All changes after this read.
    /// let changes = kv.watch(only("mode")).from_revision(read.revision + 1).await?;
    /// # Ok(()) });
    /// ```
    pub fn with_revision(self) -> GetWithRevision {
        GetWithRevision { get: self }
    }

    async fn run(self) -> Result<ReadAt> {
        check_key(&self.key)?;
        let call = calls::get(GetRequest {
            key: self.key,
            revision: self.client.revision_of(self.point).await?,
            consistency: self.client.resolve(self.consistency),
        });
        let (revision, found) = self.client.read(call, self.timeout).await?;
        Ok(ReadAt { revision, found })
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<KeyValue>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.run().await?.found) })
    }
}

/// Reads a key, and returns the revision of the store with it, when awaited. Created by [`Get::with_revision`].
///
/// [Example](Get::with_revision)
#[must_use = "nothing is read until it is awaited"]
#[derive(Clone, Debug)]
pub struct GetWithRevision {
    get: Get,
}

impl IntoFuture for GetWithRevision {
    type Output = Result<ReadAt>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.get.run())
    }
}
