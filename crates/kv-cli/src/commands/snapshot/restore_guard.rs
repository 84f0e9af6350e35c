//! [`Guard`]: keeps the keys of a protected cluster unreadable while they are restored into an open one.
//!
//! The saved users come last, because clients must not see a part of the keys, and the restore does not know their passwords. So
//! it enables authentication with a user of its own, which the last step replaces with the saved ones. That user's secret is
//! derived from the file, or from the credentials for etcd, so that the same command can finish an interrupted restore.

use std::time::Duration;

use kv_client::{Client, Credentials, ErrorKind};
use kv_net::tls::is_loopback;
use kv_types::{
    RESTORE_MARKER, RESTORE_USER, ROOT, Secret, reported_settings::AUTH_REQUIRED, show_name,
};

use crate::args::Global;
use crate::commands::{all_nodes_set, builder, connect, identity::needs_tls, protection::is_open};
use crate::failure::{Failure, failed};
use crate::output::narrate;

pub(crate) struct Guard {
    secret: String,
    /// Credentials that work once the saved users exist.
    saved_user: Option<Credentials>,
}

impl Guard {
    pub(crate) fn new(secret: u128) -> Self {
        Self { secret: format!("{secret:032x}"), saved_user: None }
    }

    /// Adds the credentials with which a finished import can be continued.
    pub(crate) fn or_as(self, saved_user: Option<Credentials>) -> Self {
        Self { saved_user, ..self }
    }

    /// Connects to the cluster. If an earlier attempt has locked it, also returns the options that log in.
    pub(crate) async fn connect(
        guard: Option<&Self>,
        global: &Global,
        patience: Duration,
    ) -> Result<(Client, Option<Global>), Failure> {
        let kv = patient_client(global, patience)?;
        let Some(guard) = guard else { return Ok((kv, None)) };
        if !kv.get(RESTORE_MARKER).await.is_err_and(|error| error.kind() == ErrorKind::Denied) {
            return Ok((kv, None));
        }
        if let Ok(own) = guard.log_in(global).await {
            return Ok((patient_client(&own, patience)?, Some(own)));
        }
        if global.credentials.as_ref().and_then(Credentials::user).is_some() {
            return Ok((kv, None));
        }
        let saved = Global { credentials: guard.saved_user.clone(), ..global.clone() };
        if let Some(user) = guard.saved_user.as_ref().and_then(Credentials::user)
            && builder(&saved).connect().await.is_ok()
        {
            narrate(&format!("logged in as {}, with its password in etcd", show_name(&user)));
            return Ok((patient_client(&saved, patience)?, Some(saved)));
        }
        narrate(
            "if an interrupted restore has locked this cluster, repeat it with the same file or revision, or use an admin socket",
        );
        Ok((kv, None))
    }

    /// Returns whether the cluster is open, and so needs the guard. It changes nothing.
    ///
    /// # Errors
    /// The guard could not be raised.
    pub(crate) async fn check(global: &Global, kv: &Client) -> Result<bool, Failure> {
        let status = kv.cluster().status().await.map_err(failed)?;
        // Under `auth.required`, clients wait, which is better for them than to be denied.
        if !is_open(kv).await? || all_nodes_set(&status, AUTH_REQUIRED) {
            return Ok(false);
        }
        if global.connector.is_none()
            && !global.has_only_sockets()
            && !global.endpoints.iter().all(|it| is_loopback(it))
        {
            // A node checks the connection before the token.
            let probe =
                builder(global).allow_plaintext_secrets(true).credentials(Credentials::token("-"));
            if probe.connect().await.is_err_and(|error| needs_tls(&error)) {
                return Err(unprotected(
                    "the nodes accept no login from this machine without TLS",
                    "use --tls-ca, or run this on a node, with --endpoints unix:DATA_DIR/admin.sock",
                ));
            }
        }
        Ok(true)
    }

    /// Enables authentication in a cluster that [needs it](Self::check). Returns the client with which to continue.
    pub(crate) async fn raise(
        &self,
        global: &Global,
        kv: &Client,
        patience: Duration,
    ) -> Result<Client, Failure> {
        let access = kv.access();
        if access.report().await.map_err(failed)?.users.iter().any(|it| it.name == RESTORE_USER) {
            access.remove_user(RESTORE_USER).await.map_err(failed)?;
        }
        access.add_user(RESTORE_USER, Secret::Key(self.secret.clone())).await.map_err(failed)?;
        access.grant(RESTORE_USER, ROOT).await.map_err(failed)?;
        let own = self.log_in(global).await.map_err(failed)?;
        let kv = builder(&own).connect_lazily().map_err(failed)?;
        kv.access().enable().await.map_err(failed)?;
        patient_client(&own, patience)
    }

    async fn log_in(&self, global: &Global) -> kv_client::Result<Global> {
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

fn unprotected(reason: &str, remedy: &str) -> Failure {
    Failure::refused(
        format!(
            "the keys would be open until their users exist, because {reason}; nothing was changed"
        ),
        format!("{remedy}; or pass --skip-users to leave the keys open"),
    )
}
