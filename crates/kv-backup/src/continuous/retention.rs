//! Decides which files have expired, and deletes them.
//!
//! A snapshot expires by leaving the index. Files are deleted only afterwards, and readers ignore whatever precedes the index's
//! oldest snapshot, so a crash at any point leaves a complete backup.

use std::time::Duration;

use super::catalog::Catalog;
use super::destination::Destination;
use super::snapshots::{self, SnapshotId};
use super::{millis, packs, segment};
use crate::error::BackupError;

/// The retention period of a new backup.
const DEFAULT_PERIOD: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Returns the retention period: the `requested` one, or else the one that the backup has. `None` if that was lost.
pub(super) fn period_ms(requested: Option<Duration>, catalog: &Catalog) -> Option<u64> {
    let stored = catalog.index.as_ref().ok().and_then(|index| index.retain_ms);
    let default = catalog.snapshots.is_empty().then(|| millis(DEFAULT_PERIOD));
    requested.map(millis).or(stored).or(default)
}

/// Returns the oldest snapshot that restores from `cutoff_ms` on need, if older ones can go. `snapshots` are in order.
pub(super) fn oldest_needed(
    snapshots: impl DoubleEndedIterator<Item = SnapshotId>,
    cutoff_ms: u64,
) -> Option<SnapshotId> {
    snapshots.rev().find(|id| id.time_ms <= cutoff_ms)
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
    use super::*;

    #[test]
    fn keeps_the_base_of_the_oldest_retained_time() {
        let ids = [100, 200, 300].map(|time_ms| SnapshotId {
            segment: time_ms,
            revision: 1,
            time_ms,
            checksum: None,
        });
        let oldest = |cutoff_ms| oldest_needed(ids.into_iter(), cutoff_ms).map(|id| id.time_ms);
        assert_eq!(oldest(99), None, "all are within the period");
        assert_eq!(oldest(199), Some(100));
        assert_eq!(oldest(200), Some(200));
        assert_eq!(oldest(u64::MAX), Some(300), "the newest never expires");
    }
}
