//! etcd's Auth service, mapped onto the native users and roles.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use etcd_wire::{
    auth::{READ, READ_AND_WRITE, WRITE, keys, permissions},
    messages::{
        AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, HeaderResponse, Nothing,
        RoleAddRequest, RoleGrantRequest, RoleRequest, RoleResponse, RoleRevokeRequest,
        RolesResponse, UserAddRequest, UserGrantRequest, UserPasswordRequest, UserRequest,
        UserResponse, UserRevokeRequest, UsersResponse,
    },
};
use kv_state::access::Need;
use raft_rpc::{
    AccessChange, AccessReport, AdminRequest, AdminResponse, Login, Permission, READER, ROOT,
    Request, Response, RoleReport, Secret, UserReport, WireError, WriteOperation, bcrypt_cost,
};
use tonic::{Code, Status};

use crate::{
    caller::Caller,
    errors::{self, GrpcResult, error, mismatch, status_of},
    kv::write::write_result,
};

/// A hash that no password matches. Unlike a user created with `no_password`, its user can be given a password again.
const LOCKED: &str = "!";

fn refused(text: &str) -> Status {
    error(Code::FailedPrecondition, text)
}

fn user<'a>(report: &'a AccessReport, name: &str) -> GrpcResult<&'a UserReport> {
    let found = report.users.iter().find(|it| it.name == name);
    found.ok_or_else(|| refused("user name not found"))
}

fn role<'a>(report: &'a AccessReport, name: &str) -> GrpcResult<&'a RoleReport> {
    let found = report.roles.iter().find(|it| it.name == name);
    found.ok_or_else(|| refused("role name not found"))
}

/// Returns the secret that a request sets. As in etcd, `password` takes precedence, and `hashed` is a bcrypt hash in base64.
fn secret(password: String, hashed: &str) -> GrpcResult<Secret> {
    if !password.is_empty() {
        return Ok(Secret::Password(password));
    }
    if hashed.is_empty() {
        return Ok(Secret::Hash(LOCKED.to_owned()));
    }
    // The `base64` tool wraps its output, and its input often ends with a newline.
    let decoded = BASE64.decode(hashed.replace(['\r', '\n'], "")).unwrap_or_default();
    match std::str::from_utf8(decoded.trim_ascii_end()) {
        Ok(hash) if bcrypt_cost(hash).is_some() => Ok(Secret::Hash(hash.to_owned())),
        Ok(_) | Err(_) => Err(errors::bad_input("hashedPassword must be a bcrypt hash in base64")),
    }
}

impl Caller {
    async fn access(&self) -> GrpcResult<AccessReport> {
        match self.call(Request::Admin(AdminRequest::Access)).await? {
            Response::Admin(AdminResponse::Access(report)) => Ok(report.into_inner()),
            other => Err(mismatch(&other)),
        }
    }

    /// Returns the users and roles to an administrator, or to a user for whom `is_own` holds.
    async fn access_for(&self, is_own: impl Fn(&UserReport) -> bool) -> GrpcResult<AccessReport> {
        if let Some(name) = self.ctx.user() {
            let report = self.as_node().access().await?;
            if user(&report, name).is_ok_and(is_own) {
                return Ok(report);
            }
        }
        self.access().await
    }

    /// Returns the users and roles to check a change against. Unlike `access`, it does not count as a request of its own.
    async fn lookup(&self, need: Need<'_>) -> GrpcResult<AccessReport> {
        self.barrier().await?;
        self.authorize(need)?;
        Ok(self.view().access_report())
    }

    async fn change_access(&self, change: AccessChange) -> GrpcResult<HeaderResponse> {
        let (revision, ..) = write_result(self.write(WriteOperation::Access(change)).await?)?;
        Ok(HeaderResponse { header: self.header(revision) })
    }

    pub(crate) async fn auth_status(&self, _request: Nothing) -> GrpcResult<AuthStatusResponse> {
        Ok(AuthStatusResponse {
            header: self.header(self.revision()),
            enabled: self.view().is_auth_enabled(),
            auth_revision: (*self.view().access_changes().borrow()).max(1),
        })
    }

