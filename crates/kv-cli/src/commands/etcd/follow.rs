//! [`Follower`]: copies changes and leases from etcd as they happen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_wire::{
    client::Answers,
    messages::{Event, WatchResponse},
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use kv_client::tools::Copy;
use kv_types::{Change, LeaseId, Revision};
use tokio::time::{sleep, timeout};

use super::source::Source;
use crate::failure::Failure;
use crate::output::narrate;

/// How often to poll etcd's revision.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to report progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of keys that [`Follower::recent_keys`] returns at most.
const RECENT_KEYS: usize = 16;
const LEASES_IN_FLIGHT: usize = 64;

pub(super) struct Follower<'a> {
    pub(super) source: Source,
    copy: &'a mut Copy,
    watch: Option<Answers<WatchResponse>>,
    /// The events of a response whose last fragment is outstanding.
    fragments: Vec<Event>,
    recent: VecDeque<Bytes>,
    /// The copied leases that etcd no longer listed, and that no later event refers to.
    ended_leases: BTreeSet<LeaseId>,
    /// The first revision for which etcd has sent no event.
    pub(super) gap: Option<Revision>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(source: Source, copy: &'a mut Copy) -> Self {
        let (fragments, recent, ended_leases) = Default::default();
        Self { source, copy, watch: None, fragments, recent, ended_leases, gap: None }
    }

    pub(super) const fn revision(&self) -> Revision {
        self.copy.revision()
    }

    /// Returns the keys that changed last.
    pub(super) fn recent_keys(&self) -> BTreeSet<Bytes> {
        self.recent.iter().cloned().collect()
    }

    /// Follows until etcd has had no write for `idle`.
    pub(super) async fn until_idle(&mut self, idle: Duration) -> Result<(), Failure> {
        let mut reported_at = Instant::now();
        // etcd's latest revision, and when it was first seen.
        let (mut newest, mut since) = (self.revision(), Instant::now());
        loop {
            self.during(sleep(POLL_INTERVAL).map(Ok)).await?;
            let theirs = self.source.revision().await?;
            if reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                self.report_lag(theirs);
            }
            if theirs > newest {
                (newest, since) = (theirs, Instant::now());
            } else if self.revision() >= theirs && since.elapsed() >= idle {
                return Ok(());
            }
        }
    }

    pub(super) fn report_lag(&self, theirs: Revision) {
        narrate(&format!(
            "at revision {}, {} behind",
            self.revision(),
            theirs.since(self.revision())
        ));
    }

    /// Follows while `work` runs.
    pub(super) async fn during<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let is_done = std::cell::Cell::new(false);
        // A step is completed, since the revision of the copy would otherwise be unknown.
        let following = async {
            while !is_done.get() {
                self.step().await?;
            }
            Ok(())
        };
        tokio::try_join!(biased; work.inspect(|_| is_done.set(true)), following)
            .map(|(done, ())| done)
    }

    /// Copies every write and every lease that etcd acknowledged before this call.
    pub(super) async fn catch_up(&mut self) -> Result<(), Failure> {
        let theirs = self.source.leases().await?;
        self.ended_leases = &self.copy.lease_ids() - &theirs;
        // The keys of an ended lease are gone by this revision. Revoking it earlier would delete them in a revision of our own.
        let revision = self.source.revision().await?;
        self.add_leases(theirs).await?;
        while self.revision() < revision {
            self.step().await?;
        }
        Ok(self.copy.drop_leases(&std::mem::take(&mut self.ended_leases)).await?)
    }

    /// Waits briefly for events, and stores all that have arrived. HTTP/2's window bounds them.
    async fn step(&mut self) -> Result<(), Failure> {
        let next = self.revision() + 1;
        let watch = match &mut self.watch {
            Some(watch) => watch,
            None => {
                // Renews an expired token, and fails if etcd is gone.
                self.source.revision().await?;
                self.fragments.clear();
                self.watch.insert(self.source.watch(next).await?)
            }
        };
        let mut events = Vec::new();
        let mut received = timeout(POLL_INTERVAL, watch.next()).await.ok();
        while let Some(response) = received {
            let Ok(Some(response)) = response else {
                self.watch = None;
                break;
            };
            if response.canceled {
                return Err(Failure::refused(
                    format!("the etcd has compacted revision {next}"),
                    "import into a new cluster again",
                ));
            }
            self.fragments.extend(response.events);
            if !response.fragment {
                events.append(&mut self.fragments);
            }
            received = watch.next().now_or_never();
        }
        self.store(events).await
    }

    /// Stores events, which must form complete revisions.
    async fn store(&mut self, events: Vec<Event>) -> Result<(), Failure> {
        const DELETE: i32 = 1;
        let mut revisions = BTreeMap::<Revision, BTreeMap<Bytes, Change>>::new();
        let mut leases = BTreeSet::new();
        for Event { kind, kv, .. } in events {
            let Some(item) = kv.map(kv_types::KeyValue::from) else { continue };
            let (revision, key) = (item.mod_revision, item.key.clone());
            if item.lease != LeaseId::NONE {
                leases.insert(item.lease);
                self.ended_leases.remove(&item.lease);
            }
            self.recent.truncate(RECENT_KEYS - 1);
            self.recent.push_front(key.clone());
            let now = (kind != DELETE).then_some(item);
            let change = Change { revision, key: key.clone(), now, previous: None };
            revisions.entry(revision).or_default().insert(key, change);
        }
        self.add_leases(leases).await?;
        for (expected, (revision, changes)) in
            (self.revision().0 + 1..).map(Revision).zip(revisions)
        {
            if revision != expected {
                self.gap.get_or_insert(expected);
            }
            self.copy.add(changes.into_values().collect()).await?;
        }
        Ok(self.copy.store(Revision::ZERO).await?)
    }

    /// Copies those of the leases that are new and still exist.
    async fn add_leases(&self, ids: BTreeSet<LeaseId>) -> Result<(), Failure> {
        let new = stream::iter(ids.into_iter().filter(|id| !self.copy.has_lease(*id)));
        let added = new.map(async |id| match self.source.clone().lease_ttl(id).await? {
            Some(ttl) => Ok(self.copy.add_lease(id, ttl).await?),
            None => Ok(()),
        });
        added.buffer_unordered(LEASES_IN_FLIGHT).try_collect().await
    }
}
