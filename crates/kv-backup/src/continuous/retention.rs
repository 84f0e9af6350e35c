//! Decides which files have expired, and deletes them.
//!
//! A snapshot expires by leaving the index. Files are deleted only afterwards, and readers ignore whatever precedes the index's
//! oldest snapshot, so a crash at any point leaves a complete backup.

use std::time::{Duration, SystemTime};

use kv_types::unix_ms;

use super::ages::Ages;
use super::catalog::Catalog;
use super::checked::checked;
use super::destination::Destination;
use super::index::Index;
use super::sealed::Version;
use super::snapshots::{self, SnapshotId};
use super::{millis, packs, segment};
use crate::Warning;
use crate::error::BackupError;

/// The retention period of a new backup.
const DEFAULT_PERIOD: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Returns the retention period: the `requested` one, or else the one that the backup has. `None` if that was lost.
pub(super) fn period_ms(requested: Option<Duration>, catalog: &Catalog) -> Option<u64> {
    let stored = catalog.index.as_ref().ok().and_then(|index| index.retain_ms);
    let default = catalog.snapshots.is_empty().then(|| millis(DEFAULT_PERIOD));
    requested.map(millis).or(stored).or(default)
}

/// Returns the snapshots that can be the oldest one at `now_ms`, the newest first. `snapshots` are in order.
pub(super) fn old_enough(
    snapshots: impl DoubleEndedIterator<Item = SnapshotId>,
    ages: &Ages,
    now_ms: u64,
    retain_ms: u64,
) -> impl Iterator<Item = SnapshotId> {
    snapshots.rev().filter(move |id| ages.of(*id, now_ms) >= retain_ms)
}

/// Deletes the files that are not needed for the period `retain`, or for the backup's own, before its end. It needs no cluster and
/// no free space. Returns the number of snapshots that have expired.
///
/// # Errors
/// The destination fails, holds no backup, or has lost its retention period.
pub async fn prune(from: &Destination, retain: Option<Duration>) -> Result<usize, BackupError> {
    let catalog = Catalog::read_existing(from).await?;
    let retain_ms = period_ms(retain, &catalog).ok_or_else(|| {
        BackupError::usage(
            format!("the retention period of {} is unknown", from.name()),
            "pass --retain",
        )
    })?;
    let newest = catalog.newest_intact(from).await?;
    let (revision, until_ms) = catalog.end(newest.as_ref());
    let stored = catalog.index.clone().unwrap_or_default();
    let snapshots = catalog.snapshots.keys().copied().collect();
    let index = Index { segment: catalog.last, revision, until_ms, snapshots, ..stored };
    let is_encrypted = newest.is_some_and(|it| it.header.encryption.is_some());
    let version = Version::of(is_encrypted || !catalog.packs.is_empty());
    let now_ms = until_ms.min(unix_ms(SystemTime::now()));
    let candidates =
        old_enough(catalog.existing_snapshots(), &index.ages, now_ms, retain_ms).collect();
    expire(from, index, version, candidates).await
}

/// Makes the first of `candidates` that is intact the oldest snapshot. Returns the number of those that have expired.
pub(super) async fn expire(
    from: &Destination,
    mut index: Index,
    version: Version,
    candidates: Vec<SnapshotId>,
) -> Result<usize, BackupError> {
    for oldest in candidates {
        let count = index.snapshots.partition_point(|id| *id < oldest);
        if count > 0
            && let Err(problem) = checked(oldest.verify(from).await)?
        {
            from.warn(Warning::BackupDamage, &format!("{problem}; keeping the snapshot before it"));
            continue;
        }
        index.snapshots.drain(..count);
        // A full destination refuses this. A crash then only leaves an index that names expired files.
        drop(index.write(from, version).await);
        delete_before(from, oldest).await?;
        index.write(from, version).await?;
        return Ok(count);
    }
    Ok(0)
}

/// Deletes all files that precede `oldest`.
pub(super) async fn delete_before(
    from: &Destination,
    oldest: SnapshotId,
) -> Result<(), BackupError> {
    let expired = snapshots::list(from).await?.into_iter().filter(move |(id, _)| *id < oldest);
    from.delete(snapshots::FOLDER, expired.map(|(id, _)| id.path())).await?;
    // The snapshot's own segment stays: it may be the newest, from which a writer resumes.
    let segments = segment::list(from, 0).await?.into_iter().map(|(number, _)| number);
    let expired = segments.filter(move |number| *number < oldest.segment);
    from.delete(segment::FOLDER, expired.map(segment::path)).await?;
    let packs = packs::list(from).await?.into_iter().map(|(id, _)| id);
    let expired = packs.filter(move |id| id.last < oldest.segment);
    from.delete(packs::FOLDER, expired.map(packs::PackId::path)).await?;
    for folder in ["", packs::FOLDER, snapshots::FOLDER, segment::FOLDER] {
        from.delete_abandoned(folder).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kv_types::Revision;

    use super::*;

    #[test]
    fn keeps_the_base_of_the_oldest_retained_time() {
        let ids = [100, 200, 300].map(|time_ms| SnapshotId {
            segment: time_ms,
            revision: Revision(1),
            time_ms,
            checksum: None,
        });
        let ages = Ages::default();
        let oldest =
            |now_ms| old_enough(ids.into_iter(), &ages, now_ms, 50).next().map(|id| id.time_ms);
        assert_eq!(oldest(149), None, "all are within the period");
        assert_eq!(oldest(249), Some(100));
        assert_eq!(oldest(250), Some(200));
        assert_eq!(oldest(u64::MAX), Some(300), "the newest never expires");
    }
}
