//! [`Index`]: the files that must exist.
//!
//! It is written after the files that it names, so it may lag behind them, and a backup can be restored without it. In a directory,
//! it is the only file that is ever replaced. A bucket may keep every version of an object, and limit their number, so there each
//! index has a new name. Readers accept both forms, since a backup can be copied from one kind of destination to the other.
//!
//! A listing costs as much as a put, and ten times a get. So a process remembers the newest number, and looks only for the next.

use std::sync::atomic::Ordering;

use kv_types::{BackupMode, Revision};
use serde::{Deserialize, Serialize};

use super::ages::Ages;
use super::checked::checked;
use super::destination::Destination;
use super::sealed::{Unsealed, Version, seal};
use super::snapshots::SnapshotId;
use crate::error::BackupError;

const FILE: &str = "index.zst";
const FOLDER: &str = "index";
/// Superseded files are deleted in batches of this size.
const SUPERSEDED_MAX: u64 = 12;
/// A reader that is more files behind than this lists them.
const PROBES_MAX: u64 = 3;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Index {
    /// The newest segment.
    pub(super) segment: u64,
    pub(super) revision: Revision,
    /// There was no later change until this time. It advances while the store is idle, without a new segment.
    pub(super) until_ms: u64,
    /// The snapshots, oldest first. Older files have expired, and may be partly deleted.
    pub(super) snapshots: Vec<SnapshotId>,
    /// The retention period, unless it was lost with an earlier index.
    pub(super) retain_ms: Option<u64>,
    #[serde(default)]
    pub(super) ages: Ages,
    /// How the last writer ran, and its pause between two rounds. Releases before 0.8.0 do not record it.
    #[serde(default)]
    pub(super) pace: Option<(BackupMode, u64)>,
}

impl Index {
    pub(super) async fn read(from: &Destination) -> Result<Self, BackupError> {
        let read = async |file: &str| -> Result<Self, BackupError> {
            Ok(Unsealed::open(from.name_of(file), &from.get(file).await?)?.0)
        };
        let Some(newest) = newest(from).await? else { return read(FILE).await };
        let (replaced, numbered) =
            (checked(read(FILE).await)?, checked(read(&path(newest)).await)?);
        let (own, other) =
            if from.is_directory() { (replaced, numbered) } else { (numbered, replaced) };
        match (own, other) {
            (Ok(own), Ok(other)) if other.segment > own.segment => Ok(other),
            (Ok(index), _) | (_, Ok(index)) => Ok(index),
            (Err(message), Err(_)) => Err(BackupError::BadFile { message }),
        }
    }

    /// Reads the numbered file after the last one that this process has seen, in one request. Returns `None` if there is none.
    pub(super) async fn read_next(from: &Destination) -> Option<Self> {
        let next = from.newest_index.load(Ordering::Relaxed) + 1;
        let file = path(next);
        let index = Unsealed::open(from.name_of(&file), &from.get(&file).await.ok()?).ok()?.0;
        from.newest_index.store(next, Ordering::Relaxed);
        Some(index)
    }

    pub(super) async fn write(
        &self,
        to: &Destination,
        version: Version,
    ) -> Result<(), BackupError> {
        let content = seal(version, self, &[])?.0;
        if to.is_directory() {
            return to.replace(FILE, content).await;
        }
        let mut older = list(to).await?;
        let newest = older.pop();
        let number = newest.unwrap_or(0) + 1;
        to.replace(&path(number), content).await?;
        to.newest_index.store(number, Ordering::Relaxed);
        // The one before stays, since a reader may just have listed it. Retention reports if files cannot be deleted.
        if newest.is_none() {
            drop(to.delete(FOLDER, [FILE.to_owned()].into_iter()).await);
        } else if !older.is_empty() {
            drop(to.delete(FOLDER, older.into_iter().map(path)).await);
        }
        Ok(())
    }

    /// Writes the index to a bucket if the last one that this process has seen is still the newest. Returns whether it has.
    pub(super) async fn write_if_next(
        &self,
        to: &Destination,
        version: Version,
    ) -> Result<bool, BackupError> {
        let known = to.newest_index.load(Ordering::Relaxed);
        // If others have written many, the next number is free again, but then the known one is deleted too.
        let is_written = !to.is_directory()
            && known > 0
            && to.has(&path(known)).await?
            && to.create(&path(known + 1), seal(version, self, &[])?.0).await?;
        if is_written {
            to.newest_index.store(known + 1, Ordering::Relaxed);
            if known.is_multiple_of(SUPERSEDED_MAX) {
                let superseded = (known - SUPERSEDED_MAX).max(1)..known;
                drop(to.delete(FOLDER, superseded.map(path)).await);
            }
        }
        Ok(is_written)
    }
}

/// Returns the number of the newest numbered file.
async fn newest(from: &Destination) -> Result<Option<u64>, BackupError> {
    let known = from.newest_index.load(Ordering::Relaxed);
    for number in (known..known + PROBES_MAX).filter(|_| known > 0) {
        if from.has(&path(number + 1)).await? {
            continue;
        }
        if number == known && !from.has(&path(known)).await? {
            break;
        }
        from.newest_index.store(number, Ordering::Relaxed);
        return Ok(Some(number));
    }
    let newest = list(from).await?.pop();
    from.newest_index.store(newest.unwrap_or(0), Ordering::Relaxed);
    Ok(newest)
}

fn path(number: u64) -> String {
    format!("{FOLDER}/{number:012}.zst")
}

/// Lists the numbered files, in order.
async fn list(from: &Destination) -> Result<Vec<u64>, BackupError> {
    let parse = |file: &str| {
        let number = file.rsplit_once('/')?.1.strip_suffix(".zst")?.parse().ok()?;
        (path(number) == file).then_some(number)
    };
    // A versioned bucket is slow to skip the markers of deleted files.
    let after = from.oldest_index.load(Ordering::Relaxed).checked_sub(1).map(path);
    let mut found = from.list(FOLDER, after.as_deref(), parse).await?;
    if found.is_empty() && after.is_some() {
        found = from.list(FOLDER, None, parse).await?;
    }
    let mut numbers = Vec::from_iter(found.into_iter().map(|(number, _bytes)| number));
    numbers.sort_unstable();
    from.oldest_index.store(numbers.first().copied().unwrap_or(0), Ordering::Relaxed);
    Ok(numbers)
}
