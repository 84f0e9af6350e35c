//! The snapshots of a backup, which are ordinary snapshot files: their names, and their upload.

use std::pin::pin;

use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};

use super::destination::Destination;
use crate::error::BackupError;
use crate::{
    files::blocking,
    snapshot::{Head, Input, Reader, Source, Writer, read_all},
};

pub(super) const FOLDER: &str = "snapshots";

/// Identifies a snapshot. All fields are part of the file's name, so a listing is enough to choose one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct SnapshotId {
    /// The snapshot holds the state at the end of this segment.
    pub(super) segment: u64,
    pub(super) revision: u64,
    /// Everything in the snapshot had happened by this time.
    pub(super) time_ms: u64,
}

impl SnapshotId {
    pub(super) fn path(self) -> String {
        format!("{FOLDER}/{:012}-{}-{}.zst", self.segment, self.revision, self.time_ms)
    }

    fn parse(file: &str) -> Option<Self> {
        let mut numbers = file.rsplit_once('/')?.1.strip_suffix(".zst")?.split('-');
        let mut next = || numbers.next()?.parse().ok();
        let id = Self { segment: next()?, revision: next()?, time_ms: next()? };
        (id.path() == file).then_some(id)
    }

    /// Downloads the snapshot, and reads its first line.
    pub(super) async fn download(self, from: &Destination) -> Result<(Input, Head), BackupError> {
        let input = from.download(&self.path()).await?;
        let head = Reader::rewind(&input)?.head().clone();
        if head.revision != self.revision {
            let what = format!("is damaged: it has revision {}", head.revision);
            return Err(from.bad(&self.path(), &what));
        }
        Ok((input, head))
    }

    /// Reads the whole snapshot. Fails with [`BackupError::BadFile`] if it is missing or damaged.
    pub(super) async fn verify(self, from: &Destination) -> Result<Head, BackupError> {
        let (input, _head) = self.download(from).await?;
        let observer = std::sync::Arc::clone(from.observer());
        blocking(move || Ok(read_all(Reader::rewind(&input)?, &*observer)?.head)).await
    }

    /// Saves a snapshot to the destination, and returns its size.
    ///
    /// It goes through a temporary file. At the pace of a slow upload, a compaction would overtake its revision every time.
    pub(super) async fn upload(self, source: Source, to: &Destination) -> Result<u64, BackupError> {
        let copy = Input::temporary(format!("the snapshot at revision {}", self.revision))?;
        let failed = |error| copy.write_failed(error);
        let file = copy.rewound().map_err(failed)?;
        let mut writer = Writer::begin(file, &source.head).map_err(failed)?;
        let mut records = pin!(source.records());
        while let Some(record) = records.try_next().await? {
            writer.write(&record).map_err(failed)?;
        }
        writer.finish().map_err(failed)?;
        to.upload(&self.path(), &copy).await?;
        Ok(copy.bytes())
    }
}

/// Lists the snapshots and their sizes, in any order.
pub(super) async fn list(from: &Destination) -> Result<Vec<(SnapshotId, u64)>, BackupError> {
    from.list(FOLDER, None, SnapshotId::parse).await
}
