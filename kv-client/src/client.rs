//! The client: the entry point to everything else.
//!
//! A read runs in the future of its caller (`retry`). Writes, the polls of watches and each connection run in the `background`.
//! Connections are closed when the last clone is dropped. Every request passes through `write_fenced`, `read`, `changes` or
//! `administer`, which apply the client's `scope`.

#![expect(clippy::wildcard_enum_match_arm, reason = "only ranges can fall back on held history")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_types::calls::{Call, ManageCall, UnexpectedResponse};
use kv_types::{
    AdminRequest, BackupRequest, KeyRange, LeaseId, Request, Response, Revision, WatchRequest,
    WriteOperation, ttl::Ttls,
};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::admin::cluster::Cluster;
use crate::builder::ClientBuilder;
use crate::coordination::fence::Fence;
use crate::coordination::keeper::LeaseKeeper;
use crate::error::{Effect, Error, ErrorKind, Result, UNKNOWN_HINT, mismatch};
use crate::kv::consistency::{Consistency, SeenRevision};
use crate::kv::feed::retry_transient;
use crate::kv::keys::{IntoBytes, between};
use crate::kv::operation::{ConditionalPut, Count, DeleteTarget, Get, Put, Range};
use crate::kv::scope::Scope;
use crate::kv::transaction::Txn;
use crate::kv::watch_dedup::WatchDedup;
use crate::net::background::Background;
use crate::net::endpoints::Directory;
use crate::net::job::Lane;
use crate::net::retry::{self, Deadline, TIMEOUT_MAX};
use crate::net::sendable::check_write;
use crate::net::session::Sessions;

/// A client of the store. Clones are cheap, and share its connections; every method takes `&self`.
///
/// Concurrent calls, from any number of tasks, are sent in batches. A write is applied exactly once, even if requests
/// or responses are lost: the client retries it with the same tag until the store confirms the outcome, or the deadline
/// passes.
///
/// Any call can be dropped, or left unpolled in `select!`, without holding up another. The client runs its connections on the runtime
/// that created it, which must keep running. If that shuts down, the runtime of the next call takes over.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let same = kv.clone(); // The same connections, the same session.
/// kv.put("key-01", "content 01").await?;
/// assert!(same.get("key-01").await?.is_some_and(|found| found.value == "content 01"));
///
/// // Concurrent calls are sent in batches.
/// let writes = (0..100).map(|number| kv.put(format!("item/{number}"), "new").into_future());
/// futures::future::try_join_all(writes).await?;
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    scope: Scope,
    /// Whether a read of compacted history falls back on what backups hold.
    reads_held: bool,
    timeout: Duration,
    /// The start of the call that this handle serves, if several requests share one deadline.
    call_started: Option<Instant>,
}

#[derive(Debug)]
struct Inner {
    directory: Arc<Directory>,
    sessions: Arc<Sessions>,
    /// For revocations and logouts while other writes fill the first session.
    spare_sessions: Arc<Sessions>,
    seen: SeenRevision,
    leases: Arc<LeaseKeeper>,
    watch_dedup: Arc<WatchDedup>,
    settings: Settings,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) consistency: Consistency,
}

