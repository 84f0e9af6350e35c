//! [`Users`]: etcd's users and roles, and how they join those of this cluster.

use etcd_wire::auth::Converted;
use kv_backup::snapshot::SavedAccess;
use kv_client_core::{Client, ErrorKind};
use kv_types::{AccessBackup, IMPORT_MARKER, show_name};

use super::database::{self, Verified};
use super::source::{AuthVersion, Source};
use crate::args::{FromEtcd, Global};
use crate::commands::snapshot::{AccessRestore, warn_if_exposed};
use crate::failure::Failure;
use crate::output::narrate;
use crate::warning::Warning;

/// The users and roles of a running etcd. Only its database has the password hashes.
pub(super) struct Users<'a> {
    global: &'a Global,
    args: &'a FromEtcd,
    kv: &'a Client,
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
        kv: &'a Client,
        source: &mut Source,
    ) -> Result<(Self, Verified), Failure> {
        let version =
            if args.follow && !args.skip_users { source.auth_version().await? } else { None };
        let file = source.database(&args.temp.clone().unwrap_or_else(std::env::temp_dir)).await?;
        let verified = database::verify(file, "the database of the etcd").await?;
        let restore = plan(global, kv, args, &verified.backend.access).await?;
        let found = verified.backend.access.backup.clone();
        Ok((Self { global, args, kv, version, found, restore }, verified))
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
            *self = Self::download(self.global, self.args, self.kv, source).await?.0;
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
    /// They cannot be told from an operator's own, which a cluster with authentication needs. There, this only warns.
    pub(super) async fn check_leftovers(&self) -> Result<(), Failure> {
        if self.args.skip_users {
            return Ok(());
        }
        let ours = match self.kv.access().backup().await {
            Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(()),
            ours => ours.map_err(Failure::Read)?,
        };
        let users = ours.users.iter().filter(|it| !self.found.users.contains(it));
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
        if ours.enabled {
            Warning::AccessNotRestored.print(message);
            return Ok(());
        }
        Err(Failure::refused(
            message,
            "remove them with `kvctl user remove` and `kvctl role remove`, or pass --skip-users",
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
    let mut backup = found.backup.clone();
    // Without a cut-over, a migration leaves enabling authentication to the operator: it may have to be resumed, and clients that send etcd their
    // passwords without TLS would be locked out.
    let is_migration = args.from_etcd_snapshot.is_none() && args.cut_over.is_none();
    if is_migration || args.skip_users {
        warn_if_exposed(kv, &SavedAccess::Omitted { enabled: backup.enabled }).await?;
        (backup.enabled, backup.requires_tls) = (false, false);
    }
    if args.skip_users {
        return Ok(None);
    }
    for warning in &found.warnings {
        Warning::EtcdSource.print(warning);
    }
    match AccessRestore::plan(global, kv, &SavedAccess::Complete(backup, Vec::new())).await {
        Err(Failure::Write(error)) if is_migration && error.kind() == ErrorKind::Unsupported => {
            Warning::AccessNotRestored.print(error);
            Ok(None)
        }
        planned => planned,
    }
}
