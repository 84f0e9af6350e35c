//! Reads the writes that a backup has saved, but that a takeover or a recovery has lost.

use std::pin::pin;

use futures::StreamExt as _;
use kv_types::{Change, Incarnation};

use super::catalog::Catalog;
use super::checked::checked;
use super::destination::Destination;
use super::segment::{Entry, Segment};
use crate::error::BackupError;
use crate::snapshot::SavedAccess;

/// What a backup knows of the end of an incarnation, apart from its keys.
#[derive(Default, Debug)]
pub struct Ending {
    /// The time until which it has all writes, unless there are `problems`.
    pub until_ms: u64,
    /// The last users, roles and limits, unless the next incarnation has started with the same.
    pub access: Option<SavedAccess>,
    /// The gaps, and the files that cannot be read.
    pub problems: Vec<String>,
}

/// Calls `each` with the saved changes that the parent of `incarnation` has made after that one has left it, oldest first.
pub async fn lost_writes<E: From<BackupError>>(
    from: &Destination,
    cluster_id: &str,
    incarnation: Incarnation,
    mut each: impl FnMut(Change) -> Result<(), E>,
) -> Result<Ending, E> {
    let (catalog, after) = (Catalog::read_existing(from).await?, incarnation.parent_revision);
    let mut snapshots = catalog.expired.iter().chain(catalog.snapshots.keys());
    let base = snapshots.clone().rfind(|id| id.revision <= after).or(snapshots.next());
    let numbers = base.map_or(1, |id| id.segment)..=catalog.last;
    let (mut segments, mut ending) =
        (pin!(Segment::read_each(from, &catalog.packs, numbers)), Ending::default());
    let (mut reached, mut is_related) = (after, false);
    while let Some((number, segment)) = segments.next().await {
        let mut segment = match checked(segment)? {
            Ok(segment) => segment,
            Err(problem) => {
                ending.problems.push(problem);
                continue;
            }
        };
        let header = segment.header.clone();
        if header.incarnation == Some(incarnation.id) {
            ending.access.take_if(|last| Some(&*last) == segment.access.as_ref());
            ending.until_ms = ending.until_ms.max(header.from_ms);
            is_related = true;
            break;
        }
        if header.incarnation != Some(incarnation.parent) && header.cluster_id != cluster_id {
            continue;
        }
        if header.after > reached {
            ending.problems.push(format!(
                "the backup lacks the revisions {} to {}",
                reached + 1,
                header.after
            ));
        }
        while let Some(Entry { key, revision, now, .. }) = segment.next()? {
            if revision > after {
                each(Change { revision, key, now, previous: None })?;
            }
        }
        (reached, is_related) = (reached.max(header.revision), true);
        ending.until_ms = catalog.idle_until(number).unwrap_or_default().max(header.until_ms);
        ending.access = segment.access.or(ending.access);
    }
    if !is_related && ending.problems.is_empty() {
        return Err(BackupError::refused(
            format!("{} is a backup of another cluster", from.name()),
            "check the destination",
        )
        .into());
    }
    Ok(ending)
}
