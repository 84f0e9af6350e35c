//! [`History`]: past changes and values, from the cluster, from a backup, or from both.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_backup::continuous::{self, Destination, Values};
use kv_client::{Client, Consistency, Error, ErrorKind, Stamp, WatchEvent, tools::Point};
use kv_types::{Change, KeyRange, KeyValue, Revision, STAMPS_MAX};

use crate::args::{FromBackup, Global};
use crate::commands::client;
use crate::commands::steps::unless_denied;
use crate::failure::Failure;
use crate::progress::{Progress, terminal};
use crate::time::When;

/// The size of the values that are held while their stamps are looked up.
const BATCH_BYTES: usize = 4 << 20;
/// The maximum number of reads in flight.
pub(super) const READS_MAX: usize = 256;

pub(crate) enum History {
    Cluster(Client),
    Backup(continuous::History),
    /// The backup as far as it goes, and then the cluster.
    Both(continuous::History, Client),
}

/// Whether a replay looks up the times and authors, which costs requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stamps {
    Needed,
    Unneeded,
}

impl History {
    /// Opens the backup if there is one, and the cluster otherwise.
    pub(crate) async fn open(global: &Global, backup: &FromBackup) -> Result<Self, Failure> {
        let Some(name) = &backup.destination else { return Ok(Self::Cluster(client(global)?)) };
        let from = Destination::open(name, terminal())?.with_keys(backup.identities.keys()?);
        Ok(Self::Backup(continuous::History::open(from).await?))
    }

    /// Continues a backup's history with that of `kv`.
    pub(super) async fn until_now(self, kv: &Client) -> Result<Self, Failure> {
        let Self::Backup(backup) = self else { return Ok(Self::Cluster(kv.clone())) };
        let revision = kv.revision().await.map_err(Failure::Read)?;
        let cluster_id = kv.directory().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let hint = "to copy keys from it, use `kvctl backup restore DEST --prefix P`";
        let current = kv.backups().await.map_err(Failure::Read)?.incarnation_id();
        if let Some(saved) = backup.incarnation.filter(|saved| *saved != current) {
            return Err(Failure::refused(
                format!(
                    "the backup ends in incarnation {saved}, but this is incarnation {current}"
                ),
                hint,
            ));
        }
        if backup.cluster_id != cluster_id || backup.newest > revision {
            return Err(Failure::refused(
                format!(
                    "the backup has revision {} of cluster {}, but this is revision {revision} of cluster {cluster_id}",
                    backup.newest, backup.cluster_id
                ),
                hint,
            ));
        }
        Ok(Self::Both(backup, kv.clone()))
    }

    pub(crate) async fn newest(&self) -> Result<Revision, Failure> {
        match self {
            Self::Cluster(kv) | Self::Both(_, kv) => kv.revision().await.map_err(Failure::Read),
            Self::Backup(backup) => Ok(backup.newest),
        }
    }

    pub(super) async fn oldest(&self, range: &KeyRange) -> Result<Revision, Failure> {
        match self {
            Self::Backup(backup) | Self::Both(backup, _) => Ok(backup.oldest),
            // If the first revision cannot be read, the error names the oldest one that can.
            Self::Cluster(kv) => {
                match kv.range(range.clone()).limit(1).keys_only().at(Revision::FIRST).await {
                    Ok(_) => Ok(Revision::FIRST),
                    Err(error) => error.oldest_revision().ok_or(Failure::Read(error)),
                }
            }
        }
    }

    /// Returns the oldest revision from which every later one can be read.
    pub(super) async fn oldest_without_gap(&self, range: &KeyRange) -> Result<Revision, Failure> {
        match self {
            Self::Backup(backup) | Self::Both(backup, _) => Ok(backup.after_gap),
            Self::Cluster(_) => self.oldest(range).await,
        }
    }

    /// Fails if the cluster cannot read a revision. A backup reports that when it is asked for it.
    pub(super) async fn check(&self, range: &KeyRange, revision: Revision) -> Result<(), Failure> {
        let kv = match self {
            Self::Cluster(kv) => kv,
            Self::Both(backup, kv) if revision > backup.newest => kv,
            Self::Backup(_) | Self::Both(..) => return Ok(()),
        };
        let read = kv.range(range.clone()).limit(1).keys_only().at(revision);
        read.await.map(drop).map_err(Failure::Read)
    }

