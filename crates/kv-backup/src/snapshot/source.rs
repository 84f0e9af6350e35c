//! [`Source`]: reads all keys of a cluster at one revision, page by page, from any available node.
//!
//! Leases have no history, so they are listed just before and just after the revision is chosen. A lease that is in neither
//! list was granted and ended in between; its keys are omitted.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::SystemTime;

use futures::{Stream, StreamExt as _, stream};
use kv_client::{
    Client, all,
    tools::{LeaseHistory as _, system_time},
};
use kv_types::{
    IMPORT_MARKER, LeaseId, Protection, RESTORE_MARKER, Revision, health::Health, units::show_utc,
    unix_ms,
};

use super::{Head, Record, SavedAccess};
use crate::error::BackupError;

/// A snapshot whose revision is chosen, but whose keys are not read yet.
#[derive(Debug)]
pub struct Source {
    kv: Client,
    /// The first line of the snapshot.
    pub head: Head,
    /// The TTL of each lease, in milliseconds.
    leases: BTreeMap<LeaseId, u64>,
    /// The time of the revision, which tells it from the same revision of a store that was rolled back.
    written_ms: Option<u64>,
}

impl Source {
    /// Chooses the revision, and reads the leases and users.
    pub async fn open(kv: &Client, skips_users: bool) -> Result<Self, BackupError> {
        let incarnation = kv.backups().await.map_err(BackupError::Read)?.incarnation_id();
        let first = kv.revision().await.map_err(BackupError::Read)?;
        let before = kv.leases().await.map_err(BackupError::Read)?;
        let digest = SavedAccess::digest(kv, skips_users).await?;
        let mut access = SavedAccess::fetch(kv, skips_users).await?;
        let revision = kv.revision().await.map_err(BackupError::Read)?;
        let after = kv.leases().await.map_err(BackupError::Read)?;
        // A key that is refreshed often with a TTL has a lease that may be in neither listing.
        let mut leases = kv.created_leases(first, revision).await.map_err(BackupError::Read)?;
        leases.extend(before.into_iter().chain(after).map(|it| (it.lease, it.ttl_ms)));
        check_not_importing(kv, &access).await?;
        // No write is saved without the changes to users that preceded it.
        if SavedAccess::digest(kv, skips_users).await? != digest {
            access = SavedAccess::fetch(kv, skips_users).await?;
        }
        let cluster_id = kv.directory().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let own_ms = unix_ms(SystemTime::now());
        let cluster = kv.cluster();
        let (clocks, status) = tokio::join!(cluster.clocks(), cluster.report());
        let now_ms = clocks.confirmed_ms(own_ms).unwrap_or(own_ms);
        let any = |needs: fn(Protection) -> bool| {
            status.nodes.iter().any(|it| needs(it.details.protection))
        };
        let created = show_utc(system_time(now_ms), 0);
        Ok(Self {
            kv: kv.with_held_history(),
            written_ms: written_at(kv, revision).await?,
            head: Head {
                cluster_id,
                incarnation,
                revision,
                created,
                access,
                had_peer_certificates: any(|it| it.needs_peer_certificate),
                had_client_certificates: any(|it| it.needs_client_certificate),
            },
            leases,
        })
    }

    /// Returns the leases, followed by the keys in order.
    pub fn records(self) -> impl Stream<Item = Result<Record, BackupError>> + Send {
        let Self { kv, head, leases, written_ms } = self;
        let first = leases.clone().into_iter().map(|(id, ttl_ms)| Ok(Record::Lease { id, ttl_ms }));
        let keys = kv.range(all()).at(head.revision).stream().filter_map(move |found| {
            ready(match found {
                Err(error) => Some(Err(BackupError::Read(error))),
                Ok(found) if found.key == RESTORE_MARKER => Some(Err(restoring())),
                Ok(found) if found.lease != LeaseId::NONE && !leases.contains_key(&found.lease) => {
                    None
                }
                Ok(found) => Some(Ok(Record::Key(found))),
            })
        });
        let check = stream::once(async move {
            match written_at(&kv, head.revision).await {
                Ok(now_ms) => {
                    now_ms.zip(written_ms).filter(|(a, b)| a != b).map(|_| BackupError::replaced())
                }
                Err(failure) => Some(failure),
            }
        });
        stream::iter(first).chain(keys).chain(check.filter_map(|failure| ready(failure.map(Err))))
    }
}

/// Returns the time of a revision in milliseconds since the Unix epoch, if the cluster knows it.
pub(crate) async fn written_at(
    kv: &Client,
    revision: Revision,
) -> Result<Option<u64>, BackupError> {
    let stamps = kv.stamps_of([revision]).await.map_err(BackupError::Read)?;
    Ok(stamps.first().and_then(|stamp| stamp.time).map(unix_ms))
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
    let is_incomplete = if let SavedAccess::Complete(backup, _) = access {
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
