//! [`Users`]: etcd's users and roles, and how they join those of this cluster.

use etcd_wire::auth::Converted;
use kv_backup::snapshot::SavedAccess;
use kv_client::{Client, Credentials};
use kv_types::{AccessBackup, IMPORT_MARKER, RESTORE_USER, show_name, units::Warning};

use super::database::{self, Verified};
use super::source::{AuthVersion, Source};
use crate::args::{FromEtcd, Global};
use crate::commands::snapshot::{AccessRestore, refuse_to_strand_user, warn_if_exposed};
use crate::failure::Failure;
use crate::output::{Print as _, narrate};

/// The users and roles of a running etcd. Only its database has the password hashes.
pub(super) struct Users<'a> {
    global: &'a Global,
    args: &'a FromEtcd,
    pub(super) kv: Client,
    /// Whether a complete import follows etcd again, so that the cluster has etcd's earlier users.
    pub(super) is_resumed: bool,
    /// Read before the database, so that a change in between causes another download.
    version: Option<AuthVersion>,
    found: AccessBackup,
    pub(super) restore: Option<AccessRestore>,
}

impl<'a> Users<'a> {
    /// Downloads etcd's database, and checks that its users can be imported.
    pub(super) async fn download(
        global: &'a Global,
        args: &'a FromEtcd,
        kv: &Client,
        source: &mut Source,
    ) -> Result<(Self, Verified), Failure> {
        let version =
            if args.follow && !args.skip_users { source.auth_version().await? } else { None };
        let file = source.database(&args.temp.clone().unwrap_or_else(std::env::temp_dir)).await?;
        let verified = database::verify(file, "the database of the etcd").await?;
        let restore = plan(global, kv, args, &verified.backend.access).await?;
        let found = verified.backend.access.backup.clone();
        Ok((
            Self { global, args, kv: kv.clone(), is_resumed: false, version, found, restore },
            verified,
        ))
    }

    /// Returns whether etcd is known to have the same users, roles and auth state as at the download.
    pub(super) async fn are_current(&self, source: &mut Source) -> Result<bool, Failure> {
        Ok(self.args.skip_users
            || self.version.is_some() && source.auth_version().await? == self.version)
    }

    /// Downloads the users again, unless they are current.
    pub(super) async fn refresh(&mut self, source: &mut Source) -> Result<(), Failure> {
        if !self.are_current(source).await? {
            narrate("reading etcd's users and roles again");
            let (current, _database) =
                Self::download(self.global, self.args, &self.kv, source).await?;
            *self = Self { is_resumed: self.is_resumed, ..current };
            if !self.found.enabled {
                refuse_to_strand_user(&self.kv).await?;
            }
        }
        Ok(())
    }

    /// Returns the users, roles and auth state that a cut-over installs.
    pub(super) fn backup(&self) -> AccessBackup {
        match self.args.skip_users {
            true => AccessBackup::default(),
            false => AccessBackup { requires_tls: false, ..self.found.clone() },
        }
    }

    /// Fails if this cluster has users or roles that etcd has changed or deleted since an earlier import, as a restore keeps them.
    ///
    /// They cannot be told from an operator's own, which a cluster needs that had authentication before the import. There, this only warns.
    pub(super) async fn check_leftovers(&self) -> Result<(), Failure> {
        if self.args.skip_users {
            return Ok(());
        }
        let ours = self.kv.access().backup().await.map_err(Failure::Read)?;
        let users = ours
            .users
            .iter()
            .filter(|it| it.name != RESTORE_USER && !self.found.users.contains(it));
        let roles = ours
            .roles
            .iter()
            .filter(|it| !it.name.starts_with(IMPORT_MARKER) && !self.found.roles.contains(it));
        let users = users.map(|it| format!("user {}", show_name(&it.name)));
        let names: Vec<_> =
            users.chain(roles.map(|it| format!("role {}", show_name(&it.name)))).collect();
        if names.is_empty() {
            return Ok(());
        }
        let message =
            format!("in this cluster, but missing or different in etcd: {}", names.join(", "));
        let is_guarded = ours.users.iter().any(|it| it.name == RESTORE_USER);
        let caller = self.global.credentials.as_ref().and_then(Credentials::user);
        let is_from_etcd = |name: &String| self.found.users.iter().any(|it| it.name == *name);
        let was_enabled_by_import = is_guarded
            || self.is_resumed && self.found.enabled && caller.as_ref().is_none_or(is_from_etcd);
        if ours.enabled && !was_enabled_by_import {
            Warning::AccessNotRestored.print(message);
            return Ok(());
        }
        Err(Failure::refused(
            message,
            "remove them with `kvctl user remove` and `kvctl role remove`; if they are your own, log in as one of them, or pass --skip-users",
        ))
    }
}

/// Checks that the users and roles can be imported, and warns of those that will not be.
pub(super) async fn plan(
    global: &Global,
    kv: &Client,
    args: &FromEtcd,
    found: &Converted,
) -> Result<Option<AccessRestore>, Failure> {
    let backup = found.backup.clone();
    if args.skip_users {
        warn_if_exposed(kv, &SavedAccess::Omitted { enabled: backup.enabled }).await?;
        return Ok(None);
    }
    for warning in &found.warnings {
        Warning::EtcdSource.print(warning);
    }
    AccessRestore::plan(global, kv, &SavedAccess::Complete(backup, Vec::new())).await
}