impl Client {
    /// Creates a client with default settings, and waits until one of the endpoints responds. Endpoints are client
    /// addresses of nodes, `host:port`; a string may contain several, separated by commas.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # use kv_client::Client;
    /// # let endpoints = cluster.endpoints();
    /// // Such as ["10.0.0.1:3331", "10.0.0.2:3331", "10.0.0.3:3331"].
    /// let kv = Client::connect(endpoints).await?;
    /// kv.put("key-01", "content 01").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`ClientBuilder::connect`].
    pub async fn connect<I>(endpoints: I) -> Result<Self>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        Self::builder().endpoints(endpoints).connect().await
    }

    /// Returns a builder to configure a client. [Example](ClientBuilder)
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    pub(crate) fn new(directory: Arc<Directory>, settings: Settings) -> Self {
        Self {
            inner: Arc::new(Inner {
                directory,
                sessions: Sessions::new(),
                spare_sessions: Sessions::new(),
                seen: SeenRevision::default(),
                leases: Arc::default(),
                watch_dedup: Arc::default(),
                settings,
            }),
            scope: Scope::default(),
            reads_held: false,
            timeout: settings.timeout,
            call_started: None,
        }
    }

    /// Returns a client whose calls have another [timeout](ClientBuilder::timeout). It shares this client's connections and
    /// scope. Use it for calls that have no `timeout` option, such as [`transact`](Self::transact).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    ///
    /// assert_eq!(kv.with_timeout(Duration::from_secs(30)).increment("visits", 1).await?, 1);
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Returns a client with the builder's timeout, for background work that all handles share.
    pub(crate) fn for_background(&self) -> Self {
        Self { timeout: self.inner.settings.timeout, call_started: None, ..self.clone() }
    }

    /// Returns a client whose requests all share one deadline. A call within another call keeps the outer deadline.
    pub(crate) fn start_call(&self) -> Self {
        Self { call_started: self.call_started.or_else(|| Some(Instant::now())), ..self.clone() }
    }

    /// Like [`start_call`](Self::start_call), for a call that may have a timeout of its own.
    pub(crate) fn start_call_within(&self, timeout: Option<Duration>) -> Self {
        self.with_timeout(timeout.unwrap_or(self.timeout)).start_call()
    }

    /// Returns the time until the deadline of the [current call](Self::start_call).
    pub(crate) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.call_started.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    /// Returns the deadline of a request. Fails if it has passed, since a write that is sent then has an unknown outcome.
    fn deadline(&self, timeout: Option<Duration>) -> Result<Deadline> {
        let (now, timeout) = (Instant::now(), timeout.unwrap_or(self.timeout));
        let started = self.call_started.unwrap_or(now);
        if now - started > timeout {
            let message = format!("the call did not finish within {timeout:?}");
            let hint = "raise the timeout, or do less in one call";
            return Err(Error::new(ErrorKind::Timeout, Effect::None, message, hint));
        }
        Ok(Deadline::since(started, timeout, self.inner.settings.attempt_timeout))
    }

    /// Returns a client that is confined to the keys under `prefix`. It adds the prefix to every key that it sends, and removes
    /// it from every key that it returns. It shares this client's connections and credentials, and can be scoped further.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::all;
    ///
    /// kv.put("blog/mode", "draft").await?;
    /// let shop = kv.scoped("shop/");
    /// shop.put("mode", "open").await?;
    /// assert!(kv.exists("shop/mode").await?);
    /// assert_eq!(shop.range(all()).await?.items[0].key, "mode");
    /// assert_eq!(shop.delete(all()).await?.count, 1, "the blog is not affected");
    /// assert_eq!(shop.scoped("eu/").scope(), "shop/eu/");
    /// # Ok(()) });
    /// ```
    ///
    /// * End the prefix with a separator: the scope `shop` also contains the keys of `shop2/`.
    /// * Locks and elections are per scope. Their keys are under the prefix, so permissions on the prefix suffice.
    /// * Revisions, lease ids and [`cluster`](Self::cluster) are shared by all scopes. Error messages show full keys, and the
    ///   limit on the length of a key includes the prefix.
    /// * Calls that could affect other keys fail with [`BadInput`](ErrorKind::BadInput): [`compact`](Cluster::compact),
    ///   changes to [users and roles](Self::access), and [`revoke_lease`](Self::revoke_lease).
    ///   [`Lease::revoke`](crate::Lease::revoke) works.
    ///
    /// The client enforces the scope. To have the cluster enforce it too, restrict the user's [permissions](crate::admin::Access).
    #[must_use]
    #[doc(alias("namespace", "with_prefix"))]
    pub fn scoped(&self, prefix: impl IntoBytes) -> Self {
        Self { scope: self.scope.nested(&prefix.into_bytes()), ..self.unscoped() }
    }

    /// Returns the full prefix that this client is confined to; empty if it is not scoped. [Example](Self::scoped)
    #[must_use]
    pub const fn scope(&self) -> &Bytes {
        self.scope.prefix()
    }

    pub(crate) fn unscoped(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), scope: Scope::default(), reads_held: false, ..*self }
    }

    /// Returns a client whose ranges and polls also see the compacted history that backups hold.
    /// For [tools](crate::tools).
    #[must_use]
    #[cfg(feature = "tools")]
    pub fn with_held_history(&self) -> Self {
        Self { reads_held: true, ..self.unscoped() }
    }

    /// Repeats a read that has failed with `error`, in case a backup holds its history.
    async fn read_held(&self, request: BackupRequest, error: Error) -> Result<Response> {
        if error.kind() != ErrorKind::Compacted {
            return Err(error);
        }
        Box::pin(self.administer(AdminRequest::Backup(request))).await
    }

    /// Returns a key with the prefix of the scope.
    pub(crate) fn full_key(&self, key: &[u8]) -> Bytes {
        self.scope.full_key(key)
    }

    /// Stores `value` under `key`. Keys are 1 to 4,096 bytes long; values are limited by the nodes, by default to 1 MiB.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let written = kv.put("city/NL/Delft", "103163").await?;
    /// println!("written at revision {}", written.revision);
    /// # Ok(()) });
    /// ```
    #[doc(alias = "set")]
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        Put::new(self.clone(), key.into_bytes(), value.into_bytes())
    }

    /// Attaches a key to a lease by its id, without changing the value; 0 detaches the key. This is a write with its own
    /// revision, and is refused if the key does not exist.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// use std::time::Duration;
    ///
    /// kv.put("session/7", "signed in").await?;
    /// let hour = kv.lease(Duration::from_secs(3600)).await?;
    /// assert!(kv.attach("session/7", hour.id()).await?.is_applied());
    /// let session = kv.get("session/7").await?.ok_or("it exists")?;
    /// assert_eq!((session.lease, &*session.value), (hour.id(), &b"signed in"[..]));
    ///
    /// assert!(!kv.attach("session/8", hour.id()).await?.is_applied(), "there is no such key");
    /// # Ok(()) });
    /// ```
    pub fn attach(&self, key: impl IntoBytes, lease: LeaseId) -> ConditionalPut {
        Put::attach(self.clone(), key.into_bytes(), lease)
    }

    /// Reads a key.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// kv.put("city/NL/Delft", "103163").await?;
    /// match kv.get("city/NL/Delft").await? {
    ///     Some(found) => assert_eq!(found.value, "103163"),
    ///     None => println!("there is no such key"),
    /// }
    /// # Ok(()) });
    /// ```
    pub fn get(&self, key: impl IntoBytes) -> Get {
        Get::new(self.clone(), key.into_bytes())
    }

    /// Deletes a key, or all keys of a range such as [`prefix("tmp/")`](crate::prefix).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::prefix;
    ///
    /// kv.put("tmp/1", "").await?;
    /// kv.put("tmp/2", "").await?;
    /// kv.put("tmp/3", "").await?;
    /// assert_eq!(kv.delete("tmp/1").await?.count, 1);
    /// assert_eq!(kv.delete(prefix("tmp/")).await?.count, 2);
    /// # Ok(()) });
    /// ```
    #[doc(alias("del", "remove"))]
    pub fn delete<T: DeleteTarget>(&self, target: T) -> T::Operation {
        target.delete_with(self.clone())
    }

    /// Reads a range of keys with their values, sorted by the bytes of the keys.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::prefix;
    ///
    /// kv.put("city/NL/Delft", "103163").await?;
    /// kv.put("city/NL/Gouda", "74099").await?;
    /// let page = kv.range(prefix("city/NL/")).await?;
    /// assert_eq!(page.items[1].key, "city/NL/Gouda");
    /// # Ok(()) });
    /// ```
    #[doc(alias("scan", "list"))]
    pub fn range(&self, range: KeyRange) -> Range {
        Range::new(self.clone(), range)
    }

    /// Counts the keys of a range.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::prefix;
    ///
    /// kv.put("job/1", "new").await?;
    /// assert_eq!(kv.count(prefix("job/")).await?.count, 1);
    /// # Ok(()) });
    /// ```
    pub fn count(&self, range: KeyRange) -> Count {
        Count::new(self.clone(), range)
    }

    /// Returns the current revision of the store, which includes every write acknowledged before this call.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let before = kv.revision().await?;
    /// let written = kv.put("key-01", "content 01").await?;
    /// assert_eq!(written.revision, before + 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    #[doc(alias = "ping")]
    pub async fn revision(&self) -> Result<Revision> {
        // This range is always empty.
        Ok(self.count(between("", "\0")).consistency(Consistency::Linearizable).await?.revision)
    }

    /// Starts a transaction: conditions, and two lists of operations. See [`transaction`](crate::kv::transaction).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::transaction::{key, put};
    ///
    /// let done = kv.txn().when([key("job/1").absent()]).then([put("job/1", "mine")]).commit().await?;
    /// assert!(done.is_applied());
    /// # Ok(()) });
    /// ```
    #[doc(alias("multi", "atomic"))]
    pub fn txn(&self) -> Txn {
        Txn::new(self.clone())
    }

    /// Returns a handle to the cluster's members, leader and status.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let status = kv.cluster().status().await?;
    /// println!("node {:?} leads in term {}", status.leader, status.term);
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        Cluster::new(self.clone())
    }

    /// Makes a call within the scope of this client. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn call<T>(&self, Call { request, decoder }: Call<T>) -> Result<T> {
        let is_read = matches!(request, Request::Get(_) | Request::Range(_) | Request::Watch(_));
        let effect = if is_read { Effect::None } else { Effect::Unknown };
        decoder.decode(self.execute(request).await?).map_err(|UnexpectedResponse| mismatch(effect))
    }

    /// Like [`call`](Self::call), for any request. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) fn execute(&self, request: Request) -> BoxFuture<'_, Result<Response>> {
        match request {
            Request::Write(write) => Box::pin(self.write(write.operation, None)),
            Request::Get(_) | Request::Range(_) => Box::pin(self.send_read(request, None)),
            Request::Admin(request) => Box::pin(self.administer(request)),
            Request::Watch(watch) => {
                let quiet = Duration::from_millis(watch.wait_ms.into());
                Box::pin(self.poll_changes(watch, quiet, false))
            }
        }
    }

    /// Sends a write exactly once, within the scope of this client.
    pub(crate) async fn write(
        &self,
        operation: WriteOperation,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        self.write_fenced(operation, None, timeout).await
    }

    /// Makes a write. With a fence, it must be a transaction.
    pub(crate) async fn write_fenced(
        &self,
        operation: WriteOperation,
        fence: Option<&Fence>,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        self.send_write(self.prepare_write(operation, Ttls::default(), fence)?, fence, timeout)
            .await
    }

    /// Applies the scope and the fence to a write, and checks that it can be sent.
    pub(crate) fn prepare_write(
        &self,
        operation: WriteOperation,
        mut ttls: Ttls,
        fence: Option<&Fence>,
    ) -> Result<(WriteOperation, Ttls)> {
        let operation = match fence {
            Some(fence) => fence.wrap(self.scope.apply(operation)?)?,
            None => self.scope.apply(operation)?,
        };
        ttls.0.iter_mut().for_each(|(key, _ttl_ms)| *key = self.full_key(key));
        check_write(&operation, &ttls).map(|()| (operation, ttls))
    }

    /// Sends a write that has been [prepared](Self::prepare_write) with `fence`.
    pub(crate) async fn send_write(
        &self,
        write: (WriteOperation, Ttls),
        fence: Option<&Fence>,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        let (inner, deadline) = (Arc::clone(&self.inner), self.deadline(timeout)?);
        let call = async move {
            let is_stuck = Lane::of_write(&write.0) == Lane::Release && inner.sessions.is_full();
            let sessions = if is_stuck { &inner.spare_sessions } else { &inner.sessions };
            retry::write(&inner.directory, sessions, write, deadline).await
        };
        let response = self.background().run(call).await.ok_or_else(interrupted)??;
        let inner = &*self.inner;
        inner.seen.observe(revision_of(&response), inner.directory.cluster_number());
        let response = self.scope.strip(response, Effect::Unknown)?;
        match fence {
            Some(fence) => fence.inner_response(response),
            None => Ok(response),
        }
    }

    pub(crate) async fn read<T>(&self, call: Call<T>, timeout: Option<Duration>) -> Result<T> {
        let response = self.send_read(call.request, timeout).await?;
        call.decoder.decode(response).map_err(|UnexpectedResponse| mismatch(Effect::None))
    }

    async fn send_read(&self, request: Request, timeout: Option<Duration>) -> Result<Response> {
        let inner = &*self.inner;
        let deadline = self.deadline(timeout)?;
        let request = self.scope.apply(request)?;
        let held = match &request {
            Request::Range(range) if self.reads_held => Some(Box::new(range.clone())),
            _ => None,
        };
        let response = match (retry::read(&inner.directory, request, false, deadline).await, held) {
            (Err(error), Some(range)) => {
                Box::pin(self.read_held(BackupRequest::Range(*range), error)).await?
            }
            (response, _) => response?,
        };
        inner.seen.observe(revision_of(&response), inner.directory.cluster_number());
        self.scope.strip(response, Effect::None)
    }

    /// Long-polls: a node waits up to `quiet` for changes before it responds. The request is retried, on any node,
    /// until there is a response or a permanent error.
    async fn wait_for(
        &self,
        request: Request,
        quiet: Duration,
        is_resumed: bool,
    ) -> Result<Response> {
        let attempt_timeout = quiet + self.inner.settings.timeout;
        loop {
            let (directory, request) = (Arc::clone(&self.inner.directory), request.clone());
            let poll = async move {
                let deadline = || Deadline::after(2 * attempt_timeout, Some(attempt_timeout));
                retry_transient(|| retry::read(&directory, request.clone(), is_resumed, deadline()))
                    .await
            };
            // Its timers must not belong to the runtime of whichever watcher polls it first.
            if let Some(result) = self.background().run(poll).await {
                return result;
            }
            yield_now().await;
        }
    }

    /// Long-polls for changes. Identical concurrent requests share one response. `is_resumed` is true if a node has accepted
    /// the watch before.
    pub(crate) async fn poll_changes(
        &self,
        watch: WatchRequest,
        quiet: Duration,
        is_resumed: bool,
    ) -> Result<Response> {
        let watch = self.scope.apply(watch)?;
        let held = self.reads_held.then(|| BackupRequest::Changes(watch.clone()));
        let result = self.inner.watch_dedup.get_or_send((watch.clone(), is_resumed), || {
            let client = self.clone();
            Box::pin(async move { client.wait_for(Request::Watch(watch), quiet, is_resumed).await })
        });
        match (result.await, held) {
            (Err(error), Some(held)) => self.read_held(held, error).await,
            (response, _) => self.scope.strip(response?, Effect::None),
        }
    }

    pub(crate) fn background(&self) -> &Background {
        &self.inner.directory.background
    }

    pub(crate) fn lease_keeper(&self) -> Arc<LeaseKeeper> {
        Arc::clone(&self.inner.leases)
    }

    pub(crate) async fn administer(&self, request: AdminRequest) -> Result<Response> {
        let inner = &*self.inner;
        let request = self.scope.apply(request)?;
        let response = retry::administer(&inner.directory, request, self.deadline(None)?).await?;
        self.scope.strip(response, Effect::None)
    }

    /// Sends an operator's request. The scope does not apply to it. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn manage<T>(&self, call: ManageCall<T>) -> Result<T> {
        let response = retry::manage(&self.inner.directory, call.request, self.deadline(None)?);
        call.decoder.decode(response.await?).map_err(|UnexpectedResponse| mismatch(Effect::None))
    }

    /// Waits until an endpoint responds, or fails after the timeout.
    pub(crate) async fn wait_for_any_endpoint(&self) -> Result<()> {
        self.cluster().wait_for_any(self.inner.settings.timeout).await
    }

    /// Returns the endpoints, and what is known about them. For [tools](crate::tools).
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) fn directory(&self) -> &Directory {
        &self.inner.directory
    }

    pub(crate) fn has_one_endpoint(&self) -> bool {
        self.inner.directory.len() == 1
    }

    pub(crate) fn default_timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn default_consistency(&self) -> Consistency {
        self.inner.settings.consistency
    }

    /// Converts a read's consistency, or the default, to its wire form.
    pub(crate) fn resolve(&self, consistency: Option<Consistency>) -> kv_types::Consistency {
        let inner = &*self.inner;
        let consistency = consistency.unwrap_or(inner.settings.consistency);
        inner.seen.resolve(consistency, inner.directory.cluster_number())
    }
}

/// Returns the error for a write whose runtime has shut down.
pub(crate) fn interrupted() -> Error {
    let message = "write outcome unknown: the runtime of the client has shut down";
    Error::new(ErrorKind::OutcomeUnknown, Effect::Unknown, message, UNKNOWN_HINT)
}

/// Returns the revision in a response, or 0 if it has none.
fn revision_of(response: &Response) -> Revision {
    match response {
        Response::Session { .. }
        | Response::Admin(_)
        | Response::Lease { .. }
        | Response::Compacted { .. } => Revision::ZERO,
        Response::Written { revision, .. }
        | Response::Deleted { revision, .. }
        | Response::Refused { revision, .. }
        | Response::Value { revision, .. }
        | Response::Page { revision, .. }
        | Response::Count { revision, .. }
        | Response::Transaction { revision, .. }
        | Response::Changes { revision, .. } => *revision,
    }
}
