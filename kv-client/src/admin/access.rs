//! Management of users, roles and authentication.

use kv_types::{AccessChange, AccessReport, Permission, Redacted, Secret, calls};

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};

/// A handle to the users and roles of the cluster. Created by [`Client::access`].
///
/// A user has roles, and a role has permissions. The roles `root`, `operator` and `reader` are built in, as is the user
/// `anonymous`, which stands for unauthenticated clients. Until authentication is [enabled](Self::enable), every client
/// has all permissions.
///
/// [Example](crate::Credentials)
#[derive(Clone, Debug)]
pub struct Access {
    client: Client,
}

impl Client {
    /// Returns a handle to manage users and roles. [Example](crate::Credentials)
    #[must_use]
    pub fn access(&self) -> Access {
        Access { client: self.clone() }
    }
}

impl Access {
    /// Lists all users and roles.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let report = kv.access().report().await?;
    /// assert!(!report.enabled);
    /// assert_eq!(report.users[0].name, "anonymous");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Denied`] without the permission `admin`; or any read error.
    pub async fn report(&self) -> Result<AccessReport> {
        self.client.call(calls::access()).await
    }

    /// Adds a user, without roles. [Example](crate::Credentials)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the user exists; [`ErrorKind::BadInput`] if the name is invalid; [`ErrorKind::Denied`]
    /// if the secret would be sent [unencrypted](crate::ClientBuilder::allow_plaintext_secrets); or any
    /// write error.
    pub async fn add_user(&self, user: impl Into<String>, secret: Secret) -> Result<()> {
        self.change(AccessChange::AddUser { user: user.into(), secret }).await
    }

    /// Removes a user, and invalidates its tokens.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// use kv_client::admin::Secret;
    ///
    /// // A user that authenticates only with a certificate.
    /// kv.access().add_user("backup", Secret::None).await?;
    /// kv.access().remove_user("backup").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such user, or it is the last with the role `root`; or any write error.
    pub async fn remove_user(&self, user: impl Into<String>) -> Result<()> {
        self.change(AccessChange::RemoveUser { user: user.into() }).await
    }

    /// Changes a user's password or key, and invalidates its tokens. Every user may change its own.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// use kv_client::admin::Secret;
    ///
    /// # kv.access().add_user("ci", Secret::None).await?;
    /// kv.access().set_secret("ci", Secret::Password("correct horse".to_owned())).await?;
    /// kv.access().sign_out("ci").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such user; [`ErrorKind::Denied`] if the secret would be sent
    /// [unencrypted](crate::ClientBuilder::allow_plaintext_secrets); or any write error.
    pub async fn set_secret(&self, user: impl Into<String>, secret: Secret) -> Result<()> {
        self.change(AccessChange::SetSecret { user: user.into(), secret }).await
    }

    /// Invalidates all tokens of a user. [Example](Self::set_secret)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such user; or any write error.
    pub async fn sign_out(&self, user: impl Into<String>) -> Result<()> {
        self.change(AccessChange::SignOut { user: user.into() }).await
    }

    /// Grants a role to a user. [Example](crate::Credentials)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the user or the role does not exist; or any write error.
    pub async fn grant(&self, user: impl Into<String>, role: impl Into<String>) -> Result<()> {
        let (user, role) = (user.into(), role.into());
        // Unlike the other predefined roles, it is stored.
        if role == kv_types::METRICS
            && self.report().await?.roles.iter().all(|it| it.name != role)
            && let Err(error) = self.add_role(&role).await
            && error.kind() != ErrorKind::Refused
        {
            return Err(error);
        }
        self.change(AccessChange::Grant { user, role }).await
    }

    /// Revokes a role from a user.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// // Let unauthenticated clients read all keys, then take that back.
    /// kv.access().grant("anonymous", "reader").await?;
    /// kv.access().revoke("anonymous", "reader").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such user, if it is the last with the role `root`, or
    /// if it does not have the role; or any write error.
    pub async fn revoke(&self, user: impl Into<String>, role: impl Into<String>) -> Result<()> {
        self.change(AccessChange::Revoke { user: user.into(), role: role.into() }).await
    }

    /// Adds a role, without permissions. [Example](crate::Credentials)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the role exists; or any write error.
    pub async fn add_role(&self, role: impl Into<String>) -> Result<()> {
        self.change(AccessChange::AddRole { role: role.into() }).await
    }

