//! Watches: every change to some keys, exactly once and in order, optionally after their current state.
//!
//! A watch long-polls: the client tracks its revision, and requests later changes from any node. So it resumes where it
//! was when a node fails or the leader changes, and a watch that is not read costs nothing.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use kv_types::{Change, Fault, KeyRange, KeyValue, Response, WatchRequest};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::history::Point;
use crate::kv::keys::only;
use crate::kv::operation::{mismatch, restart_if_compacted};
use crate::net::incompatible::recreated;

/// If nothing changes, a node responds after this time, to show that it is alive.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// A builder for a watch. Created by [`Client::watch`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use futures::StreamExt as _;
/// use kv_client::{WatchEvent, prefix};
///
/// kv.put("job/1", "new").await?;
/// let mut events = kv
///     .watch(prefix("job/"))
///     .and(prefix("worker/"))
///     .with_initial_state()
///     .previous()
///     .resync()
///     .open();
/// let Some(WatchEvent::State { items, .. }) = events.next().await.transpose()? else {
///     return Err("the state comes first".into());
/// };
/// assert_eq!(items.len(), 1);
///
/// kv.put("job/1", "done").await?;
/// let Some(WatchEvent::Changes { changes, .. }) = events.next().await.transpose()? else {
///     return Err("then what has changed since".into());
/// };
/// assert!(changes[0].now.as_ref().is_some_and(|job| job.value == "done"));
/// assert!(changes[0].previous.as_ref().is_some_and(|job| job.value == "new"));
/// # Ok(()) });
/// ```
#[must_use = "nothing is watched until it is opened"]
#[derive(Clone, Debug)]
pub struct Watch {
    client: Client,
    ranges: Vec<KeyRange>,
    from: Option<Point>,
    initial_state: bool,
    resync: bool,
    previous: bool,
    /// A revision that the store is known to have reached.
    settled: u64,
}

/// An event of a watch.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use futures::StreamExt as _;
/// use kv_client::{WatchEvent, prefix};
///
/// kv.put("job/1", "new").await?;
/// let mut events = kv.watch(prefix("job/")).with_initial_state().open();
/// while let Some(event) = events.next().await.transpose()? {
///     match &event {
///         WatchEvent::State { items, .. } => println!("{} jobs", items.len()),
///         WatchEvent::Changes { changes, .. } => println!("{} changes", changes.len()),
///         WatchEvent::Progress { .. } => println!("nothing new"),
///     }
///     println!("to resume later, start after revision {}", event.revision());
/// #   break;
/// }
/// # Ok(()) });
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchEvent {
    /// The complete state of the ranges as of `revision`. Sent first if it was requested, and again whenever missed
    /// changes are no longer in the history.
    State {
        /// The revision of the store.
        revision: u64,
        /// All keys of the ranges, in order.
        items: Vec<KeyValue>,
    },
    /// All changes made by one revision.
    Changes {
        /// The revision of the changes.
        revision: u64,
        /// The changes, each key once: deletes by key, then puts in the order of their transaction.
        changes: Vec<Change>,
    },
    /// All changes up to this revision have been delivered.
    Progress {
        /// The revision that the watch has reached.
        revision: u64,
    },
}

impl WatchEvent {
    /// Returns the revision up to which all changes have been delivered. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> u64 {
        match self {
            Self::State { revision, .. }
            | Self::Changes { revision, .. }
            | Self::Progress { revision } => *revision,
        }
    }
}

impl Client {
    /// Watches a range of keys; [`and`](Watch::and) adds further ranges. [Example](Watch)
    pub fn watch(&self, range: KeyRange) -> Watch {
        Watch {
            client: self.clone(),
            ranges: vec![range],
            from: None,
            initial_state: false,
            resync: false,
            previous: false,
            settled: 0,
        }
    }