    pub(crate) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> GrpcResult<AuthenticateResponse> {
        if !self.view().is_auth_enabled() {
            return Err(refused("authentication is not enabled"));
        }
        let AuthenticateRequest { name: user, password: secret } = request;
        let login = Login { user, secret, token: String::new() };
        match self.service().login(&self.ctx, login).await {
            // No leader has installed a signing key yet.
            Ok((_caller, logged_in)) if logged_in.token.is_empty() => Err(errors::no_leader()),
            Ok((_caller, logged_in)) => Ok(AuthenticateResponse {
                header: self.header(self.revision()),
                token: logged_in.token,
            }),
            Err(WireError::LoginRefused { .. }) if !self.ctx.conn().is_secure() => {
                Err(Status::failed_precondition(
                    "passwords are not taken over a connection without TLS",
                ))
            }
            Err(WireError::LoginRefused { retry_after_ms: 0, .. }) => {
                Err(errors::bad_input("authentication failed, invalid user ID or password"))
            }
            Err(WireError::LoginRefused { reason, .. }) => Err(Status::resource_exhausted(reason)),
            Err(error) => Err(status_of(&error)),
        }
    }

    pub(crate) async fn enable_auth(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        let root = report.users.iter().find(|it| it.name == ROOT);
        let root = root.ok_or_else(|| refused("root user does not exist"))?;
        if !root.roles.iter().any(|it| it == ROOT) {
            return Err(refused("root user does not have root role"));
        }
        self.change_access(AccessChange::Enable { token_key: Vec::new() }).await
    }

    pub(crate) async fn disable_auth(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        self.change_access(AccessChange::Disable).await
    }

    pub(crate) async fn add_user(&self, request: UserAddRequest) -> GrpcResult<HeaderResponse> {
        if request.name.is_empty() {
            return Err(errors::bad_input("user name is empty"));
        }
        if user(&self.lookup(Need::Admin).await?, &request.name).is_ok() {
            return Err(refused("user name already exists"));
        }
        let secret = match request.options {
            Some(options) if options.no_password => Secret::None,
            Some(_) | None => secret(request.password, &request.hashed_password)?,
        };
        self.change_access(AccessChange::AddUser { user: request.name, secret }).await
    }

    pub(crate) async fn user(&self, request: UserRequest) -> GrpcResult<UserResponse> {
        let report = self.access_for(|user| user.name == request.name).await?;
        let roles = user(&report, &request.name)?.roles.clone();
        Ok(UserResponse { header: self.header(self.revision()), roles })
    }

    pub(crate) async fn users(&self, _request: Nothing) -> GrpcResult<UsersResponse> {
        let users = self.access().await?.users.into_iter().map(|it| it.name).collect();
        Ok(UsersResponse { header: self.header(self.revision()), users })
    }

    /// Rejects a change to the root user or role while authentication is enabled: it could lock out all administrators.
    fn check_root(&self, name: &str) -> GrpcResult<()> {
        match name == ROOT && self.view().is_auth_enabled() {
            true => Err(errors::bad_input("invalid auth management")),
            false => Ok(()),
        }
    }

    pub(crate) async fn remove_user(&self, request: UserRequest) -> GrpcResult<HeaderResponse> {
        user(&self.lookup(Need::Admin).await?, &request.name)?;
        self.check_root(&request.name)?;
        self.change_access(AccessChange::RemoveUser { user: request.name }).await
    }