    /// Removes a role, and revokes it from all users.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// use kv_client::{prefix, admin::Permission};
    ///
    /// kv.access().add_role("builds").await?;
    /// kv.access().allow("builds", Permission::Write(prefix("build/"))).await?;
    /// kv.access().deny("builds", Permission::Write(prefix("build/"))).await?;
    /// kv.access().remove_role("builds").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such role, or it is built in; or any write error.
    pub async fn remove_role(&self, role: impl Into<String>) -> Result<()> {
        self.change(AccessChange::RemoveRole { role: role.into() }).await
    }

    /// Adds a permission to a role. [Example](crate::Credentials)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such role; or any write error.
    pub async fn allow(&self, role: impl Into<String>, permission: Permission) -> Result<()> {
        self.change(AccessChange::Allow { role: role.into(), permission }).await
    }

    /// Removes a permission from a role. It must be given exactly as it was [allowed](Self::allow).
    /// [Example](Self::remove_role)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if there is no such role, or if it does not have the permission;
    /// or any write error.
    pub async fn deny(&self, role: impl Into<String>, permission: Permission) -> Result<()> {
        self.change(AccessChange::Deny { role: role.into(), permission }).await
    }

    /// Enables authentication: clients may then do only what their roles permit. [Example](crate::Credentials)
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if no user has the role `root`; or any write error.
    pub async fn enable(&self) -> Result<()> {
        self.change(AccessChange::Enable { token_key: Vec::new() }).await
    }

    /// Replaces the key that signs tokens, which invalidates all of them. Clients with a password or key log in again by
    /// themselves; those with only a token need a new one.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| {
    /// # let (kv, endpoints) = (cluster.client(), cluster.endpoints());
    /// use kv_client::{Client, Credentials, ErrorKind};
    ///
    /// # kv.access().add_user("admin", kv_client::admin::Secret::Key("secret".to_owned())).await?;
    /// # kv.access().grant("admin", "root").await?;
    /// # kv.access().enable().await?;
    /// let builder = Client::builder().endpoints(endpoints);
    /// let credentials = Credentials::password("admin", "secret");
    /// let kv = builder.clone().credentials(credentials.clone()).connect().await?;
    /// let leaked = credentials.latest_token().ok_or("the client has logged in")?;
    ///
    /// kv.access().rotate_token_key().await?;
    /// let error = builder.credentials(Credentials::token(leaked)).connect().await.expect_err("it is invalid");
    /// assert_eq!(error.kind(), ErrorKind::Denied);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn rotate_token_key(&self) -> Result<()> {
        // The node generates the key.
        self.change(AccessChange::RotateTokenKey { token_key: Redacted::new(Vec::new()) }).await
    }

    /// Disables authentication. Users and roles are kept.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// # kv.cluster().finish_upgrade().await?;
    /// kv.access().disable().await?;
    /// kv.access().require_tls(false).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error.
    pub async fn disable(&self) -> Result<()> {
        self.change(AccessChange::Disable).await
    }

    /// Sets whether all nodes refuse connections without TLS. A node without a certificate still accepts them, which
    /// allows recovery after all certificates have expired. [Example](Self::disable)
    ///
    /// # Errors
    /// Any write error.
    pub async fn require_tls(&self, required: bool) -> Result<()> {
        self.change(AccessChange::RequireTls(required)).await
    }

    /// Returns the users, roles and auth state, with password hashes. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    #[cfg(feature = "tools")]
    pub async fn backup(&self) -> Result<kv_types::AccessBackup> {
        self.client.call(calls::access_backup()).await
    }

    /// Ends one login of this client's user. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    #[cfg(feature = "tools")]
    pub async fn end_token(&self, token: kv_types::TokenId) -> Result<()> {
        // The node fills in both times.
        self.change(AccessChange::EndToken { token, now_ms: 0, until_ms: u64::MAX }).await
    }

    async fn change(&self, change: AccessChange) -> Result<()> {
        match self.client.call(calls::change_access(change)).await {
            Ok(_revision) => Ok(()),
            Err(error) if error.kind() == ErrorKind::Refused => {
                let hint = "`kvctl user list` and `kvctl role list` show what there is";
                Err(Error::new(error.kind(), error.effect(), error.to_string(), hint))
            }
            Err(error) => Err(error),
        }
    }
}
