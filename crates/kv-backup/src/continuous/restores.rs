//! [`Restores`]: the revisions that the backed-up cluster and its restored copies have reached, which the next restore must exceed.
//!
//! Each restore leaves an empty file `restores/REVISION-TIME`, so that later ones are ordered even if a clock was wrong.

use bytes::Bytes;
use kv_types::Revision;

use super::catalog::Catalog;
use super::destination::Destination;
use crate::error::BackupError;

const FOLDER: &str = "restores";

/// Revisions, each with the Unix time in milliseconds at which a cluster had it.
#[derive(Debug)]
pub struct Restores {
    destination: Destination,
    /// The end of the backup.
    pub saved: (Revision, u64),
    /// The start of each earlier restore.
    pub earlier: Vec<(Revision, u64)>,
}

impl Restores {
    /// Reads the record of a backup.
    pub async fn read(from: &Destination, catalog: &Catalog) -> Result<Self, BackupError> {
        let parse = |file: &str| {
            let (revision, time_ms) = file.rsplit_once('/')?.1.split_once('-')?;
            revision.parse().ok().zip(time_ms.parse().ok())
        };
        let saved = catalog.end(catalog.newest_intact(from).await?.as_ref());
        let earlier = from.list(FOLDER, None, parse).await?.into_iter().map(|(it, _bytes)| it);
        Ok(Self { destination: from.clone(), saved, earlier: earlier.collect() })
    }

    /// Records a restore that is about to begin. A destination that is read-only must not prevent it.
    pub async fn record(&self, revision: Revision, time_ms: u64) {
        let file = format!("{FOLDER}/{revision}-{time_ms}");
        if let Err(failure) = self.destination.create(&file, Bytes::new()).await {
            self.destination.note(&format!(
                "the restore cannot be recorded in the backup, so only the clocks order it before a later one: {failure}"
            ));
        }
    }
}
