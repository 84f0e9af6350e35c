//! [`Source`]: reads all keys of a cluster at one revision, page by page, from any available node.
//!
//! Leases have no history, so they are listed just before and just after the revision is chosen. A lease that is in neither
//! list was granted and ended in between; its keys are omitted.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::SystemTime;

use futures::{Stream, StreamExt as _, stream};
use kv_client_core::{Client, all};
use kv_types::{IMPORT_MARKER, RESTORE_MARKER, health::Health};

use super::{Head, Record, SavedAccess};
use crate::error::BackupError;
use crate::observer::Observer;

/// A snapshot whose revision is chosen, but whose keys are not read yet.
#[derive(Debug)]
pub struct Source {
    kv: Client,
    /// The first line of the snapshot.
    pub head: Head,
    /// The TTL of each lease, in milliseconds.
    leases: BTreeMap<u64, u64>,
}

impl Source {
    /// Chooses the revision, and reads the leases and users.
    pub async fn open(kv: &Client, observer: &Arc<dyn Observer>) -> Result<Self, BackupError> {
        let backups = kv.backups().await.map_err(BackupError::Read)?;
        let incarnation = backups.unwrap_or_default().incarnation_id();
        let before = kv.leases().await.map_err(BackupError::Read)?;
        let access = SavedAccess::fetch(kv, observer).await?;
        let revision = kv.revision().await.map_err(BackupError::Read)?;
        let after = kv.leases().await.map_err(BackupError::Read)?;
        check_not_importing(kv, &access).await?;
        let cluster_id = kv.directory().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let created = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        Ok(Self {
            kv: kv.with_held_history(),
            head: Head { cluster_id, incarnation, revision, created, access },
            leases: before.into_iter().chain(after).map(|it| (it.lease, it.ttl_ms)).collect(),
        })
    }

    /// Returns the leases, followed by the keys in order.
    pub fn records(self) -> impl Stream<Item = Result<Record, BackupError>> + Send {
        let Self { kv, head, leases } = self;
        let first = leases.clone().into_iter().map(|(id, ttl_ms)| Ok(Record::Lease { id, ttl_ms }));
        let keys = kv.range(all()).at(head.revision).stream().filter_map(move |found| {
            ready(match found {
                Err(error) => Some(Err(BackupError::Read(error))),
                Ok(found) if found.key == RESTORE_MARKER => Some(Err(restoring())),
                Ok(found) if found.lease > 0 && !leases.contains_key(&found.lease) => None,
                Ok(found) => Some(Ok(Record::Key(found))),
            })
        });
        stream::iter(first).chain(keys)
    }
}

/// Fails while a snapshot is being restored into the cluster.
pub(crate) async fn check_not_restoring(kv: &Client) -> Result<(), BackupError> {
    match kv.get(RESTORE_MARKER).await.map_err(BackupError::Read)? {
        Some(_claim) => Err(restoring()),
        None => Ok(()),
    }
}

fn restoring() -> BackupError {
    BackupError::refused(
        "a snapshot is being restored into this cluster, so its data is incomplete",
        "wait until `kvctl snapshot restore` is done, or run it again if it was interrupted",
    )
}

/// Refuses to save the partial data of an import from etcd.
async fn check_not_importing(kv: &Client, access: &SavedAccess) -> Result<(), BackupError> {
    let is_incomplete = if let SavedAccess::Complete(backup) = access {
        backup.roles.iter().any(|role| role.name == IMPORT_MARKER)
    } else {
        // Only administrators can list roles.
        kv.cluster().report().await.health() == Health::Restoring
    };
    if is_incomplete {
        return Err(BackupError::refused(
            "data is being imported or restored into this cluster, so it is incomplete",
            "wait until `kvctl import` or `kvctl snapshot restore` is done, or run it again if it was interrupted",
        ));
    }
    Ok(())
}
