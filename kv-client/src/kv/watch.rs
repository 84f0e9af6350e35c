//! Watches: every change to some keys, exactly once and in order, optionally after their current state.

use std::collections::VecDeque;
use std::future::IntoFuture;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use kv_types::{Change, KeyRange, KeyValue, Revision};

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::consistency::Consistency;
use crate::kv::feed::{Feed, Update, retry_transient};
use crate::kv::history::Point;
use crate::kv::keys::only;

/// Starts a watch when awaited. Created by [`Client::watch`].
///
/// The stream then delivers every later change, however long it takes until it is first polled. It ends after the first error;
/// temporary failures, such as a dead node or an election, are not errors.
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
///     .await?;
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
#[must_use = "nothing is watched until it is awaited"]
#[derive(Clone, Debug)]
pub struct Watch {
    pub(super) client: Client,
    pub(super) ranges: Vec<KeyRange>,
    pub(super) from: Option<Point>,
    pub(super) initial_state: bool,
    pub(super) resync: bool,
    pub(super) previous: bool,
    /// A revision that the store is known to have reached.
    pub(super) settled: Revision,
}

/// An event of a watch.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use futures::StreamExt as _;
/// use kv_client::{WatchEvent, prefix};
///
/// kv.put("job/1", "new").await?;
/// let mut events = kv.watch(prefix("job/")).with_initial_state().await?;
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
        revision: Revision,
        /// All keys of the ranges, in order.
        items: Vec<KeyValue>,
    },
    /// All changes made by one revision.
    Changes {
        /// The revision of the changes.
        revision: Revision,
        /// The changes, each key once: deletes by key, then puts in the order of their transaction.
        changes: Vec<Change>,
    },
    /// All changes up to this revision have been delivered.
    Progress {
        /// The revision that the watch has reached.
        revision: Revision,
    },
}

impl WatchEvent {
    /// Returns the revision up to which all changes have been delivered. [Example](Self)
    #[must_use]
    pub const fn revision(&self) -> Revision {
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
            settled: Revision::ZERO,
        }
    }

    /// Waits until a key does not exist. With `created`, a key that was created at another revision counts as another one.
    pub(crate) async fn wait_for_deletion(
        &self,
        key: &Bytes,
        created: Option<Revision>,
    ) -> Result<()> {
        let is_same_key = |found: Option<&KeyValue>| {
            found.is_some_and(|it| created.is_none_or(|created| it.create_revision == created))
        };
        let mut feed = Feed::new(self.watch(only(key)));
        loop {
            let read = self.get(key).consistency(Consistency::Linearizable).with_revision();
            let read = retry_transient(|| read.clone().into_future()).await?;
            if !is_same_key(read.found.as_ref()) {
                return Ok(());
            }
            feed.skip_to(read.revision);
            loop {
                match feed.next().await {
                    Ok(Update::Changes { changes, .. })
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
    /// the first change after it was awaited.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    /// use kv_client::{WatchEvent, prefix};
    ///
    /// let first = kv.put("job/1", "new").await?;
    /// kv.delete("job/1").await?;
    /// let mut events = kv.watch(prefix("job/")).from_revision(first.revision).await?;
    /// for revision in [first.revision, first.revision + 1] {
    ///     let event = events.next().await.transpose()?;
    ///     assert!(event.is_some_and(|event| event.revision() == revision));
    /// }
    /// # Ok(()) });
    /// ```
    pub fn from_revision(mut self, revision: Revision) -> Self {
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
    /// let event = kv.watch(prefix("job/")).since(start).await?.next().await.transpose()?;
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
    /// are no longer in the history. It does the same at a revision that is [too large](ErrorKind::TooLarge) for a watch.
    /// [Example](Self)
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
    /// For [tools](crate::tools).
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) const fn settled(mut self, revision: Revision) -> Self {
        self.settled = revision;
        self
    }
}

impl IntoFuture for Watch {
    type Output = Result<WatchStream>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut feed = Feed::new(self);
            feed.start().await?;
            Ok(WatchStream::new(feed))
        })
    }
}

type Step = BoxFuture<'static, (Feed, Result<Update>)>;

/// The events of a watch. Created by awaiting a [`Watch`].
///
/// [Example](Watch)
#[must_use = "the watch ends when this is dropped"]
pub struct WatchStream {
    ready: VecDeque<WatchEvent>,
    next: Option<Step>,
}

impl WatchStream {
    fn new(feed: Feed) -> Self {
        Self { ready: VecDeque::new(), next: Some(step(feed)) }
    }

    /// Queues the events of an update.
    fn push(&mut self, update: Update) {
        let (seen, changes) = match update {
            Update::State { revision, items } => {
                return self.ready.push_back(WatchEvent::State { revision, items });
            }
            Update::Changes { revision, changes } => (revision, changes),
        };
        for change in changes {
            match self.ready.back_mut() {
                Some(WatchEvent::Changes { revision, changes }) if *revision == change.revision => {
                    changes.push(change);
                }
                _ => self.ready.push_back(WatchEvent::Changes {
                    revision: change.revision,
                    changes: vec![change],
                }),
            }
        }
        // Nothing has changed, or only other keys have.
        if self.ready.back().is_none_or(|last| last.revision() < seen) {
            self.ready.push_back(WatchEvent::Progress { revision: seen });
        }
    }
}

fn step(mut feed: Feed) -> Step {
    Box::pin(async move {
        let update = feed.next().await;
        (feed, update)
    })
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
            let Some(next) = &mut self.next else { return Poll::Ready(None) };
            let (feed, update) = ready!(next.as_mut().poll(context));
            self.next = None;
            self.push(update?);
            self.next = Some(step(feed));
        }
    }
}
