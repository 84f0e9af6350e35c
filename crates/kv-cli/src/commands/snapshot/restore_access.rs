//! [`AccessRestore`]: restores users, roles and the auth state.
//!
//! They are checked before the first key is written, and applied after the last, so that no client sees a part of the keys.

use kv_backup::snapshot::{SavedAccess, counts};
use kv_client_core::{
    Client, Effect, Error, ErrorKind,
    internals::{LOGIN_HINT, mismatch},
};
use kv_types::{AccessBackup, AccessChange, Response, RestoreMode, WriteOperation};

use crate::args::Global;
use crate::commands::access::OPEN_PEER_PORT_WARNING;
use crate::commands::tls::{check_nodes_use_tls, nodes_require_tls};
use crate::failure::Failure;
use crate::output::narrate;
use crate::warning::Warning;

const OPEN_WARNING: &str =
    "authentication is disabled here, so the keys are open to everyone until `kvctl auth enable`";

/// A backup of users and roles that the cluster has accepted in a dry run.
#[derive(Debug)]
pub(crate) struct AccessRestore {
    backup: AccessBackup,
    /// True if the cluster required TLS before the restore.
    had_required_tls: bool,
}

impl AccessRestore {
    /// Checks that `saved` can be restored, and warns of the parts that will not be. Returns `None` if there is nothing to do.
    pub(crate) async fn plan(
        global: &Global,
        kv: &Client,
        saved: &SavedAccess,
    ) -> Result<Option<Self>, Failure> {
        let SavedAccess::Complete(backup, _) = saved else {
            return check_without_users(kv, saved).await.map(|()| None);
        };
        let mut backup = backup.clone();
        if backup.requires_tls
            && let Err(failure) = check_nodes_use_tls(global).await
        {
            let reason = failure.report().map(|report| report.error).unwrap_or_default();
            Warning::AccessNotRestored.print(format!(
                "the saved cluster required TLS, but {reason}: run `kvctl tls require` once TLS is set up"
            ));
            backup.requires_tls = false;
        }
        if backup.is_empty() {
            return Ok(None);
        }
        let mut restore = Self { backup, had_required_tls: false };
        restore.send(kv, RestoreMode::DryRun).await.map_err(|error| {
            // The keys would fail as well.
            if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::Unavailable) {
                return Failure::Write(error);
            }
            let message = format!("cannot restore users and roles: {error}");
            let hint = match error.hint() {
                LOGIN_HINT => {
                    "a new cluster has no users yet: unset KVCTL_USER, or run `kvctl logout`"
                        .to_owned()
                }
                hint => format!("{hint}; or leave them out with --skip-users"),
            };
            Failure::Write(Error::new(error.kind(), Effect::None, message, hint))
        })?;
        let existing = kv.access().backup().await.map_err(Failure::Read)?;
        restore.warn_of_conflicts(&existing);
        restore.had_required_tls = existing.requires_tls || nodes_require_tls(kv).await;
        Ok(Some(restore))
    }

    /// Like [`plan`](Self::plan), for only the revocations of certificates. A cluster that refuses them just causes a warning.
    pub(crate) async fn plan_revocations(
        global: &Global,
        kv: &Client,
        saved: &SavedAccess,
    ) -> Option<Self> {
        let planned = Self::plan(global, kv, &saved.revocations()?).await;
        if planned.is_err() {
            Warning::AccessNotRestored.print(
                "the revocations cannot be restored, so revoked certificates are valid again",
            );
        }
        planned.ok().flatten()
    }

    /// Applies the backup, and returns the store's revision.
    pub(crate) async fn apply(&self, kv: &Client, mode: RestoreMode) -> Result<u64, Error> {
        let revision = self.send(kv, mode).await?;
        narrate(&format!("restored {}", counts(&self.backup)));
        if self.backup.enabled {
            narrate("authentication is enabled: log in over TLS, or from a node's own machine");
        }
        if self.backup.requires_tls {
            narrate("TLS is required");
        } else if self.backup.enabled && !self.had_required_tls {
            Warning::OpenPeerPort.print(OPEN_PEER_PORT_WARNING);
        }
        Ok(revision)
    }

    async fn send(&self, kv: &Client, mode: RestoreMode) -> Result<u64, Error> {
        let change = AccessChange::Restore { backup: self.backup.clone(), mode };
        let response = kv.write(WriteOperation::Access(change), None).await?;
        let Response::Written { revision, .. } = response else {
            return Err(mismatch("a restore of users and roles", &response, Effect::Unknown));
        };
        Ok(revision)
    }

    fn warn_of_conflicts(&self, existing: &AccessBackup) {
        let warn = |what, name| {
            let name = kv_types::show_name(name);
            Warning::AccessNotRestored.print(format!(
                "keeping the existing {what} {name}, which differs from the saved one"
            ))
        };
        for user in &existing.users {
            if self.backup.users.iter().any(|saved| saved.name == user.name && saved != user) {
                warn("user", &user.name);
            }
        }
        for role in &existing.roles {
            if self.backup.roles.iter().any(|saved| saved.name == role.name && saved != role) {
                warn("role", &role.name);
            }
        }
    }
}

/// Warns that a snapshot has no users, and refuses to expose keys that are known to have been protected.
async fn check_without_users(kv: &Client, saved: &SavedAccess) -> Result<(), Failure> {
    let is_open = is_open(kv).await?;
    if is_open && saved.was_enabled() {
        return Err(Failure::refused(
            "the snapshot has no users, but its cluster required authentication and this one does not; nothing was changed",
            "add users and run `kvctl auth enable` first, or pass --skip-users to leave the keys open to everyone",
        ));
    }
    Warning::AccessNotRestored
        .print("the snapshot does not include users, roles or the auth state");
    if is_open {
        Warning::OpenCluster.print(OPEN_WARNING);
    }
    Ok(())
}

/// Warns if keys that were protected go into a cluster without authentication.
pub(crate) async fn warn_if_exposed(kv: &Client, saved: &SavedAccess) -> Result<(), Failure> {
    if saved.was_enabled() && is_open(kv).await? {
        Warning::OpenCluster.print(OPEN_WARNING);
    }
    Ok(())
}

/// Returns whether the cluster serves clients without authentication.
pub(crate) async fn is_open(kv: &Client) -> Result<bool, Failure> {
    match kv.access().report().await {
        Ok(report) => Ok(!report.enabled),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(true),
        Err(error) => Err(Failure::Read(error)),
    }
}