    /// Returns whether `range` is known to have no key at a revision.
    pub(super) async fn is_empty(
        &self,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<bool, Failure> {
        let kv = match self {
            Self::Backup(backup) => return Ok(!backup.mentions(range, revision).await?),
            Self::Cluster(kv) | Self::Both(_, kv) => kv,
        };
        let read = kv.range(range.clone()).limit(1).keys_only().at(revision);
        read.await.map(|page| page.items.is_empty()).map_err(Failure::Read)
    }

    pub(super) async fn point(&self, when: When) -> Point {
        match self {
            Self::Cluster(kv) | Self::Both(_, kv) => when.in_cluster(kv).await,
            Self::Backup(_) => when.here(),
        }
    }

    /// Returns the last revision at or before `when`.
    pub(crate) async fn revision_of(&self, when: When) -> Result<Revision, Failure> {
        match self.point(when).await {
            Point::Revision(revision) => Ok(revision),
            Point::Time(time) => self.revision_at(time).await,
        }
    }

    /// Returns the last revision before a time.
    pub(super) async fn revision_before(&self, time: SystemTime) -> Result<Revision, Failure> {
        self.revision_at(time.checked_sub(Duration::from_millis(1)).unwrap_or(time)).await
    }

    pub(super) async fn revision_at(&self, time: SystemTime) -> Result<Revision, Failure> {
        match self {
            Self::Cluster(kv) => kv.revision_at(time).await.map_err(Failure::Read),
            Self::Backup(backup) => Ok(backup.revision_at(time).await?),
            Self::Both(backup, kv) => match kv.revision_at(time).await {
                Err(error) if error.kind() == ErrorKind::Compacted => {
                    Ok(backup.revision_at(time).await?)
                }
                found => found.map_err(Failure::Read),
            },
        }
    }

    /// Calls `each` with every change to `range` after the revision `after` and up to `upto`, in order.
    pub(super) async fn replay(
        &self,
        range: &KeyRange,
        (mut after, upto): (Revision, Revision),
        stamps: Stamps,
        progress: Progress,
        mut each: impl FnMut(Change, Stamp) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let Self::Backup(backup) | Self::Both(backup, _) = self {
            let end = if let Self::Both(..) = self { upto.min(backup.newest) } else { upto };
            if after < end {
                let selected = |change: Change, stamp| {
                    if range.contains(&change.key) { each(change, stamp) } else { Ok(()) }
                };
                backup.replay(after, end, selected).await?;
                after = end;
            }
        }
        match self {
            Self::Cluster(kv) | Self::Both(_, kv) if after < upto => {
                watch(kv, range.clone(), (after, upto), stamps, progress, each).await
            }
            Self::Cluster(_) | Self::Backup(_) | Self::Both(..) => Ok(()),
        }
    }

    /// Returns each key as it was at the revision beside it. Keys must be sorted and distinct; those with revision 0 are skipped.
    pub(crate) async fn values(&self, keys: &[(&[u8], Revision)]) -> Result<Values, Failure> {
        let (saved_until, kv) = match self {
            Self::Backup(backup) => return Ok(backup.values(keys).await?),
            Self::Cluster(kv) => (Revision::ZERO, kv),
            Self::Both(backup, kv) => (backup.newest, kv),
        };
        let mut values = match self {
            Self::Both(backup, _) if keys.iter().all(|(_key, at)| *at <= saved_until) => {
                backup.values(keys).await?
            }
            Self::Both(backup, _) => {
                let saved = keys
                    .iter()
                    .map(|&(key, at)| (key, if at <= saved_until { at } else { Revision::ZERO }));
                backup.values(&saved.collect::<Vec<_>>()).await?
            }
            Self::Backup(_) | Self::Cluster(_) => Values::new(keys.len()),
        };
        let recent = keys.iter().enumerate().filter(|(_index, (_key, at))| *at > saved_until);
        let reads =
            recent.map(|(index, (key, at))| async move { (index, read(kv, key, *at).await) });
        let mut reads = stream::iter(reads).buffered(READS_MAX);
        while let Some((index, found)) = reads.next().await {
            values.set(index, found?)?;
        }
        Ok(values)
    }
}

/// Reads a key at a revision that the client has seen, so that any node that has it may respond.
pub(super) async fn read(
    kv: &Client,
    key: &[u8],
    revision: Revision,
) -> Result<Option<KeyValue>, Failure> {
    kv.get(key).at(revision).consistency(Consistency::Session).await.map_err(Failure::Read)
}

async fn watch(
    kv: &Client,
    range: KeyRange,
    (after, upto): (Revision, Revision),
    stamps: Stamps,
    progress: Progress,
    mut each: impl FnMut(Change, Stamp) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut batch, mut bytes, mut count) = (Vec::new(), 0, 0);
    let mut events =
        kv.watch(range).from_revision(after + 1).settled(upto).await.map_err(Failure::Read)?;
    loop {
        let event = events.try_next().await.map_err(Failure::Read)?;
        let seen = event.as_ref().map_or(upto, WatchEvent::revision).min(upto);
        if let Some(WatchEvent::Changes { revision, changes }) = event
            && revision <= upto
        {
            count += changes.len() as u64;
            bytes += changes.iter().flat_map(|it| &it.now).map(|it| it.value.len()).sum::<usize>();
            batch.extend(changes);
        }
        if seen == upto || batch.len() >= STAMPS_MAX || bytes >= BATCH_BYTES {
            let mut found = match stamps {
                Stamps::Needed => kv.stamps(&batch).await.map_err(Failure::Read)?.into_iter(),
                Stamps::Unneeded => Vec::new().into_iter(),
            };
            batch
                .drain(..)
                .try_for_each(|change| each(change, found.next().unwrap_or_default()))?;
            bytes = 0;
        }
        progress.show(seen.since(after), count, "changes");
        if seen == upto {
            return Ok(());
        }
    }
}

