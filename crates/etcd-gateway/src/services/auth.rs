//! etcd's Auth service, mapped onto the native users and roles.
//!
//! In strict mode, the built-in user and roles are invisible, and `root` is a role that clients add. Otherwise they appear
//! as they do to native clients.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use etcd_wire::{
    auth::{READ, READ_AND_WRITE, WRITE, keys, permissions},
    messages::{
        AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, HeaderResponse, Nothing,
        Permission as EtcdPermission, RoleAddRequest, RoleGrantRequest, RoleRequest, RoleResponse,
        RoleRevokeRequest, RolesResponse, UserAddRequest, UserGrantRequest, UserPasswordRequest,
        UserRequest, UserResponse, UserRevokeRequest, UsersResponse,
    },
};
use kv_state::access::{Need, Rules};
use kv_types::{
    AccessChange, AccessReport, BACKUP, Fault, LOCKED_HASH, Login, LoginRefusal, OPERATOR,
    Permission, READER, ROOT, Revision, RoleReport, Secret, UserReport, WriteOperation,
    bcrypt_cost, calls,
};
use tonic::{Code, Status};

use crate::{
    caller::Caller,
    errors::{self, GrpcResult, error, status_of},
    kv::write::write_result,
};

fn refused(text: &str) -> Status {
    error(Code::FailedPrecondition, text)
}

/// The users and roles as etcd's API shows them.
struct Directory {
    report: AccessReport,
    /// The store's revision in the same state.
    revision: Revision,
    /// True if the state machine applies etcd's rules to this client's changes.
    has_etcd_rules: bool,
}

impl Directory {
    /// The anonymous user stays visible in strict mode if it has a role, because that opens keys.
    fn users(&self) -> impl Iterator<Item = &UserReport> {
        let is_hidden =
            |it: &UserReport| self.has_etcd_rules && it.is_anonymous() && it.roles.is_empty();
        self.report.users.iter().filter(move |it| !is_hidden(it))
    }

    fn user(&self, name: &str) -> GrpcResult<&UserReport> {
        self.users().find(|it| it.name == name).ok_or_else(|| refused("user name not found"))
    }

    /// Returns a role that has been added.
    fn role(&self, name: &str) -> GrpcResult<&RoleReport> {
        let found = self.report.roles.iter().find(|it| it.name == name);
        found.ok_or_else(|| refused("role name not found"))
    }

    /// Returns whether a role exists without having been added.
    fn is_built_in(&self, role: &str) -> bool {
        !self.has_etcd_rules
            && (role == ROOT
                || [READER, OPERATOR, BACKUP].contains(&role) && self.role(role).is_err())
    }

    /// Rejects a change to the root user or role while authentication is enabled: it could lock out all administrators.
    fn check_root(&self, name: &str) -> GrpcResult<()> {
        if name == ROOT && self.report.enabled { Err(invalid_management()) } else { Ok(()) }
    }
}

fn invalid_management() -> Status {
    errors::bad_input("invalid auth management")
}

/// Translates the failure of a password login.
fn login_status(error: &Fault) -> Status {
    let Fault::LoginRefused { reason, retry_after_ms, .. } = error else {
        return status_of(error);
    };
    match reason {
        _ if *retry_after_ms > 0 => Status::resource_exhausted(reason.to_string()),
        LoginRefusal::Plaintext => {
            Status::failed_precondition("passwords are not taken over a connection without TLS")
        }
        LoginRefusal::NoPassword => {
            Status::unknown("auth: authentication failed, password was given for no password user")
        }
        LoginRefusal::VerifyOnly => {
            Status::unknown("auth: token signing attempted with verify-only key")
        }
        LoginRefusal::StaleToken | LoginRefusal::Other(_) => {
            errors::bad_input("authentication failed, invalid user ID or password")
        }
    }
}