    pub(crate) async fn change_password(
        &self,
        request: UserPasswordRequest,
    ) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Identity(&request.name)).await?;
        let secret = match user(&report, &request.name)?.has_secret {
            true => secret(request.password, &request.hashed_password)?,
            // As in etcd, a user created with `no_password` stays without one.
            false => Secret::None,
        };
        self.change_access(AccessChange::SetSecret { user: request.name, secret }).await
    }

    pub(crate) async fn grant_role(&self, request: UserGrantRequest) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        user(&report, &request.user)?;
        if !is_built_in(&request.role) {
            role(&report, &request.role)?;
        }
        let UserGrantRequest { user, role } = request;
        self.change_access(AccessChange::Grant { user, role }).await
    }

    pub(crate) async fn revoke_role(
        &self,
        request: UserRevokeRequest,
    ) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        if !user(&report, &request.name)?.roles.contains(&request.role) {
            return Err(refused("role is not granted to the user"));
        }
        if request.role == ROOT {
            self.check_root(&request.name)?;
        }
        let UserRevokeRequest { name: user, role } = request;
        self.change_access(AccessChange::Revoke { user, role }).await
    }

    pub(crate) async fn add_role(&self, request: RoleAddRequest) -> GrpcResult<HeaderResponse> {
        if request.name.is_empty() {
            return Err(errors::bad_input("role name is empty"));
        }
        if request.name == ROOT {
            // etcd's users must create the root role, but here it is built in.
            self.access().await?;
            return Ok(HeaderResponse { header: self.header(self.revision()) });
        }
        if is_built_in(&request.name)
            || role(&self.lookup(Need::Admin).await?, &request.name).is_ok()
        {
            return Err(refused("role name already exists"));
        }
        self.change_access(AccessChange::AddRole { role: request.name }).await
    }

    pub(crate) async fn role(&self, request: RoleRequest) -> GrpcResult<RoleResponse> {
        let report = self.access_for(|user| user.roles.contains(&request.role)).await?;
        let perm = match is_built_in(&request.role) {
            true => Vec::new(),
            false => permissions(role(&report, &request.role)?),
        };
        Ok(RoleResponse { header: self.header(self.revision()), perm })
    }

    pub(crate) async fn roles(&self, _request: Nothing) -> GrpcResult<RolesResponse> {
        let mut roles: Vec<String> =
            self.access().await?.roles.into_iter().map(|it| it.name).collect();
        roles.push(ROOT.to_owned());
        roles.sort_unstable();
        Ok(RolesResponse { header: self.header(self.revision()), roles })
    }

    pub(crate) async fn remove_role(&self, request: RoleRequest) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        if request.role != ROOT {
            role(&report, &request.role)?;
            return self.change_access(AccessChange::RemoveRole { role: request.role }).await;
        }
        self.check_root(ROOT)?;
        // The built-in role cannot be deleted, so revoke it from all users instead.
        for user in report.users.into_iter().filter(|it| it.roles.iter().any(|it| it == ROOT)) {
            let revoke = AccessChange::Revoke { user: user.name, role: ROOT.to_owned() };
            self.change_access(revoke).await?;
        }
        Ok(HeaderResponse { header: self.header(self.revision()) })
    }

    pub(crate) async fn grant_permission(
        &self,
        request: RoleGrantRequest,
    ) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        let before = &role(&report, &request.name)?.permissions;
        let perm = request.perm.ok_or_else(|| errors::bad_input("permission not given"))?;
        let keys = keys(&perm.key, &perm.range_end);
        let (read, write) = (Permission::Read(keys.clone()), Permission::Write(keys));
        let (granted, other) = match perm.perm_type {
            READ => (vec![read], Some(write)),
            WRITE => (vec![write], Some(read)),
            READ_AND_WRITE => (vec![read, write], None),
            _ => return Err(errors::bad_input("permission not given")),
        };
        // A grant replaces the role's previous permission on the same keys.
        if let Some(permission) = other.filter(|it| before.contains(it)) {
            let role = request.name.clone();
            self.change_access(AccessChange::Deny { role, permission }).await?;
        }
        let mut response = HeaderResponse::default();
        for permission in granted {
            let role = request.name.clone();
            response = self.change_access(AccessChange::Allow { role, permission }).await?;
        }
        Ok(response)
    }

    pub(crate) async fn revoke_permission(
        &self,
        request: RoleRevokeRequest,
    ) -> GrpcResult<HeaderResponse> {
        let report = self.lookup(Need::Admin).await?;
        let role = role(&report, &request.role)?;
        let keys = keys(&request.key, &request.range_end);
        let permitted = [Permission::Read(keys.clone()), Permission::Write(keys)];
        let permitted: Vec<Permission> =
            permitted.into_iter().filter(|it| role.permissions.contains(it)).collect();
        if permitted.is_empty() {
            return Err(refused("permission is not granted to the role"));
        }
        let mut response = HeaderResponse::default();
        for permission in permitted {
            let role = request.role.clone();
            response = self.change_access(AccessChange::Deny { role, permission }).await?;
        }
        Ok(response)
    }
}

fn is_built_in(role: &str) -> bool {
    [ROOT, READER, raft_rpc::OPERATOR].contains(&role)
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
