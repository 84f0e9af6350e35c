//! [`Guard`]: keeps the keys of a protected cluster unreadable while they are restored into an open one.
//!
//! The saved users come last, because clients must not see a part of the keys, and the restore does not know their passwords. So
//! it enables authentication with a user of its own, which the last step replaces with the saved ones. That user's secret is
//! derived from the file, so that the same command can finish an interrupted restore.

use std::time::Duration;

use kv_client_core::{Client, Credentials, ErrorKind};
use kv_types::{RESTORE_MARKER, RESTORE_USER, ROOT, Secret, reported_settings::AUTH_REQUIRED};

use crate::args::Global;
use crate::commands::{all_nodes_set, builder, connect};
use crate::failure::{Failure, failed};
use crate::output::narrate;
use crate::warning::Warning;

/// The feature level at which restoring the users removes [`RESTORE_USER`].
const LEVEL: u16 = 7;

pub(crate) struct Guard {
    secret: String,
}

impl Guard {
    pub(crate) fn new(secret: u128) -> Self {
        Self { secret: format!("{secret:032x}") }
    }

    /// Connects to the cluster. If an earlier attempt has locked it, also returns the options that log in.
    pub(crate) async fn connect(
        guard: Option<&Self>,
        global: &Global,
        patience: Duration,
    ) -> Result<(Client, Option<Global>), Failure> {
        let kv = patient_client(global, patience)?;
        if let Some(guard) = guard
            && kv.get(RESTORE_MARKER).await.is_err_and(|error| error.kind() == ErrorKind::Denied)
        {
            match guard.log_in(global).await {
                Ok(own) => return Ok((patient_client(&own, patience)?, Some(own))),
                Err(_) if global.credentials.is_none() => narrate(
                    "if an interrupted restore has locked this cluster, repeat it with the same file or revision, or use an admin socket",
                ),
                Err(_) => {}
            }
        }
        Ok((kv, None))
    }

    /// Enables authentication, unless the cluster is closed already. Returns the client with which to continue, if it changes.
    pub(crate) async fn raise(
        &self,
        global: &Global,
        kv: &Client,
        patience: Duration,
    ) -> Result<Option<Client>, Failure> {
        let (access, status) = (kv.access(), kv.cluster().status().await.map_err(failed)?);
        let report = access.report().await.map_err(failed)?;
        // Under `auth.required`, clients wait, which is better for them than to be denied.
        if report.enabled || all_nodes_set(&status, AUTH_REQUIRED) {
            return Ok(None);
        }
        if status.level < LEVEL {
            warn(&format!("the cluster is below feature level {LEVEL}"));
            return Ok(None);
        }
        if report.users.iter().any(|user| user.name == RESTORE_USER) {
            access.remove_user(RESTORE_USER).await.map_err(failed)?;
        }
        access.add_user(RESTORE_USER, Secret::Key(self.secret.clone())).await.map_err(failed)?;
        access.grant(RESTORE_USER, ROOT).await.map_err(failed)?;
        let own = match self.log_in(global).await {
            Ok(own) => own,
            // Over plaintext, the nodes may accept no secret.
            Err(error) if error.kind() == ErrorKind::Denied => {
                access.remove_user(RESTORE_USER).await.map_err(failed)?;
                warn(&error.to_string());
                return Ok(None);
            }
            Err(error) => return Err(failed(error)),
        };
        let kv = builder(&own).connect_lazily().map_err(failed)?;
        kv.access().enable().await.map_err(failed)?;
        patient_client(&own, patience).map(Some)
    }

    async fn log_in(&self, global: &Global) -> kv_client_core::Result<Global> {
        let own = || Global {
            credentials: Some(Credentials::password(RESTORE_USER, &self.secret)),
            // The secret reveals no more than the keys, which take the same way.
            allow_plaintext_secrets: true,
            ..global.clone()
        };
        // A login has no token while authentication is disabled, so the result gets credentials of its own.
        builder(&own()).connect().await.map(|_client| own())
    }
}

fn patient_client(global: &Global, patience: Duration) -> Result<Client, Failure> {
    connect(builder(global).timeout(patience).attempt_timeout(global.timeout))
        .map_err(Failure::Write)
}

/// Fails if an interrupted restore has left [`RESTORE_USER`], since only restoring the users removes it.
pub(crate) async fn refuse_to_strand_user(kv: &Client) -> Result<(), Failure> {
    let users = kv.access().report().await.map(|report| report.users).unwrap_or_default();
    if users.iter().all(|user| user.name != RESTORE_USER) {
        return Ok(());
    }
    Err(Failure::refused(
        format!("an interrupted restore has left its temporary user, {RESTORE_USER}"),
        format!(
            "repeat that restore without --skip-users, or first run `kvctl auth disable` and `kvctl user remove {RESTORE_USER}`"
        ),
    ))
}

fn warn(reason: &str) {
    Warning::OpenCluster.print(format!(
        "anyone who reaches the cluster can read the keys until the restore is complete, because {reason}; \
         `auth.required` on the nodes prevents that"
    ));
}
