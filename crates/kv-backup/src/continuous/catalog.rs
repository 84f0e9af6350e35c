//! [`Catalog`]: what a backup consists of, according to its [`Index`] and to a listing.

use std::collections::BTreeMap;

use kv_types::Revision;

use super::checked::{Checked, checked};
use super::destination::Destination;
use super::index::Index;
use super::packs::{self, Fetcher, PackId};
use super::segment::{self, Segment};
use super::snapshots::{self, SnapshotId};
use crate::error::BackupError;

/// Like [`checked`], for a snapshot that an older one can stand in for, whatever keeps it from being read.
pub(super) fn readable<T>(
    result: Result<T, BackupError>,
) -> Result<Result<T, BackupError>, BackupError> {
    match result {
        Err(failure)
            if !failure.is_of_destination() && !matches!(failure, BackupError::BadFile { .. }) =>
        {
            Err(failure)
        }
        result => Ok(result),
    }
}

/// The files of a backup, at one moment.
#[derive(Debug)]
pub struct Catalog {
    pub(super) index: Checked<Index>,
    /// The snapshots that have not expired, with the sizes of those that exist.
    pub(super) snapshots: BTreeMap<SnapshotId, Option<u64>>,
    /// The snapshots that have expired, but still exist, as in an archive from which nothing is deleted.
    pub(super) expired: Vec<SnapshotId>,
    /// The numbers and sizes of the segments from the newest snapshot on.
    pub(super) recent: Vec<(u64, u64)>,
    /// The packs and their sizes, in order.
    pub(super) packs: Vec<(PackId, u64)>,
    /// The number of the newest segment, whether or not it still exists; 0 if there never was one.
    pub(super) last: u64,
}

impl Catalog {
    /// Returns the highest revision that the backed-up cluster is known to have reached, and the latest time at which it was there.
    pub(super) fn end(&self, newest: Option<&Segment>) -> (Revision, u64) {
        let saved = newest.map(|it| (it.header.revision, it.header.until_ms));
        let indexed = self.index.as_ref().ok().map(|it| (it.revision, it.until_ms));
        saved.max(indexed).unwrap_or_default()
    }

    /// Returns the snapshots whose files exist, in order.
    pub(super) fn existing_snapshots(&self) -> impl DoubleEndedIterator<Item = SnapshotId> {
        self.snapshots.iter().filter_map(|(id, bytes)| bytes.map(|_| *id))
    }

    pub(super) async fn read(from: &Destination) -> Result<Self, BackupError> {
        // In this order, a concurrent writer cannot make a new file appear to be missing.
        let index = checked(Index::read(from).await)?;
        let expected = index.as_ref().map_or(&[][..], |index| &index.snapshots);
        let mut snapshots: BTreeMap<_, _> = expected.iter().map(|id| (*id, None)).collect();
        let mut expired = Vec::new();
        for (id, bytes) in snapshots::list(from).await? {
            if expected.first().is_none_or(|oldest| id >= *oldest) {
                snapshots.insert(id, Some(bytes));
            } else {
                expired.push(id);
            }
        }
        expired.sort_unstable();
        let base = snapshots.last_key_value().map_or(0, |(id, _)| id.segment);
        let (recent, packs) = list_segments(from, base).await?;
        let listed = recent.last().map_or(base, |(number, _)| *number);
        let last = listed.max(index.as_ref().map_or(0, |index| index.segment));
        Ok(Self { index, snapshots, expired, recent, packs, last })
    }

    /// Reads the catalog of a backup, and fails if there is nothing to restore.
    pub async fn read_existing(from: &Destination) -> Result<Self, BackupError> {
        let catalog = Self::read(from).await?;
        if !catalog.snapshots.is_empty() {
            return Ok(catalog);
        }
        let what = if catalog.last == 0 { "holds no backup" } else { "holds no complete snapshot" };
        Err(BackupError::refused(
            format!("{} {what}", from.name()),
            "check the destination, and the messages of `kvctl backup run`",
        ))
    }

    /// Returns the time until which nothing changed after `segment`, if that is the newest one in the index.
    pub(super) fn idle_until(&self, segment: u64) -> Option<u64> {
        self.index.as_ref().ok().filter(|it| it.segment == segment).map(|it| it.until_ms)
    }

    /// Returns the newest segment that is intact.
    pub(super) async fn newest_intact(
        &self,
        from: &Destination,
    ) -> Result<Option<Segment>, BackupError> {
        let fetcher = Fetcher::new(from, &self.packs);
        let newest_of = async |segments: &[(u64, u64)]| {
            for (number, _) in segments.iter().rev() {
                let open = |(name, file)| Segment::open(name, *number, &file, from.keys());
                if let Ok(segment) = checked(fetcher.get(*number).await.and_then(open))? {
                    return Ok(Some(segment));
                }
            }
            Ok(None)
        };
        match newest_of(&self.recent).await {
            Ok(None) => newest_of(&list_segments(from, 0).await?.0).await,
            found => found,
        }
    }
}

/// Lists the numbers and sizes of the segments from `first` on, in order, and the packs. The size of a pack counts for its first
/// segment.
pub(super) async fn list_segments(
    from: &Destination,
    first: u64,
) -> Result<(Vec<(u64, u64)>, Vec<(PackId, u64)>), BackupError> {
    // In this order, a segment that is merged meanwhile is in at least one of the lists.
    let mut segments = segment::list(from, first).await?;
    let packs = packs::list(from).await?;
    for (id, bytes) in &packs {
        let numbers = id.first.max(first)..=id.last;
        segments
            .extend(numbers.map(|number| (number, if number == id.first { *bytes } else { 0 })));
    }
    segments.sort_unstable();
    segments.dedup_by_key(|(number, _bytes)| *number);
    Ok((segments, packs))
}
