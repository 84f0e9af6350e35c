//! The record of a takeover that a backup has missed.
//!
//! A writer that finds its node superseded leaves an empty file `missed/TIME`, with the time at which the backup ends. The file
//! means nothing once any writer has got further.

use bytes::Bytes;
use kv_types::takeover::HistoryEnd;

use super::catalog::Catalog;
use super::destination::Destination;
use crate::error::BackupError;

const FOLDER: &str = "missed";

/// Records that the backup ends before the takeover that has superseded a node at `end`, unless another writer has followed that.
pub(super) async fn record(to: &Destination, end: HistoryEnd) -> Result<(), BackupError> {
    let catalog = Catalog::read_existing(to).await?;
    let newest = catalog.newest_intact(to).await?;
    if newest.as_ref().is_some_and(|it| {
        end.precedes(it.header.incarnation.unwrap_or_default(), it.header.revision)
    }) {
        return Ok(());
    }
    let (_revision, until_ms) = catalog.end(newest.as_ref());
    to.create(&format!("{FOLDER}/{until_ms}"), Bytes::new()).await.map(drop)
}

/// Returns whether the backup still ends where a writer has found its node superseded.
pub(super) async fn is_recorded(
    from: &Destination,
    catalog: &Catalog,
) -> Result<bool, BackupError> {
    let ends = from.list(FOLDER, None, |file| file.rsplit_once('/')?.1.parse::<u64>().ok()).await?;
    if ends.is_empty() {
        return Ok(false);
    }
    let (_revision, until_ms) = catalog.end(catalog.newest_intact(from).await?.as_ref());
    Ok(ends.iter().any(|(end_ms, _bytes)| *end_ms == until_ms))
}
