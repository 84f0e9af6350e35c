//! Restores a backup into a cluster, unless that has been done.

use std::time::Duration;

use kv_client::{Client, ErrorKind, admin::Contact, all};
use kv_types::{IncarnationOrigin, RESTORE_MARKER, Revision};

use super::file::Source;
use crate::args::{Backup, BackupRestore, Global, Identities, RestoreOptions};
use crate::commands::backup::backup;
use crate::failure::Failure;
use crate::time::nonzero_point;

const PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn ensure(global: &Global, kv: &Client, source: &Source) -> Result<(), Failure> {
    if is_restored(kv).await? {
        return Ok(());
    }
    check_turn(kv).await?;
    let to = source.to.as_deref().map(nonzero_point).transpose();
    let to = to.map_err(|problem| Failure::usage(problem, "correct restore.to"))?;
    let options = RestoreOptions {
        keys: Vec::new(),
        prefixes: Vec::new(),
        all: false,
        permanent: false,
        skip_users: false,
        margin: None,
        patience: PATIENCE,
        identities: Identities { identity: Vec::from_iter(source.identity_file.clone()) },
    };
    let args = BackupRestore {
        destination: source.from.clone(),
        to,
        earlier_users: source.earlier_users,
        save: None,
        options,
    };
    backup(global, Backup::Restore(args)).await
}

/// Fails while a restore is incomplete, since a cluster that is set up admits its clients.
pub(super) async fn refuse_if_incomplete(kv: &Client) -> Result<(), Failure> {
    match kv.get(RESTORE_MARKER).await.map_err(Failure::Read)? {
        None => Ok(()),
        Some(_claim) => Err(Failure::refused(
            "a restore into this cluster is incomplete, so keys may be missing",
            "name the same backup in the setup, or repeat the command that began the restore",
        )),
    }
}

/// Returns whether a restore has finished. Fails if the cluster has been used without one.
async fn is_restored(kv: &Client) -> Result<bool, Failure> {
    // A restore elsewhere changes these in the same order, so one that is under way is never taken for a finished one.
    let backups = kv.backups().await.map_err(Failure::Read)?;
    let first = kv.range(all()).limit(1).keys_only().await.map_err(Failure::Read)?;
    let is_protected = kv.access().report().await.map_err(Failure::Read)?.enabled;
    if kv.get(RESTORE_MARKER).await.map_err(Failure::Read)?.is_some() {
        return Ok(false);
    }
    let is_used = is_protected || !first.items.is_empty();
    match backups.incarnation.map(|it| it.origin) {
        Some(IncarnationOrigin::Recovery) => Ok(true),
        // A restore that stopped before its first write has left no history.
        Some(IncarnationOrigin::Restore) => Ok(is_used || has_history(kv, first.revision).await?),
        Some(IncarnationOrigin::Import | IncarnationOrigin::Bootstrap) | None if is_used => {
            Err(Failure::refused(
                "the cluster is in use, so the backup was not restored",
                "restore into a new cluster, or remove the restore from the setup",
            ))
        }
        Some(IncarnationOrigin::Import | IncarnationOrigin::Bootstrap) | None => Ok(false),
    }
}

async fn has_history(kv: &Client, revision: Revision) -> Result<bool, Failure> {
    match kv.range(all()).limit(1).keys_only().at(revision - 1).await {
        Ok(_earlier) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Compacted => Ok(false),
        Err(error) => Err(Failure::Read(error)),
    }
}

/// Fails unless the endpoints include the member with the lowest id. Two restores at once would delete each other's keys, and
/// a lock would be a key in a store that must be empty.
async fn check_turn(kv: &Client) -> Result<(), Failure> {
    let status = kv.cluster().status().await.map_err(Failure::Read)?;
    let first = status.nodes.iter().filter(|it| it.id.is_some()).min_by_key(|it| it.id);
    if first.is_some_and(|it| it.contact == Contact::Direct) {
        return Ok(());
    }
    let name = first.and_then(|it| it.name.clone().or(it.id.map(|id| format!("node {id}"))));
    Err(Failure::refused(
        format!("the backup is restored through {}", name.as_deref().unwrap_or("the first member")),
        "wait for the setup that runs there, or add that member to --endpoints",
    ))
}