/// Points from compacted history to a backup, unless one was given.
pub(crate) fn suggest_backup<T>(
    result: Result<T, Failure>,
    backup: &FromBackup,
) -> Result<T, Failure> {
    match result {
        Err(Failure::Read(error)) if error.kind() == ErrorKind::Compacted => {
            Err(Failure::Read(error.with_hint(match backup.destination {
                None => "use a later revision or time, or read the history from a continuous backup: --backup DEST",
                Some(_) => "the backup ends before the cluster's history starts: check that `kvctl backup run` is running",
            })))
        }
        result => result,
    }
}

/// Returns the `wanted` keys of a range that were deleted after a revision, and whether the cluster still has all of that history.
pub(crate) async fn deleted_since(
    kv: &Client,
    range: &KeyRange,
    after: Revision,
    wanted: impl Fn(&Bytes) -> bool,
) -> Result<(BTreeSet<Bytes>, bool), Failure> {
    let (history, mut deleted) = (History::Cluster(kv.clone()), BTreeSet::new());
    let period = (history.oldest(range).await?.max(after), history.newest().await?);
    let note = |Change { key, now, .. }, _stamp| {
        deleted.extend((now.is_none() && wanted(&key)).then_some(key));
        Ok(())
    };
    history.replay(range, period, Stamps::Unneeded, Progress::new(None), note).await?;
    Ok((
        deleted,
        period.0 <= after.max(Revision::FIRST)
            || unless_denied(follows_takeover(kv, after, period.0).await)?,
    ))
}

/// Returns whether a takeover has skipped from revision `after` to `revision`. Unlike a write, that leaves no time.
async fn follows_takeover(kv: &Client, after: Revision, revision: Revision) -> Result<bool, Error> {
    let incarnation = kv.backups().await?.incarnation;
    let stamps = kv.stamps_of([revision]).await?;
    Ok(incarnation.is_some_and(|it| it.parent_revision == after)
        && stamps.iter().all(|it| it.time.is_none()))
}