    /// Waits until the key that was created at this revision is deleted.
    pub(crate) async fn wait_for_deletion(&self, key: &Bytes, created: u64) -> Result<()> {
        let is_same_key =
            |found: Option<&KeyValue>| found.is_some_and(|it| it.create_revision == created);
        let mut watch = WatchState::new(self.watch(only(key)));
        loop {
            watch.seen = Some(self.revision_with_retry().await?);
            if !is_same_key(retry_transient(|| self.get(key).into_future()).await?.as_ref()) {
                return Ok(());
            }
            loop {
                match watch.changes().await {
                    Ok(changes)
                        if changes.iter().any(|change| !is_same_key(change.now.as_ref())) =>
                    {
                        return Ok(());
                    }
                    Ok(_still_there) => {}
                    // The current state shows what was missed.
                    Err(error) if error.kind() == ErrorKind::Compacted => break,
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

impl Watch {
    /// Adds a range to watch. [Example](Self)
    pub fn and(mut self, range: KeyRange) -> Self {
        self.ranges.push(range);
        self
    }

    /// Starts with the changes of this revision, which must still be in the history. By default, a watch starts with
    /// the first change after it was opened.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    /// use kv_client::{WatchEvent, prefix};
    ///
    /// let first = kv.put("job/1", "new").await?;
    /// kv.delete("job/1").await?;
    /// let mut events = kv.watch(prefix("job/")).from_revision(first.revision).open();
    /// for revision in [first.revision, first.revision + 1] {
    ///     let event = events.next().await.transpose()?;
    ///     assert!(event.is_some_and(|event| event.revision() == revision));
    /// }
    /// # Ok(()) });
    /// ```
    pub fn from_revision(mut self, revision: u64) -> Self {
        self.from = Some(Point::Revision(revision));
        self
    }

    /// Like [`from_revision`](Self::from_revision), with the first revision at or after a time.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    /// use kv_client::prefix;
    ///
    /// let start = std::time::SystemTime::now();
    /// let written = kv.put("job/1", "new").await?;
    /// let event = kv.watch(prefix("job/")).since(start).open().next().await.transpose()?;
    /// assert!(event.is_some_and(|event| event.revision() == written.revision));
    /// # Ok(()) });
    /// ```
    pub fn since(mut self, time: SystemTime) -> Self {
        self.from = Some(Point::Time(time));
        self
    }

    /// Starts with the current state of the ranges; all later changes follow. [Example](Self)
    pub fn with_initial_state(mut self) -> Self {
        self.initial_state = true;
        self
    }

    /// Restarts with the current state, instead of failing with [`Compacted`](ErrorKind::Compacted), if missed changes
    /// are no longer in the history. [Example](Self)
    pub fn resync(mut self) -> Self {
        self.resync = true;
        self
    }

    /// Includes the previous value of each key. Changes at the compaction revision may lack it. [Example](Self)
    pub fn previous(mut self) -> Self {
        self.previous = true;
        self
    }

    /// Declares that the store has reached `revision`, so that polls up to there need not wait for changes.
    #[doc(hidden)]
    pub const fn settled(mut self, revision: u64) -> Self {
        self.settled = revision;
        self
    }

    /// Opens the watch. No request is made until the stream is polled. It ends after the first error; temporary failures, such
    /// as a dead node or an election, are not errors. [Example](Self)
    #[must_use]
    pub fn open(self) -> WatchStream {
        let mut watching = WatchState::new(self);
        WatchStream {
            ready: VecDeque::new(),
            next: Some(Box::pin(async move {
                let events = watching.next().await;
                (watching, events)
            })),
        }
    }
}

type Step = BoxFuture<'static, (WatchState, Result<Vec<WatchEvent>>)>;

/// The events of a watch. Created by [`Watch::open`].
///
/// [Example](Watch)
pub struct WatchStream {
    ready: VecDeque<WatchEvent>,
    next: Option<Step>,
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream").field("ready", &self.ready.len()).finish_non_exhaustive()
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchEvent>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(event)));
            }
            let Some(step) = &mut self.next else { return Poll::Ready(None) };
            let Poll::Ready((mut watching, events)) = step.as_mut().poll(context) else {
                return Poll::Pending;
            };
            match events {
                Ok(events) => {
                    self.ready.extend(events);
                    self.next = Some(Box::pin(async move {
                        let events = watching.next().await;
                        (watching, events)
                    }));
                }
                Err(error) => {
                    self.next = None;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

/// The position of a watch.
struct WatchState {
    watch: Watch,
    /// All changes up to this revision were delivered.
    seen: Option<u64>,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that `seen` belongs to.
    cluster: u64,
}

impl WatchState {
    fn new(watch: Watch) -> Self {
        let cluster = watch.client.directory().cluster_number();
        Self { watch, seen: None, cluster }
    }

    async fn next(&mut self) -> Result<Vec<WatchEvent>> {
        if let Some(from) = self.watch.from.take() {
            let first = match from {
                Point::Revision(revision) => Ok(revision),
                Point::Time(time) => {
                    retry_transient(|| self.watch.client.revision_since(time)).await
                }
            };
            match first {
                Err(error) if self.watch.resync && was_missed(&error) => {
                    self.watch.initial_state = true
                }
                first => self.seen = Some(first?.saturating_sub(1)),
            }
        }
        if self.seen.is_none() {
            self.cluster = self.watch.client.directory().cluster_number();
            let event = if self.watch.initial_state {
                restart_if_compacted(|| self.state()).await?
            } else {
                WatchEvent::Progress { revision: self.watch.client.revision_with_retry().await? }
            };
            self.seen = Some(event.revision());
            return Ok(vec![event]);
        }
        let changes = match self.changes().await {
            Err(error) if self.watch.resync && was_missed(&error) => {
                self.cluster = self.watch.client.directory().cluster_number();
                let state = restart_if_compacted(|| self.state()).await?;
                self.seen = Some(state.revision());
                return Ok(vec![state]);
            }
            result => result?,
        };
        let seen = self.seen.unwrap_or_default();
        let mut events: Vec<WatchEvent> = Vec::new();
        for change in changes {
            match events.last_mut() {
                Some(WatchEvent::Changes { revision, changes }) if *revision == change.revision => {
                    changes.push(change);
                }
                _ => events
                    .push(WatchEvent::Changes { revision: change.revision, changes: vec![change] }),
            }
        }
        // Nothing has changed, or only other keys have.
        if events.last().is_none_or(|last| last.revision() < seen) {
            events.push(WatchEvent::Progress { revision: seen });
        }
        Ok(events)
    }

    /// Polls for the next changes. Also returns after a while without any.
    async fn changes(&mut self) -> Result<Vec<Change>> {
        let client = &self.watch.client;
        if self.cluster != client.directory().cluster_number() {
            return Err(recreated());
        }
        let after = self.seen.unwrap_or_default();
        let wait = if after < self.watch.settled { Duration::ZERO } else { POLL_TIMEOUT };
        let request = WatchRequest {
            ranges: self.watch.ranges.clone(),
            after,
            previous: self.watch.previous,
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        };
        match client.changes(request, POLL_TIMEOUT).await {
            Ok(Response::Changes { revision, changes }) => {
                self.seen = Some(revision);
                Ok(changes)
            }
            Ok(other) => Err(mismatch("a watch", &other, Effect::None)),
            Err(error) => Err(match error.oldest_revision() {
                // The nodes report the revision before the requested one.
                Some(oldest) => {
                    let wanted = Fault::Compacted { requested: after + 1, oldest };
                    Error::from_wire(&wanted, Effect::None)
                }
                None => error,
            }),
        }
    }

    /// Reads the current state of the ranges, at one revision.
    async fn state(&self) -> Result<WatchEvent> {
        let client = &self.watch.client;
        let revision = client.revision_with_retry().await?;
        let mut items = Vec::new();
        for range in &self.watch.ranges {
            let first = client.range(range.clone());
            let mut page = retry_transient(|| first.clone().at(revision).into_future()).await?;
            loop {
                items.append(&mut page.items);
                let Some(next) = page.next.take() else { break };
                page = retry_transient(|| first.clone().from(next.clone()).into_future()).await?;
            }
        }
        items.sort_by(|a: &KeyValue, b: &KeyValue| a.key.cmp(&b.key));
        items.dedup_by(|a, b| a.key == b.key);
        Ok(WatchEvent::State { revision, items })
    }
}

/// Returns whether an error is transient. A watch retries those without a deadline.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.is_retryable() || error.kind() == ErrorKind::OutcomeUnknown
}

/// Returns whether a watch can recover from this error by restarting with the current state.
pub(crate) fn was_missed(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Compacted | ErrorKind::AnotherCluster)
}

/// Retries a request until there is a response or a permanent error.
pub(crate) async fn retry_transient<T, F>(request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    loop {
        match request().await {
            Err(error) if is_transient(&error) => {}
            result => return result,
        }
    }
}
