//! [`Feed`]: the polling loop behind watches, caches and locks.
//!
//! It long-polls: the client tracks its revision, and requests later changes from any node. So it resumes where it was when a
//! node fails or the leader changes, and a feed that is not read costs nothing.

use std::future::pending;
use std::time::Duration;

use kv_types::{Change, Fault, KeyValue, Response, Revision, WatchRequest};
use tokio::time::sleep;

use crate::net::backoff;
use crate::{
    error::{Effect, Error, ErrorKind, Result, mismatch},
    kv::{history::Point, operation::restart_if_compacted, watch::Watch},
    net::incompatible::recreated,
};

/// If nothing changes, a node responds after this time, to show that it is alive.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The hint for a watch whose next changes were compacted.
const MISSED_HINT: &str = "read the keys again, and watch from that read; a watch from the oldest revision would miss changes";

/// A step of a feed. Each brings it up to `revision`.
pub(crate) enum Update {
    /// All keys of the ranges, in order.
    State { revision: Revision, items: Vec<KeyValue> },
    /// The changes since the last step, if any.
    Changes { revision: Revision, changes: Vec<Change> },
}

/// What a feed delivers next.
#[derive(Clone, Copy)]
enum Position {
    /// The revision at which it has started, without changes.
    Started(Revision),
    /// The state at a revision, or else the current one.
    State(Option<Revision>),
    /// The changes after a revision.
    After(Revision),
}

/// The updates of a [`Watch`]. Its methods are cancel safe.
pub(crate) struct Feed {
    watch: Watch,
    position: Position,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the position belongs to.
    cluster: u64,
    /// Whether a node has responded to a poll.
    is_established: bool,
}

impl Feed {
    /// Creates a feed that begins with the current state.
    pub(crate) fn new(watch: Watch) -> Self {
        let cluster = watch.client.directory().cluster_number();
        Self { watch, position: Position::State(None), cluster, is_established: false }
    }

    #[cfg(feature = "typed")]
    pub(crate) const fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Continues with the changes after a revision that the caller has read.
    pub(crate) const fn skip_to(&mut self, revision: Revision) {
        self.position = Position::After(revision);
    }

    /// Chooses the first revision as the watch requests, within the client's timeout.
    pub(crate) async fn start(&mut self) -> Result<()> {
        (self.position, self.cluster) = self.locate().await?;
        Ok(())
    }

    /// Returns the first position, and the cluster that it belongs to.
    async fn locate(&self) -> Result<(Position, u64)> {
        let Watch { client, from, initial_state, resync, .. } = &self.watch;
        let cluster = client.directory().cluster_number();
        let after = |first: Revision| (Position::After(first - 1), self.cluster);
        Ok(match *from {
            Some(Point::Revision(first)) => after(first),
            Some(Point::Time(time)) => match client.revision_since(time).await {
                Err(error) if *resync && was_missed(&error) => (Position::State(None), cluster),
                first => after(first?),
            },
            None if *initial_state => (Position::State(Some(client.revision().await?)), cluster),
            None => (Position::Started(client.revision().await?), cluster),
        })
    }

    /// Returns the next update. Transient errors are retried without a deadline.
    pub(crate) async fn next(&mut self) -> Result<Update> {
        self.next_or_progress(pending).await
    }

    /// Like [`next`](Self::next), but stops waiting for changes once the future that `hurry` returns has completed.
    pub(crate) async fn next_or_progress<F: Future<Output = ()>>(
        &mut self,
        hurry: impl Fn() -> F,
    ) -> Result<Update> {
        loop {
            let update = match self.position {
                Position::Started(revision) => Update::Changes { revision, changes: Vec::new() },
                Position::State(revision) => self.read_state(revision).await?,
                Position::After(after) => {
                    let is_settled = after < self.watch.settled;
                    let polled = kv_runtime::select! {
                        biased;
                        // This poll runs to completion, or frequent calls could starve it.
                        () = hurry() => self.poll(after, Duration::ZERO).await,
                        polled = self.poll(after, if is_settled { Duration::ZERO } else { POLL_TIMEOUT }) => polled,
                    };
                    self.is_established |= polled.is_ok();
                    if self.watch.resync && polled.as_ref().is_err_and(was_missed) {
                        self.position = Position::State(None);
                        continue;
                    }
                    polled?
                }
            };
            let (Update::State { revision, .. } | Update::Changes { revision, .. }) = update;
            self.position = Position::After(revision);
            return Ok(update);
        }
    }

    /// Returns the changes after a revision, waiting up to `wait` for any.
    async fn poll(&self, after: Revision, wait: Duration) -> Result<Update> {
        let Watch { client, ranges, previous, .. } = &self.watch;
        if self.cluster != client.directory().cluster_number() {
            return Err(recreated());
        }
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let request = WatchRequest { ranges: ranges.clone(), after, previous: *previous, wait_ms };
        match client.poll_changes(request, wait, self.is_established).await {
            Ok(Response::Changes { revision, changes }) => {
                Ok(Update::Changes { revision: revision.max(after), changes })
            }
            Ok(_) => Err(mismatch(Effect::None)),
            Err(error) => Err(match error.oldest_revision() {
                // The nodes report the revision before the requested one.
                Some(oldest) => {
                    let wanted = Fault::Compacted { requested: after + 1, oldest };
                    Error::from_wire(&wanted, Effect::None).with_hint(MISSED_HINT)
                }
                None => error,
            }),
        }
    }

    /// Reads the ranges at `revision`, or at the current one if that is not possible.
    async fn read_state(&mut self, revision: Option<Revision>) -> Result<Update> {
        let cluster = self.watch.client.directory().cluster_number();
        if let Some(revision) = revision.filter(|_| cluster == self.cluster) {
            match self.state_at(revision).await {
                Err(error) if error.kind() == ErrorKind::Compacted => {}
                state => return state,
            }
        }
        self.position = Position::State(None);
        self.cluster = cluster;
        let this = &*self;
        restart_if_compacted(|| async move {
            this.state_at(retry_transient(|| this.watch.client.revision()).await?).await
        })
        .await
    }

    async fn state_at(&self, revision: Revision) -> Result<Update> {
        let mut items = Vec::new();
        for range in &self.watch.ranges {
            let first = self.watch.client.range(range.clone());
            let mut page = retry_transient(|| first.clone().at(revision).into_future()).await?;
            loop {
                items.append(&mut page.items);
                let Some(next) = page.next.take() else { break };
                page = retry_transient(|| first.clone().from(next.clone()).into_future()).await?;
            }
        }
        items.sort_by(|a: &KeyValue, b: &KeyValue| a.key.cmp(&b.key));
        items.dedup_by(|a, b| a.key == b.key);
        Ok(Update::State { revision, items })
    }
}

/// Returns whether the current state can make up for this error: the changes are no longer in the history, a revision is too
/// large for a watch, or the cluster was recreated.
fn was_missed(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Compacted | ErrorKind::TooLarge | ErrorKind::AnotherCluster)
}

/// Retries a request until there is a response or a permanent error.
///
/// # Errors
/// The first one that a retry cannot fix.
pub async fn retry_transient<T, F>(request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut backoff = backoff::for_attempts();
    loop {
        match request().await {
            // Some of these are immediate, such as the refusal of a rate.
            Err(error) if error.is_transient() => {
                sleep(backoff.next_delay()).await;
            }
            result => return result,
        }
    }
}
