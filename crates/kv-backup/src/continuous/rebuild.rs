//! Rebuilds the state at a point of a backup, as a snapshot in a temporary file.
//!
//! The result depends only on the files, never on the clock, so an interrupted restore finds its claim again.

use std::pin::pin;

use futures::StreamExt as _;
use kv_types::units::show_utc;

use super::destination::Destination;
use super::locked_out::{Users, keep_locked_out};
use super::overlay::Overlay;
use super::replay::{Replay, Target};
use super::segment::Segment;
use super::snapshots::SnapshotId;
use super::system_time;
use super::{
    catalog::{Catalog, readable},
    checked::checked,
};
use crate::Warning;
use crate::error::BackupError;
use crate::{
    files::blocking,
    snapshot::{Head, Input, SavedAccess, Totals},
};

/// The state at a target.
#[derive(Debug)]
pub struct Rebuilt {
    /// The snapshot file.
    pub snapshot: Input,
    /// Its first line.
    pub head: Head,
    /// Its last line.
    pub totals: Totals,
    /// The time of the last change, or of the snapshot that it is in.
    pub time_ms: u64,
}

/// Rebuilds the state from the newest snapshot before `target`, or from an older one if that cannot be read.
pub async fn rebuild(
    from: &Destination,
    catalog: &Catalog,
    target: Target,
    users: Users,
) -> Result<Rebuilt, BackupError> {
    let mut unusable = None;
    for id in target.bases(catalog) {
        let failure = match rebuild_from(from, catalog, id, target, users).await? {
            Ok(rebuilt) => return Ok(rebuilt),
            Err(failure) => failure,
        };
        from.warn(Warning::BackupDamage, &format!("{failure}; looking for an older snapshot"));
        unusable.get_or_insert(failure);
    }
    Err(unusable.unwrap_or_else(|| target.too_old(catalog)))
}

/// Rebuilds the state from one snapshot. The inner error is a failure to read that snapshot.
async fn rebuild_from(
    from: &Destination,
    catalog: &Catalog,
    id: SnapshotId,
    target: Target,
    users: Users,
) -> Result<Result<Rebuilt, BackupError>, BackupError> {
    let (base, head) = match readable(id.download(from).await)? {
        Ok(downloaded) => downloaded,
        Err(problem) => return Ok(Err(problem)),
    };
    let (mut replay, mut overlay) =
        (Replay::new(from, catalog, id, head, target), Overlay::default());
    if matches!(target, Target::Revision(revision) if revision == id.revision) {
        if let Some(access) = first_access(from, catalog, id).await? {
            replay.head.access = access;
        }
    } else if let Err(error) = replay.run(|entry| overlay.insert(entry)).await {
        if !matches!(error, BackupError::BadFile { .. }) {
            return Err(error);
        }
        // The replay has trusted the snapshot's first line, which only the end of the file proves to be intact.
        return readable(id.verify(from).await)?
            .map_or_else(|problem| Ok(Err(problem)), |_| Err(error));
    }
    replay.warn_about_access();
    let Replay { mut head, time_ms, .. } = replay;
    if !matches!(target, Target::Latest) {
        keep_locked_out(from, catalog, id.segment, users, &mut head.access).await?;
    }
    readable(blocking(move || merge(&base, &overlay, head, time_ms)).await)
}

/// Merges the changes with their base. Blocks.
fn merge(
    base: &Input,
    overlay: &Overlay,
    mut head: Head,
    time_ms: u64,
) -> Result<Rebuilt, BackupError> {
    head.created = show_utc(system_time(time_ms), 0);
    let snapshot = Input::temporary(format!("the state at revision {}", head.revision))?;
    let totals = overlay.apply(base, &head, &snapshot)?;
    Ok(Rebuilt { snapshot, head, totals, time_ms })
}

/// Returns the users and roles as they were when the backup reached the revision of a snapshot, which may be much later.
async fn first_access(
    from: &Destination,
    catalog: &Catalog,
    snapshot: SnapshotId,
) -> Result<Option<SavedAccess>, BackupError> {
    let mut earliest = None;
    let mut segments = pin!(Segment::read_each(from, &catalog.packs, (1..=snapshot.segment).rev()));
    while let Some((_, segment)) = segments.next().await
        && let Ok(segment) = checked(segment)?
        && !segment.is_locked()
    {
        let Segment { header, access, .. } = segment;
        if access.is_some() && !header.has_later_access {
            earliest = access;
            if header.after < snapshot.revision || header.follows_gap() {
                break;
            }
        }
    }
    Ok(earliest)
}
