//! [`AccessRestore`]: restores users, roles and the auth state.
//!
//! They are checked before the first key is written, and applied after the last, so that no client sees a part of the keys.

use kv_backup::snapshot::{SavedAccess, counts};
use kv_client::{Client, Effect, Error, ErrorKind, tools::LOGIN_HINT};
use kv_types::{AccessBackup, AccessChange, RestoreMode, Revision, calls, units::Warning};

use crate::args::Global;
use crate::commands::protection::{has_open_peer_port, is_open, warn_of_open_peer_port};
use crate::commands::tls::check_nodes_use_tls;
use crate::failure::Failure;
use crate::output::{Print as _, narrate};

const OPEN_WARNING: &str =
    "authentication is disabled here, so the keys are open to everyone until `kvctl auth enable`";

/// A backup of users and roles that the cluster has accepted in a dry run.
#[derive(Debug)]
pub(crate) struct AccessRestore {
    backup: AccessBackup,
    /// True if any machine could join the cluster before the restore.
    had_open_peer_port: bool,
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
        let restore =
            Self { backup, had_open_peer_port: has_open_peer_port(&kv.cluster().report().await) };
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
        Ok(Some(restore))
    }

    /// Like [`plan`](Self::plan), for only the revocations of certificates.
    pub(crate) async fn plan_revocations(
        global: &Global,
        kv: &Client,
        saved: &SavedAccess,
    ) -> Result<Option<Self>, Failure> {
        let Some(revocations) = saved.revocations() else { return Ok(None) };
        Self::plan(global, kv, &revocations).await.map_err(|failure| {
            let Failure::Write(error) = failure else { return failure };
            Failure::Write(error.with_hint(
                "revoked certificates would be valid again, so restore as an administrator",
            ))
        })
    }

    /// Applies the backup, and returns the store's revision.
    pub(crate) async fn apply(&self, kv: &Client, mode: RestoreMode) -> Result<Revision, Error> {
        let revision = self.send(kv, mode).await?;
        narrate(&format!("restored {}", counts(&self.backup)));
        if self.backup.enabled {
            narrate("authentication is enabled: log in over TLS, or from a node's own machine");
        }
        if self.backup.requires_tls {
            narrate("TLS is required");
        } else if self.backup.enabled && self.had_open_peer_port {
            warn_of_open_peer_port();
        }
        Ok(revision)
    }

    async fn send(&self, kv: &Client, mode: RestoreMode) -> Result<Revision, Error> {
        let change = AccessChange::Restore { backup: self.backup.clone(), mode };
        kv.call(calls::change_access(change)).await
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
    refuse_if_exposed(kv, saved, "the snapshot has no users").await?;
    Warning::AccessNotRestored
        .print("the snapshot does not include users, roles or the auth state");
    if is_open(kv).await? {
        Warning::OpenCluster.print(OPEN_WARNING);
    }
    Ok(())
}

/// Fails if keys that were protected would go into a cluster without authentication. `reason` says why no users come with them.
pub(super) async fn refuse_if_exposed(
    kv: &Client,
    saved: &SavedAccess,
    reason: &str,
) -> Result<(), Failure> {
    if saved.was_enabled() && is_open(kv).await? {
        return Err(Failure::refused(
            format!(
                "{reason}, but its cluster required authentication and this one does not; nothing was changed"
            ),
            "add users and run `kvctl auth enable` first, or pass --skip-users to leave the keys open to everyone",
        ));
    }
    Ok(())
}

/// Warns if `--skip-users` puts keys that were protected into a cluster without authentication.
pub(crate) async fn warn_if_exposed(kv: &Client, saved: &SavedAccess) -> Result<(), Failure> {
    if saved.was_enabled() && is_open(kv).await? {
        Warning::OpenCluster.print(OPEN_WARNING);
    }
    Ok(())
}
