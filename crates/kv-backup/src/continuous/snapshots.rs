//! The snapshots of a backup, which are ordinary snapshot files: their names, and their upload.

use std::pin::pin;

use futures::TryStreamExt as _;
use object_store::WriteMultipart;
use serde::{Deserialize, Serialize};

use super::destination::Destination;
use super::sealed::encoding_failed;
use crate::error::BackupError;
use crate::{
    files::blocking,
    snapshot::{Head, Input, Reader, Source, Writer, read_all},
};

pub(super) const FOLDER: &str = "snapshots";
/// The maximum number of parts in flight.
const PARTS_IN_FLIGHT: usize = 2;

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

    /// Streams a snapshot to the destination, and returns its size.
    pub(super) async fn upload(self, source: Source, to: &Destination) -> Result<u64, BackupError> {
        let mut parts = to.upload(&self.path()).await?;
        match self.write(source, &mut parts, to).await {
            Ok(bytes) => {
                parts.finish().await.map_err(|error| to.failed(&self.path(), error))?;
                Ok(bytes)
            }
            Err(failure) => {
                // The first error is the one to report.
                drop(parts.abort().await);
                Err(failure)
            }
        }
    }

    async fn write(
        self,
        source: Source,
        parts: &mut WriteMultipart,
        to: &Destination,
    ) -> Result<u64, BackupError> {
        let mut writer = Writer::begin(Vec::new(), &source.head).map_err(encoding_failed)?;
        let mut records = pin!(source.records());
        let mut bytes = 0;
        while let Some(record) = records.try_next().await? {
            writer.write(&record).map_err(encoding_failed)?;
            let compressed = writer.get_mut();
            if !compressed.is_empty() {
                let room = parts.wait_for_capacity(PARTS_IN_FLIGHT).await;
                room.map_err(|error| to.failed(&self.path(), error))?;
                parts.write(compressed);
                bytes += compressed.len() as u64;
                compressed.clear();
            }
        }
        let (rest, _totals) = writer.finish().map_err(encoding_failed)?;
        parts.write(&rest);
        Ok(bytes + rest.len() as u64)
    }
}

/// Lists the snapshots and their sizes, in any order.
pub(super) async fn list(from: &Destination) -> Result<Vec<(SnapshotId, u64)>, BackupError> {
    from.list(FOLDER, None, SnapshotId::parse).await
}