/// Returns the secret that a request sets. As in etcd, `password` takes precedence, and `hashed` is a bcrypt hash in base64.
fn secret(password: &str, hashed: &str) -> GrpcResult<Secret> {
    if !password.is_empty() {
        return Ok(Secret::Password(password.to_owned()));
    }
    if hashed.is_empty() {
        return Ok(Secret::Hash(LOCKED_HASH.to_owned()));
    }
    // The `base64` tool wraps its output, and its input often ends with a newline.
    let decoded = BASE64.decode(hashed.replace(['\r', '\n'], "")).unwrap_or_default();
    match std::str::from_utf8(decoded.trim_ascii_end()) {
        Ok(hash) if bcrypt_cost(hash).is_some() => Ok(Secret::Hash(hash.to_owned())),
        Ok(_) | Err(_) => Err(errors::bad_input("hashedPassword must be a bcrypt hash in base64")),
    }
}

impl Caller {
    /// Returns the users and roles that this node knows.
    fn local_directory(&self) -> Directory {
        let has_etcd_rules = self.service().rules(&self.ctx) == Rules::Etcd;
        let (revision, access) = self.view().access();
        Directory { report: access.report(), revision, has_etcd_rules }
    }

    /// Returns the users and roles to an administrator.
    async fn directory(&self) -> GrpcResult<Directory> {
        // This authorizes, records and waits for the state, but its response has no revision.
        self.call(calls::access()).await?;
        Ok(self.local_directory())
    }

    /// Returns the users and roles to an administrator, or to a user for whom `is_own` holds.
    async fn directory_for(&self, is_own: impl Fn(&UserReport) -> bool) -> GrpcResult<Directory> {
        if let Some(name) = self.ctx.user() {
            let directory = self.lookup(Need::Login).await?;
            if directory.user(name).is_ok_and(is_own) {
                return Ok(directory);
            }
        }
        self.directory().await
    }

    /// Like [`directory`](Self::directory), for any `need`, and without counting as a request of its own.
    async fn lookup(&self, need: Need<'_>) -> GrpcResult<Directory> {
        self.refresh().await?;
        self.authorize(need)?;
        Ok(self.local_directory())
    }

    /// Makes the changes that `plan` derives from the current users and roles, or returns its error.
    async fn change_access(
        &self,
        need: Need<'_>,
        plan: impl Fn(&Directory) -> GrpcResult<Vec<AccessChange>>,
    ) -> GrpcResult<HeaderResponse> {
        let directory = self.lookup(need).await?;
        let (changes, mut revision) = (plan(&directory)?, directory.revision);
        for change in changes {
            match self.execute(WriteOperation::Access(change)).await {
                Ok(response) => revision = write_result(response)?.0,
                // A concurrent change came first. Planning again yields the error in etcd's words.
                Err(status) if status.code() == Code::FailedPrecondition => {
                    plan(&self.lookup(need).await?)?;
                    return Err(status);
                }
                Err(status) => return Err(status),
            }
        }
        Ok(HeaderResponse { header: self.header(revision) })
    }

    pub(crate) async fn auth_status(&self, _request: Nothing) -> GrpcResult<AuthStatusResponse> {
        self.service().catch_up_briefly().await;
        let (revision, access) = self.view().access();
        Ok(AuthStatusResponse {
            header: self.header(revision),
            enabled: access.is_enabled(),
            auth_revision: access.revision(),
        })
    }

    pub(crate) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> GrpcResult<AuthenticateResponse> {
        // The password may just have been set through another node.
        self.service().catch_up().await;
        let (revision, access) = self.view().access();
        if !access.is_enabled() {
            return Err(refused("authentication is not enabled"));
        }
        // etcd's users arrive at the cut-over, and their clients would give up after a wrong password.
        self.service().check_standby(&self.ctx).await.map_err(|_standby| errors::no_leader())?;
        let AuthenticateRequest { name: user, password: secret } = request;
        let login = Login { user, secret, token: String::new() };
        match self.service().login(&self.ctx, login).await {
            // No leader has installed a signing key yet.
            Ok((_caller, logged_in)) if logged_in.token.is_empty() => Err(errors::no_leader()),
            Ok((_caller, logged_in)) => {
                Ok(AuthenticateResponse { header: self.header(revision), token: logged_in.token })
            }
            Err(error) => Err(login_status(&error)),
        }
    }

