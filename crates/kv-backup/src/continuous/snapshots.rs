//! The snapshots of a backup, which are ordinary snapshot files: their names, and their upload.

use std::pin::pin;
use std::sync::Arc;

use futures::TryStreamExt as _;
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use super::destination::Destination;
use crate::error::BackupError;
use crate::{
    files::blocking,
    snapshot::{Head, Input, Reader, Source, Writer, read_all},
};

pub(super) const FOLDER: &str = "snapshots";

/// The most records that are handed to the compressing thread at once.
const BATCH_RECORDS: usize = 1024;

/// Identifies a snapshot. All fields are part of the file's name, so a listing is enough to choose one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct SnapshotId {
    /// The snapshot holds the state at the end of this segment.
    pub(super) segment: u64,
    pub(super) revision: Revision,
    /// Everything in the snapshot had happened by this time.
    pub(super) time_ms: u64,
    /// The checksum of the file if it is encrypted, so that it can be verified without the secret key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) checksum: Option<u64>,
}

impl SnapshotId {
    pub(super) fn path(self) -> String {
        let end =
            self.checksum.map_or_else(|| ".zst".to_owned(), |it| format!("-{it:016x}.zst.age"));
        format!("{FOLDER}/{:012}-{}-{}{end}", self.segment, self.revision, self.time_ms)
    }

    /// Returns the name of the empty file by which `verify` tells the writer that this snapshot, or a later segment, is damaged.
    pub(super) fn damage_report(self) -> String {
        format!("damaged/{:012}-{}", self.segment, self.time_ms)
    }

    fn parse(file: &str) -> Option<Self> {
        let mut numbers = file.rsplit_once('/')?.1.split_once(".zst")?.0.split('-');
        let mut next = || numbers.next()?.parse().ok();
        let (segment, revision, time_ms) = (next()?, next()?, next()?);
        let checksum = numbers.next().and_then(|it| u64::from_str_radix(it, 16).ok());
        let id = Self { segment, revision: Revision(revision), time_ms, checksum };
        (id.path() == file).then_some(id)
    }

    /// Downloads the snapshot. An encrypted one is checked at once, since damage to its header looks like another key.
    async fn download_intact(self, from: &Destination) -> Result<Input, BackupError> {
        let input = from.download(&self.path()).await?;
        let Some(expected) = self.checksum else { return Ok(input) };
        let (checksum, input) = blocking(move || Ok((input.checksum()?, input))).await?;
        if checksum != expected {
            return Err(from.bad(&self.path(), "is damaged: checksum mismatch"));
        }
        Ok(input)
    }

    /// Downloads the snapshot, and reads its first line.
    pub(super) async fn download(self, from: &Destination) -> Result<(Input, Head), BackupError> {
        let input = self.download_intact(from).await?;
        let head = Reader::rewind(&input)?.head().clone();
        if head.revision != self.revision {
            let what = format!("is damaged: it has revision {}", head.revision);
            return Err(from.bad(&self.path(), &what));
        }
        Ok((input, head))
    }

    /// Reads the whole snapshot. Fails with [`BackupError::BadFile`] if it is missing or damaged. Returns its first line, unless
    /// it is encrypted and no identity fits.
    pub(super) async fn verify(self, from: &Destination) -> Result<Option<Head>, BackupError> {
        if self.checksum.is_some() && !from.keys().has_identities() {
            return self.download_intact(from).await.map(|_input| None);
        }
        let input = match self.download(from).await {
            Ok((input, _head)) => input,
            // Its checksum was verified first.
            Err(BackupError::Usage { .. }) if self.checksum.is_some() => return Ok(None),
            Err(failure) => return Err(failure),
        };
        let observer = Arc::clone(from.observer());
        blocking(move || Ok(Some(read_all(Reader::rewind(&input)?, &*observer)?.head))).await
    }

    /// Saves a snapshot to the destination, and returns its final id and its size. Drops `hold` once the cluster has been read.
    ///
    /// It goes through a temporary file, so that a slow upload does not keep the cluster's history.
    pub(super) async fn upload(
        mut self,
        source: Source,
        hold: Arc<Revision>,
        to: &Destination,
    ) -> Result<(Self, u64), BackupError> {
        let copy = Arc::new(to.temporary(&self.path())?);
        let failed = |error| copy.write_failed(error);
        let file = copy.rewound().and_then(|file| to.keys().encrypt(file)).map_err(failed)?;
        let mut writer = Writer::begin(file, &source.head).map_err(failed)?;
        let mut batches = pin!(source.records().try_ready_chunks(BATCH_RECORDS));
        while let Some(batch) = batches.try_next().await.map_err(|it| it.1)? {
            // On the runtime's only thread, compression would delay every request of the rounds.
            let write = move || Ok((batch.iter().try_for_each(|it| writer.write(it)), writer));
            let written;
            (written, writer) = blocking(write).await?;
            written.map_err(failed)?;
        }
        drop(hold);
        writer.finish().and_then(|(file, _totals)| file.finish()).map_err(failed)?;
        if to.keys().recipients().is_some() {
            let copy = Arc::clone(&copy);
            self.checksum = Some(blocking(move || copy.checksum()).await?);
        }
        to.upload(&self.path(), &copy).await?;
        Ok((self, copy.bytes()))
    }
}

/// Lists the snapshots and their sizes, in any order.
pub(super) async fn list(from: &Destination) -> Result<Vec<(SnapshotId, u64)>, BackupError> {
    from.list(FOLDER, None, SnapshotId::parse).await
}
