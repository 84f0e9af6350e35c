//! [`Feed`]: reads the changes of a cluster with their times, users and leases.
//!
//! It fetches one page at a time, on demand. While the destination is slow, the backlog therefore stays in the cluster's history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::TryStreamExt as _;
use kv_client::{Client, Effect, Error, ErrorKind, all, tools::LeaseHistory as _};
use kv_types::{Change, KeyRange, LeaseId, Revision, WatchRequest, calls};
use tokio::time::timeout;

use super::segment::{Changes, Entry, Fingerprint};
use super::unix_ms;
use crate::error::BackupError;
use crate::lease_ttls::lease_ttls;
use crate::snapshot::written_at;

/// A segment ends with the page that takes it to this size, before compression.
const SEGMENT_BYTES: usize = 8 << 20;
/// The size of the keys in each part of a revision that does not fit one response.
const PART_BYTES: usize = 2 << 20;
/// How long a node may wait for a revision that it has not applied yet.
const WAIT_MS: u32 = 100;

#[derive(Clone, Copy, Debug)]
pub(super) struct Feed<'a> {
    pub(super) kv: &'a Client,
    pub(super) timeout: Duration,
}

impl Feed<'_> {
    /// Reads the revisions after `after`, up to `target` or until a segment is full. Returns `None` if the first of them was
    /// compacted. Fails if they do not continue the history that ends with `last`.
    pub(super) async fn read(
        self,
        (after, last): (Revision, Option<Fingerprint>),
        target: Revision,
    ) -> Result<Option<Changes>, BackupError> {
        let mut changes = Changes::after(after)?;
        while changes.revision < target && changes.bytes < SEGMENT_BYTES {
            match self.page(all(), changes.revision, target).await {
                Ok((entries, revision)) => {
                    // Afterwards, because a client's retries outlast the replacement of a store.
                    self.check_continues(changes.fingerprint.or(last)).await?;
                    entries.iter().try_for_each(|entry| changes.push(entry))?;
                    changes.revision = revision;
                }
                // Save what was read. The next call meets the error again.
                Err(_) if changes.revision > after => break,
                Err(error) if may_be_too_large(&error) => {
                    let changes = unless_compacted(self.read_in_parts(after + 1).await)?;
                    self.check_continues(last).await?;
                    return Ok(changes);
                }
                Err(error) => return unless_compacted(Err(BackupError::Read(error))),
            }
        }
        Ok(Some(changes))
    }

    /// Reads one revision that is too large for a response. Only deletes can make it so large, so the keys of the previous
    /// revision show how to divide it.
    async fn read_in_parts(self, revision: Revision) -> Result<Changes, BackupError> {
        let mut changes = Changes::after(revision - 1)?;
        let mut keys = self.kv.range(all()).keys_only().at(revision - 1).stream();
        let mut start = Some(all().start);
        while let Some(first) = start {
            let mut bytes = 0;
            let end = loop {
                match keys.try_next().await.map_err(BackupError::Read)? {
                    Some(found) if bytes < PART_BYTES => {
                        bytes += found.key.len() + size_of::<Entry>()
                    }
                    found => break found.map(|found| found.key),
                }
            };
            let part = KeyRange { start: first, end: end.clone() };
            let page = self.page(part, revision - 1, revision).await;
            let (entries, _) = page.map_err(BackupError::Read)?;
            entries.iter().try_for_each(|entry| changes.push(entry))?;
            start = end;
        }
        changes.revision = revision;
        Ok(changes)
    }

    /// Returns the fingerprint of a revision, if it has changes and is still in the history.
    pub(super) async fn fingerprint(
        self,
        revision: Revision,
    ) -> Result<Option<Fingerprint>, BackupError> {
        if revision <= Revision::FIRST {
            return Ok(None);
        }
        Ok(Box::pin(self.read((revision - 1, None), revision))
            .await?
            .and_then(|changes| changes.fingerprint))
    }

    /// Fails if the cluster's history no longer has the revision `last`. Its time is enough to tell, and cheap to look up.
    pub(super) async fn check_continues(
        self,
        last: Option<Fingerprint>,
    ) -> Result<(), BackupError> {
        let Some(last) = last else { return Ok(()) };
        let is_same =
            last.time_ms.is_some() && written_at(self.kv, last.revision).await? == last.time_ms;
        if is_same || !self.contradicts(&last).await? {
            Ok(())
        } else {
            Err(BackupError::replaced())
        }
    }

    /// Returns whether the cluster's history is known to lack the `expected` revision.
    pub(super) async fn contradicts(self, expected: &Fingerprint) -> Result<bool, BackupError> {
        if self.fingerprint(expected.revision).await?.is_some_and(|it| it.matches(expected)) {
            return Ok(false);
        }
        // A difference proves nothing at or below the compaction revision.
        let before = self.kv.range(all()).keys_only().limit(1).at(expected.revision - 1).await;
        Ok(unless_compacted(before.map_err(BackupError::Read))?.is_some())
    }

    /// Returns the next changes to `range`, and the revision up to which they are complete, which is later than `after`.
    async fn page(
        self,
        range: KeyRange,
        after: Revision,
        target: Revision,
    ) -> Result<(Vec<Entry>, Revision), Error> {
        let page = timeout(self.timeout, self.poll(range, after)).await;
        let (mut changes, revision) = page.map_err(|_elapsed| {
            let message = format!("the changes after revision {after} could not be read in time");
            Error::new(ErrorKind::Timeout, Effect::None, message, "check `kvctl status`")
        })??;
        changes.retain(|change| change.revision <= target);
        let entries = self.annotate(changes).await?;
        // A node's cache can still return compacted changes, whose times and users are gone. This read then fails.
        if let Some(untimed) = entries.iter().find(|it| it.time_ms.is_none()) {
            self.kv.range(all()).keys_only().limit(1).at(untimed.revision).await?;
        }
        Ok((entries, revision.min(target)))
    }

    async fn poll(
        self,
        range: KeyRange,
        after: Revision,
    ) -> Result<(Vec<Change>, Revision), Error> {
        let request =
            WatchRequest { ranges: vec![range], after, previous: false, wait_ms: WAIT_MS };
        loop {
            let (revision, changes) = self.kv.call(calls::changes(request.clone())).await?;
            if revision > after {
                return Ok((changes, revision));
            }
            // The node lags. If it has lost its quorum, a linearizable read makes the client leave it.
            self.kv.revision().await?;
        }
    }

    async fn annotate(self, changes: Vec<Change>) -> Result<Vec<Entry>, Error> {
        let lease_of = |change: &Change| change.now.as_ref().map_or(LeaseId::NONE, |now| now.lease);
        let revisions: BTreeSet<Revision> = changes.iter().map(|change| change.revision).collect();
        let ttls = async {
            let leased = || changes.iter().filter(|change| lease_of(change) != LeaseId::NONE);
            let Some((first, last)) = leased().next().zip(leased().next_back()) else {
                return Ok(BTreeMap::new());
            };
            let mut ttls = self.kv.created_leases(first.revision - 1, last.revision).await?;
            let granted =
                leased().map(lease_of).filter(|lease| !ttls.contains_key(lease)).collect();
            ttls.extend(lease_ttls(self.kv, granted).await?);
            Ok(ttls)
        };
        let (stamps, ttls) =
            futures::try_join!(self.kv.stamps_of(revisions.iter().copied()), ttls)?;
        let stamps: BTreeMap<Revision, _> = revisions.into_iter().zip(stamps).collect();
        let entries = changes.into_iter().map(|change| {
            let stamp = stamps.get(&change.revision);
            Entry {
                ttl_ms: ttls.get(&lease_of(&change)).copied(),
                time_ms: stamp.and_then(|stamp| stamp.time).map(unix_ms),
                user: stamp.and_then(|stamp| stamp.user.clone()),
                key: change.key,
                revision: change.revision,
                now: change.now,
            }
        });
        Ok(entries.collect())
    }
}

/// Returns whether a revision's size can have caused the error. Just below the limit of a watch, the response may still exceed a
/// frame or the node's memory budget.
fn may_be_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::Protocol | ErrorKind::Timeout)
}

fn unless_compacted<T>(result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match result {
        Err(BackupError::Read(error)) if error.kind() == ErrorKind::Compacted => Ok(None),
        result => result.map(Some),
    }
}