    pub(crate) async fn enable_auth(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| {
            if directory.report.enabled {
                return Ok(Vec::new());
            }
            let root = directory.user(ROOT).map_err(|_missing| refused("root user does not exist"))?;
            if !root.roles.iter().any(|it| it == ROOT) {
                return Err(refused("root user does not have root role"));
            }
            if !self.service().accepts_secrets(&self.ctx) {
                return Err(refused(
                    "enabling authentication would lock this client out, because passwords are not accepted without TLS: \
                     connect with TLS, or set `auth.allow-plaintext` on all nodes",
                ));
            }
            Ok(vec![AccessChange::Enable { token_key: Vec::new() }])
        })
        .await
    }

    pub(crate) async fn disable_auth(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |_directory| Ok(vec![AccessChange::Disable])).await
    }

    pub(crate) async fn add_user(&self, request: UserAddRequest) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| {
            if request.name.is_empty() {
                return Err(errors::bad_input("user name is empty"));
            }
            if directory.user(&request.name).is_ok() {
                return Err(refused("user name already exists"));
            }
            let secret = match &request.options {
                Some(options) if options.no_password => Secret::None,
                Some(_) | None => secret(&request.password, &request.hashed_password)?,
            };
            Ok(vec![AccessChange::AddUser { user: request.name.clone(), secret }])
        })
        .await
    }

    pub(crate) async fn user(&self, request: UserRequest) -> GrpcResult<UserResponse> {
        let directory = self.directory_for(|user| user.name == request.name).await?;
        let mut roles = directory.user(&request.name)?.roles.clone();
        roles.sort_unstable();
        Ok(UserResponse { header: self.header(directory.revision), roles })
    }

    pub(crate) async fn users(&self, _request: Nothing) -> GrpcResult<UsersResponse> {
        let directory = self.directory().await?;
        let users = directory.users().map(|it| it.name.clone()).collect();
        Ok(UsersResponse { header: self.header(directory.revision), users })
    }

    pub(crate) async fn remove_user(&self, request: UserRequest) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| {
            directory.user(&request.name)?;
            directory.check_root(&request.name)?;
            Ok(vec![AccessChange::RemoveUser { user: request.name.clone() }])
        })
        .await
    }

    pub(crate) async fn change_password(
        &self,
        request: UserPasswordRequest,
    ) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Identity(&request.name), |directory| {
            let secret = match directory.user(&request.name)?.has_secret {
                true => secret(&request.password, &request.hashed_password)?,
                // As in etcd, a user created with `no_password` stays without one.
                false => Secret::None,
            };
            Ok(vec![AccessChange::SetSecret { user: request.name.clone(), secret }])
        })
        .await
    }

    pub(crate) async fn grant_role(&self, request: UserGrantRequest) -> GrpcResult<HeaderResponse> {
        let UserGrantRequest { user, role } = request;
        self.change_access(Need::Admin, |directory| {
            directory.user(&user)?;
            if role != ROOT && !directory.is_built_in(&role) {
                directory.role(&role)?;
            }
            Ok(vec![AccessChange::Grant { user: user.clone(), role: role.clone() }])
        })
        .await
    }

    pub(crate) async fn revoke_role(
        &self,
        request: UserRevokeRequest,
    ) -> GrpcResult<HeaderResponse> {
        let UserRevokeRequest { name: user, role } = request;
        self.change_access(Need::Admin, |directory| {
            if !directory.user(&user)?.roles.contains(&role) {
                return Err(refused("role is not granted to the user"));
            }
            if role == ROOT {
                directory.check_root(&user)?;
            }
            Ok(vec![AccessChange::Revoke { user: user.clone(), role: role.clone() }])
        })
        .await
    }

    pub(crate) async fn add_role(&self, request: RoleAddRequest) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| match &*request.name {
            "" => Err(errors::bad_input("role name is empty")),
            // etcd's users create this role as a matter of course.
            ROOT if directory.is_built_in(ROOT) => Ok(Vec::new()),
            role if directory.is_built_in(role) || directory.role(role).is_ok() => {
                Err(refused("role name already exists"))
            }
            role => Ok(vec![AccessChange::AddRole { role: role.to_owned() }]),
        })
        .await
    }

    pub(crate) async fn role(&self, request: RoleRequest) -> GrpcResult<RoleResponse> {
        let directory = self.directory_for(|user| user.roles.contains(&request.role)).await?;
        let mut perm = match directory.is_built_in(&request.role) {
            true => Vec::new(),
            false => permissions(directory.role(&request.role)?),
        };
        if request.role == ROOT {
            perm = vec![EtcdPermission {
                perm_type: READ_AND_WRITE,
                key: "".into(),
                range_end: "\0".into(),
            }];
        }
        Ok(RoleResponse { header: self.header(directory.revision), perm })
    }

    pub(crate) async fn roles(&self, _request: Nothing) -> GrpcResult<RolesResponse> {
        let directory = self.directory().await?;
        let mut roles = Vec::from_iter(directory.is_built_in(ROOT).then(|| ROOT.to_owned()));
        roles.extend(directory.report.roles.into_iter().map(|it| it.name));
        roles.sort_unstable();
        roles.dedup();
        Ok(RolesResponse { header: self.header(directory.revision), roles })
    }

    pub(crate) async fn remove_role(&self, request: RoleRequest) -> GrpcResult<HeaderResponse> {
        let role = request.role;
        self.change_access(Need::Admin, |directory| {
            directory.check_root(&role)?;
            if role == ROOT && directory.is_built_in(ROOT) {
                // The built-in role cannot be deleted, so revoke it from all users instead.
                let holders = directory.users().filter(|it| it.roles.contains(&role));
                let revoke = |it: &UserReport| AccessChange::Revoke {
                    user: it.name.clone(),
                    role: role.clone(),
                };
                return Ok(holders.map(revoke).collect());
            }
            directory.role(&role)?;
            Ok(vec![AccessChange::RemoveRole { role: role.clone() }])
        })
        .await
    }

    pub(crate) async fn grant_permission(
        &self,
        request: RoleGrantRequest,
    ) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| {
            let not_given = || errors::bad_input("permission not given");
            let perm = request.perm.as_ref().ok_or_else(not_given)?;
            let range = keys(&perm.key, &perm.range_end);
            if range.is_empty() || directory.has_etcd_rules && perm.key.is_empty() {
                return Err(invalid_management());
            }
            let wanted = match perm.perm_type {
                READ => (true, false),
                WRITE => (false, true),
                READ_AND_WRITE => (true, true),
                _ => return Err(not_given()),
            };
            if request.name == ROOT && directory.is_built_in(ROOT) {
                return Ok(Vec::new());
            }
            let (role, (read, write)) = (directory.role(&request.name)?.name.clone(), wanted);
            Ok(vec![AccessChange::SetPermission { role, range, read, write }])
        })
        .await
    }

    pub(crate) async fn revoke_permission(
        &self,
        request: RoleRevokeRequest,
    ) -> GrpcResult<HeaderResponse> {
        self.change_access(Need::Admin, |directory| {
            let not_granted = || refused("permission is not granted to the role");
            if request.role == ROOT && directory.is_built_in(ROOT) {
                return Err(not_granted());
            }
            let (role, range) =
                (directory.role(&request.role)?, keys(&request.key, &request.range_end));
            let both = [Permission::Read(range.clone()), Permission::Write(range.clone())];
            if !both.iter().any(|it| role.permissions.contains(it)) {
                return Err(not_granted());
            }
            let role = role.name.clone();
            Ok(vec![AccessChange::SetPermission { role, range, read: false, write: false }])
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_round_trip() {
        let given = [(READ_AND_WRITE, "\0", "\0"), (READ, "a", ""), (WRITE, "a/", "a0")];
        let mut role = RoleReport { name: "r".to_owned(), permissions: Vec::new() };
        for (kind, key, end) in given {
            let keys = keys(&key.into(), &end.into());
            if kind != WRITE {
                role.permissions.push(Permission::Read(keys.clone()));
            }
            if kind != READ {
                role.permissions.push(Permission::Write(keys));
            }
        }
        let reported = permissions(&role);
        let reported: Vec<_> =
            reported.iter().map(|it| (it.perm_type, &*it.key, &*it.range_end)).collect();
        assert_eq!(reported, given.map(|(kind, key, end)| (kind, key.as_bytes(), end.as_bytes())));
    }
}
